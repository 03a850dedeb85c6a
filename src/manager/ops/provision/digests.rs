//! `binaries.sum`, the digests of a cluster's stock etcd. It is next to the spec and is committed with
//! it, so that any clone can verify a copy from a host or from the backups.
//!
//! A digest is recorded only from an operator's file or option, or from the cluster's hosts, and never
//! from the backups. A recorded one is never replaced.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use agent::StatusReport;
use disk::Disk;
pub use host::BinaryDigest;
use spec::ClusterSpec;
use tonic::transport::Channel;
use wire::agentpb::agent_client::AgentClient;

use super::enrol::tokens::shown;
use crate::{
    connect,
    host_files::{read_file, write_file},
    outcome::Failure,
    session::Session,
};

pub const FILE: &str = "binaries.sum";
const HEADING: &str =
    "# The SHA-256, architecture and path of each stock etcd. Commit this file with the spec.\n";

/// The content of one `binaries.sum`.
#[derive(Debug, Default)]
pub struct Digests {
    pub file: PathBuf,
    text: String,
    entries: Vec<BinaryDigest>,
}

/// Validates a digest, and returns it in lower case.
pub fn sha256(text: &str) -> Result<String, String> {
    if text.len() != 64 || !text.bytes().all(|it| it.is_ascii_hexdigit()) {
        return Err("expected 64 hexadecimal digits, as `sha256sum etcd` prints them".to_owned());
    }
    Ok(text.to_ascii_lowercase())
}

fn parse(line: &str) -> Option<BinaryDigest> {
    let (digest, rest) = line.split_once(char::is_whitespace)?;
    let (architecture, path) = rest.trim_start().split_once(char::is_whitespace)?;
    let (path, architecture) = (PathBuf::from(path.trim_start()), architecture.to_owned());
    path.is_absolute().then_some(BinaryDigest { path, architecture, sha256: sha256(digest).ok()? })
}

/// The digests on which all hosts of an architecture agree.
pub(crate) fn agreed(found: &BTreeSet<BinaryDigest>) -> Vec<BinaryDigest> {
    let count = |of: &BinaryDigest| {
        found.iter().filter(|it| it.path == of.path && it.architecture == of.architecture).count()
    };
    found.iter().filter(|it| count(it) == 1).cloned().collect()
}

impl Digests {
    /// Reads the file next to a spec file. Neither has to exist.
    pub fn beside(spec_file: &Path, disk: &dyn Disk) -> Result<Self, Failure> {
        let file = spec_file.with_file_name(FILE);
        let content = if file.exists() { read_file(disk, &file)? } else { None };
        let text = std::io::read_to_string(disk::decoded(&*content.unwrap_or_default()))?;
        let mut entries = Vec::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if !line.is_empty() && !line.starts_with('#') {
                entries.push(parse(line).ok_or_else(|| {
                    Failure::failed(format!(
                        "cannot read {}: line {number} is not `SHA256 ARCHITECTURE PATH`. Correct it, or restore the file from git",
                        shown(&file)
                    ))
                })?);
            }
        }
        Ok(Self { file, text, entries })
    }

    /// The digests for `path`, on one architecture or on any.
    pub fn of(&self, path: &Path, architecture: Option<&str>) -> Vec<&str> {
        let fits = |it: &&BinaryDigest| {
            it.path == path && architecture.is_none_or(|name| name == it.architecture)
        };
        self.entries.iter().filter(fits).map(|it| it.sha256.as_str()).collect()
    }

    /// Whether the file has only other digests for this path and architecture.
    pub(crate) fn contradicts(&self, digest: &BinaryDigest) -> bool {
        let known = self.of(&digest.path, Some(&digest.architecture));
        !known.is_empty() && !known.contains(&digest.sha256.as_str())
    }

    /// The warning for a file that [`Self::contradicts`] the record.
    pub(crate) fn differs(&self, path: &Path) -> String {
        format!(
            "{} does not match its digest in {}. If it was replaced on purpose, delete that line, and run `etcd-manager apply --ssh root` to record the new digest",
            path.display(),
            shown(&self.file)
        )
    }

    /// Appends the first digest for each path and architecture that has none. Returns whether there was
    /// one.
    pub fn record(
        &mut self,
        digests: impl IntoIterator<Item = BinaryDigest>,
        disk: &dyn Disk,
    ) -> Result<bool, Failure> {
        let before = self.entries.len();
        for digest in digests {
            let BinaryDigest { path, architecture, sha256 } = &digest;
            let line = format!("{sha256}  {architecture}  {}", path.display());
            // A host's answer must not be able to add a line of its own.
            let is_plain =
                !line.contains(char::is_control) && parse(&line).as_ref() == Some(&digest);
            if is_plain && self.of(path, Some(architecture)).is_empty() {
                if self.text.is_empty() {
                    self.text.push_str(HEADING);
                }
                self.text = format!("{}\n{line}\n", self.text.trim_end());
                self.entries.push(digest);
            }
        }
        if self.entries.len() == before {
            return Ok(false);
        }
        write_file(disk, &self.file, self.text.as_bytes())?;
        fs::set_permissions(&self.file, Permissions::from_mode(0o644))?;
        Ok(true)
    }

    /// Like [`Self::record`], but reports the result. A failure does not stop the command.
    pub(crate) fn record_and_report(
        &mut self,
        digests: Vec<BinaryDigest>,
        disk: &dyn Disk,
        session: &mut Session,
    ) {
        match self.record(digests, disk) {
            Ok(false) => {}
            Ok(true) => session.error(&format!(
                "recorded the digest of etcd in {}; commit that file with the spec",
                shown(&self.file)
            )),
            Err(failure) => session.warning(&format!(
                "cannot record the digest of etcd, which a rebuild needs: {}",
                failure.text
            )),
        }
    }
}

fn reported(status: &StatusReport) -> Option<&BTreeSet<BinaryDigest>> {
    let rebuild = status.backup.as_ref()?.rebuild.as_ref()?;
    Some(&rebuild.binaries).filter(|it| !it.is_empty())
}

/// Records the digests that the agents report for the binaries that they store. This needs no SSH.
pub async fn record_reported(
    agent: &mut AgentClient<Channel>,
    spec: &ClusterSpec,
    disk: &dyn Disk,
    session: &mut Session,
) {
    let is_stored = spec.backup.as_ref().is_some_and(|it| it.include_ca);
    if !is_stored || spec.stock_binaries().is_empty() || !spec.source.is_file() {
        return;
    }
    let Ok(status) = connect::status(agent).await else { return };
    let found = reported(&status).map_or_default(agreed);
    match Digests::beside(&spec.source, disk) {
        Ok(mut digests) => digests.record_and_report(found, disk, session),
        Err(failure) => session.warning(&failure.text),
    }
}

/// Why a rebuild from the directory of `spec_file` could not use the stored binaries. Empty unless that
/// is the spec of the status's cluster.
pub fn warnings(status: &StatusReport, spec_file: &Path, disk: &dyn Disk) -> Vec<String> {
    let is_own = || spec::load(spec_file).is_ok_and(|it| it.spec.name == status.cluster);
    let Some(found) = reported(status).filter(|_| is_own()) else { return Vec::new() };
    let digests = match Digests::beside(spec_file, disk) {
        Ok(digests) => digests,
        Err(failure) => return vec![failure.text],
    };
    let warning = |digest: &BinaryDigest| {
        if digests.contradicts(digest) {
            return Some(format!("a host's {}", digests.differs(&digest.path)));
        }
        let advice = if agreed(found).contains(digest) {
            "Pull that file, or run `etcd-manager apply` and commit it"
        } else {
            "The hosts have different files there. Make them equal, then run `etcd-manager apply`"
        };
        digests.of(&digest.path, Some(&digest.architecture)).is_empty().then(|| {
            let (path, file) = (digest.path.display(), shown(&digests.file));
            format!("a rebuild from this directory needs the digest of {path}, which {file} lacks. {advice}")
        })
    };
    Vec::from_iter(found.iter().filter_map(warning).collect::<BTreeSet<_>>())
}

#[cfg(test)]
mod tests {
    use disk::RealDisk;

    use super::*;

    fn digest(digit: &str, architecture: &str) -> BinaryDigest {
        let (path, architecture) = ("/opt/my etcd".into(), architecture.to_owned());
        BinaryDigest { path, architecture, sha256: digit.repeat(64) }
    }

    #[test]
    fn a_recorded_digest_is_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let read = || Digests::beside(&dir.path().join("cluster.toml"), &RealDisk);
        let record =
            |all: &[BinaryDigest]| read().unwrap().record(all.to_vec(), &RealDisk).unwrap();
        assert!(!record(&[digest("a", "x86_64\n"), digest("x", "x86_64")]));
        assert!(!dir.path().join(FILE).exists());
        assert!(record(&[digest("a", "x86_64"), digest("b", "x86_64")]));
        assert!(!record(&[digest("b", "x86_64")]));
        assert!(record(&[digest("c", "aarch64")]));
        let digests = read().unwrap();
        assert_eq!(digests.entries, [digest("a", "x86_64"), digest("c", "aarch64")]);
        let contradicted = [digest("a", "x86_64"), digest("c", "x86_64"), digest("c", "riscv64")];
        assert_eq!(contradicted.map(|it| digests.contradicts(&it)), [false, true, false]);
        write_file(&RealDisk, &digests.file, b"<<<<<<< HEAD\n").unwrap();
        assert!(read().is_err());
    }

    #[test]
    fn hosts_that_disagree_vouch_for_nothing() {
        let found = [digest("a", "x86_64"), digest("b", "x86_64"), digest("c", "aarch64")];
        assert_eq!(agreed(&found.into()), [digest("c", "aarch64")]);
    }
}
