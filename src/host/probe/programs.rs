//! Which version a node's program is, and whether it is our own, by its own word, before it is ever started on data. A program
//! is asked once for each file at its path.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use disk::Folder;
use parking_lot::Mutex;
use plan::{Fact, NodeObservation, Process};
use spec::{Allow, ClusterSpec};
use supervise::{
    child::{self, Account},
    found::version_in,
    process::FileStamp,
};
use tokio::time::Instant;

use crate::compat;

/// Longest wait for the answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// What only ours says, in a line of its own.
const OWN_MARK: &str = "etcd-node Version:";
/// How long a program that was not understood is not asked again: a missing user, or one second without memory, is mended
/// without a change of the file.
const FAILURE_KEPT: Duration = Duration::from_secs(5);

/// Why a real etcd is not started where its WAL dir is a mount point.
pub(crate) const WAL_DIR_IS_MOUNT_POINT: &str = "its WAL dir is a mount point: a real etcd that begins there deletes all that is in it, \
    archives too, and then fails to rename another folder to its place";

/// What the programs have said.
#[derive(Debug, Default)]
pub(crate) struct Programs {
    known: Mutex<BTreeMap<PathBuf, Answer>>,
}

/// What the file at a path said when it was asked.
#[derive(Debug)]
struct Answer {
    file: FileStamp,
    /// Last change of its mode or owner, in nanoseconds since 1970.
    attributes_ns: i128,
    at: Instant,
    said: Fact<Said>,
}

/// What a program says it is.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Said {
    /// Of etcd; ours names the one that it is compatible with.
    version: String,
    is_ours: bool,
}

impl Programs {
    /// Adds it for each node that does not run with what the spec wants. Only what this host allows is run, and as the node's
    /// user; nothing at all unless `asks`, and then what was said before counts.
    pub(crate) async fn add(
        &self,
        manager: &Path,
        nodes: &mut [NodeObservation],
        spec: &ClusterSpec,
        allow: Option<&Allow>,
        asks: bool,
    ) {
        for seen in nodes {
            let Some(node) = spec.node(&seen.name) else { continue };
            let binary = node.binary.resolve(manager);
            self.correct_trust(&mut seen.process, asks).await;
            let permitted = allow.map_or(Ok(()), |allow| allow.permits(spec, node));
            if let Some(storage) = &mut seen.storage
                && node.wal_dir.as_deref().is_some_and(is_immovable)
                && permitted.is_ok()
                && let Fact::Known(said) = self.ask(spec.user.as_deref(), asks, &binary).await
                && !said.is_ours
            {
                storage.unfit = Some(WAL_DIR_IS_MOUNT_POINT.to_owned());
            }
            if matches!(&seen.process, Fact::Known(Process::Running(run))
                if run.launch.binary == binary && !run.is_binary_replaced && run.launch.user == spec.user)
            {
                continue;
            }
            // What the program said to another user is known; whether this one is there is not.
            let account = spec.user.as_deref().map(Account::find).transpose();
            let said = match (permitted, account) {
                (Err(reason), _) => Fact::Unknown(reason),
                (Ok(()), Err(error)) => Fact::Unknown(error.to_string()),
                (Ok(()), Ok(_)) => self.ask(spec.user.as_deref(), asks, &binary).await,
            };
            (seen.program, seen.is_program_ours) = match said {
                Fact::Known(said) => (Fact::Known(said.version), said.is_ours),
                Fact::Unknown(why) => (Fact::Unknown(why), false),
            };
        }
    }

    /// Whether the program there is our node, whatever its path; unknown if it does not say. The caller knows that it may be
    /// run as this user.
    pub(crate) async fn is_ours(&self, user: Option<&str>, binary: &Path) -> Option<bool> {
        match self.ask(user, true, binary).await {
            Fact::Known(said) => Some(said.is_ours),
            Fact::Unknown(_) => None,
        }
    }

    /// The etcd version that the binary reports when it is run as `user`.
    pub(crate) async fn version(&self, user: Option<&str>, binary: &Path) -> Fact<String> {
        match self.ask(user, true, binary).await {
            Fact::Known(said) => Fact::Known(said.version),
            Fact::Unknown(reason) => Fact::Unknown(reason),
        }
    }

    /// Ours takes new authorities while it runs. Asked as the user that it runs as: the spec's may not be allowed here.
    async fn correct_trust(&self, process: &mut Fact<Process>, asks: bool) {
        let Fact::Known(Process::Running(run) | Process::Starting(run)) = process else { return };
        if run.is_trust_replaced
            && let Fact::Known(said) =
                self.ask(run.launch.user.as_deref(), asks, &run.launch.binary).await
        {
            run.is_trust_replaced = !said.is_ours;
        }
    }

    async fn ask(&self, user: Option<&str>, asks: bool, binary: &Path) -> Fact<Said> {
        let Some(stamp) = FileStamp::of(binary) else {
            return Fact::Unknown(format!("there is no program at {}", binary.display()));
        };
        let attributes_ns = attributes_ns(binary);
        if let Some(answer) = self.known.lock().get(binary)
            && answer.file == stamp
            && (answer.said.known().is_some()
                || answer.attributes_ns == attributes_ns && answer.at.elapsed() < FAILURE_KEPT)
        {
            return answer.said.clone();
        }
        if !asks {
            return Fact::Unknown(compat::version_withheld(binary));
        }
        let said = match user.map(Account::find).transpose() {
            Ok(account) => child::version_text(binary, account, ANSWER_MAX).await,
            Err(error) => Err(error),
        };
        let said = match said {
            Ok(text) => said_in(&text).map_or_else(
                || {
                    Fact::Unknown(format!(
                        "{} --version names no version of etcd",
                        binary.display()
                    ))
                },
                Fact::Known,
            ),
            Err(error) => Fact::Unknown(format!("{} --version: {error}", binary.display())),
        };
        let answer = Answer { file: stamp, attributes_ns, at: Instant::now(), said: said.clone() };
        self.known.lock().insert(binary.to_owned(), answer);
        said
    }
}

/// Whether a real etcd cannot begin with this WAL dir.
pub(crate) fn is_immovable(wal_dir: &Path) -> bool {
    Folder::find(wal_dir).is_ok_and(|folder| folder.is_immovable())
}

fn attributes_ns(path: &Path) -> i128 {
    let found = fs::metadata(path);
    found.map_or(0, |it| i128::from(it.ctime()) * 1_000_000_000 + i128::from(it.ctime_nsec()))
}

/// As real etcd writes it, and ours: `etcd Version: 3.5.1`.
fn said_in(text: &str) -> Option<Said> {
    let is_ours = text.lines().any(|line| line.trim().starts_with(OWN_MARK));
    Some(Said { version: version_in(text)?, is_ours })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_what_follows_etcds_own_words() {
        let said = |version: &str, is_ours| Some(Said { version: version.to_owned(), is_ours });
        let real = "etcd Version: 3.4.23\nGit SHA: Not provided\nGo Version: go1.19\n";
        assert_eq!(said_in(real), said("3.4.23", false));
        let ours = "etcd Version: 3.5.21\netcd-node Version: 0.1.0\nImplementation: Rust\n";
        assert_eq!(said_in(ours), said("3.5.21", true));
        assert_eq!(said_in("etcdctl version: 3.5.1"), None);
        assert_eq!(said_in("etcd Version: unknown"), None);
    }
}
