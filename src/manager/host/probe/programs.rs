//! Runs a node's binary with `--version` to learn its etcd version and whether it is `etcd-node`,
//! before it is started on any data. The result is cached until the file changes.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use base::versions::Program;
use parking_lot::Mutex;
use plan::{DataFormat, Fact, NodeObservation, Process};
use spec::{Allow, ClusterSpec};
use supervise::{
    child::{self, Account},
    discover::version_in,
    process::FileStamp,
};
use tokio::time::Instant;

use crate::{compat, probe::stock_directories};

/// Timeout for `--version`.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// How long a failure is cached. Causes such as a missing user or a lack of memory go away without
/// the file changing.
const FAILURE_KEPT: Duration = Duration::from_secs(5);

/// The cache of `--version` results, by path.
#[derive(Debug, Default)]
pub(crate) struct Programs {
    known: Mutex<BTreeMap<PathBuf, Answer>>,
}

#[derive(Debug)]
struct Answer {
    file: FileStamp,
    /// The file's ctime in nanoseconds since 1970, which reflects changes of mode and owner.
    attributes_ns: i128,
    at: Instant,
    version_info: Fact<VersionInfo>,
}

/// The parsed output of `--version`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct VersionInfo {
    /// The etcd version as printed, with any suffix. `etcd-node` prints its default one.
    version: String,
    program: Program,
}

impl Programs {
    /// Adds the version of the spec's binary to each node that is not already running it. Runs only
    /// binaries that `allow` permits, as the node's user. If `asks` is false, only cached results
    /// are used.
    pub(crate) async fn add(
        &self,
        manager: &Path,
        nodes: &mut [NodeObservation],
        spec: &ClusterSpec,
        allow: Option<&Allow>,
        asks: bool,
    ) {
        for observed in nodes {
            let Some(node) = spec.node(&observed.name) else { continue };
            let binary = node.binary.resolve(manager);
            self.correct_trust(&mut observed.process, asks).await;
            // This resolves every path of the node, so it runs only when the binary may be run.
            let permitted = || allow.map_or(Ok(()), |allow| allow.permits(spec, node));
            if let Some(storage) = &mut observed.storage
                && let Some(wal_dir) = &node.wal_dir
                && let Some(problem) =
                    stock_directories::check(&node.data_dir, wal_dir, spec.user.as_deref())
                && permitted().is_ok()
                && let Fact::Known(version_info) =
                    self.ask(spec.user.as_deref(), asks, &binary).await
                && !version_info.program.is_ours
            {
                storage.unfit = Some(problem.to_string());
            }
            if matches!(&observed.process, Fact::Known(Process::Running(run))
                if run.launch.binary == binary && !run.is_binary_replaced && run.launch.user == spec.user
                    && run.launch.etcd_version() == spec.etcd_version)
            {
                let format = observed.compatibility.as_ref().and_then(|it| it.format);
                observed.reads_later_flags = (format == Some(DataFormat::EtcdNode)).then_some(true);
                continue;
            }
            // The cached version may come from another user, so check separately that this one
            // exists.
            let account = spec.user.as_deref().map(Account::find).transpose();
            let version_info = match (permitted(), account) {
                (Err(reason), _) => Fact::Unknown(reason),
                (Ok(()), Err(error)) => Fact::Unknown(error.to_string()),
                (Ok(()), Ok(_)) => self.ask(spec.user.as_deref(), asks, &binary).await,
            };
            (observed.program, observed.is_program_ours) = match version_info {
                Fact::Known(version_info) => {
                    (Fact::Known(version_info.version), version_info.program.is_ours)
                }
                Fact::Unknown(why) => (Fact::Unknown(why), false),
            };
            observed.reads_later_flags = observed.is_program_ours.then_some(true);
            observed.has_version_setting = observed.is_program_ours;
        }
    }

    /// Whether the binary is `etcd-node`, whatever its path; `None` if that is unknown. The caller
    /// must have checked that it may be run as `user`.
    pub(crate) async fn is_ours(&self, user: Option<&str>, binary: &Path) -> Option<bool> {
        match self.ask(user, true, binary).await {
            Fact::Known(version_info) => Some(version_info.program.is_ours),
            Fact::Unknown(_) => None,
        }
    }

    /// The binary's program, if it is known. The caller must have checked that it may be run as
    /// `user`. If `asks` is false, only a cached result is used.
    pub(crate) async fn program(
        &self,
        user: Option<&str>,
        asks: bool,
        binary: &Path,
    ) -> Option<Program> {
        self.ask(user, asks, binary).await.known().map(|it| it.program)
    }

    /// The etcd version that the binary reports when it is run as `user`.
    pub(crate) async fn version(&self, user: Option<&str>, binary: &Path) -> Fact<String> {
        match self.ask(user, true, binary).await {
            Fact::Known(version_info) => Fact::Known(version_info.version),
            Fact::Unknown(reason) => Fact::Unknown(reason),
        }
    }

    /// Clears `is_trust_replaced` for `etcd-node`, which reloads CAs while it runs. Runs the binary
    /// as the process's current user, because the spec's user may not be allowed here.
    async fn correct_trust(&self, process: &mut Fact<Process>, asks: bool) {
        let Fact::Known(Process::Running(run) | Process::Starting(run)) = process else { return };
        if run.is_trust_replaced
            && let Fact::Known(version_info) =
                self.ask(run.launch.user.as_deref(), asks, &run.launch.binary).await
        {
            run.is_trust_replaced = !version_info.program.is_ours;
        }
    }

    async fn ask(&self, user: Option<&str>, asks: bool, binary: &Path) -> Fact<VersionInfo> {
        let Some(stamp) = FileStamp::of(binary) else {
            return Fact::Unknown(compat::binary_not_found(binary));
        };
        let attributes_ns = attributes_ns(binary);
        if let Some(answer) = self.known.lock().get(binary)
            && answer.file == stamp
            && (answer.version_info.known().is_some()
                || answer.attributes_ns == attributes_ns && answer.at.elapsed() < FAILURE_KEPT)
        {
            return answer.version_info.clone();
        }
        if !asks {
            return Fact::Unknown(compat::version_withheld(binary));
        }
        let version_info = match user.map(Account::find).transpose() {
            Ok(account) => child::version_text(binary, account, ANSWER_MAX).await,
            Err(error) => Err(error),
        };
        let version_info = match version_info {
            Ok(text) => parse_version(&text).map_or_else(
                || {
                    Fact::Unknown(format!(
                        "{} --version did not print an etcd version",
                        binary.display()
                    ))
                },
                Fact::Known,
            ),
            Err(error) => Fact::Unknown(format!("{} --version: {error}", binary.display())),
        };
        let answer = Answer {
            file: stamp,
            attributes_ns,
            at: Instant::now(),
            version_info: version_info.clone(),
        };
        self.known.lock().insert(binary.to_owned(), answer);
        version_info
    }
}

fn attributes_ns(path: &Path) -> i128 {
    let found = fs::metadata(path);
    found.map_or(0, |it| i128::from(it.ctime()) * 1_000_000_000 + i128::from(it.ctime_nsec()))
}

/// Parses output such as `etcd Version: 3.5.1`.
fn parse_version(text: &str) -> Option<VersionInfo> {
    Some(VersionInfo { version: version_in(text)?, program: Program::from_version_output(text)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_parsed_from_the_version_line() {
        let version_info = |version: &str, is_ours| {
            Some(VersionInfo {
                version: version.to_owned(),
                program: Program::parse(version, is_ours)?,
            })
        };
        let real = "etcd Version: 3.4.23\nGit SHA: Not provided\nGo Version: go1.19\n";
        assert_eq!(parse_version(real), version_info("3.4.23", false));
        let ours = "etcd Version: 3.5.21\netcd-node Version: 0.1.0\nImplementation: Rust\n";
        assert_eq!(parse_version(ours), version_info("3.5.21", true));
        assert_eq!(parse_version("etcdctl version: 3.5.1"), None);
        assert_eq!(parse_version("etcd Version: unknown"), None);
    }
}
