//! The commands that turn a snapshot file into the data directories of an unmanaged cluster. Pure.

use backup::BackupId;
use base::{layout::printable, shell::word, versions::Release};

use crate::catalog::history::REVISION_BUMP;

/// No cluster sustains this many revisions per millisecond.
const RATE_MAX: u64 = 100;

/// The facts about a snapshot that its restore depends on. [`backup::SnapshotUse`] reads the last
/// two from the file.
#[derive(Debug, Clone, Copy)]
pub struct RestoreFacts<'a> {
    /// The version of etcd that will serve the data, such as `3.5` or `3.5.21`.
    pub version: &'a str,
    /// Each voter's name and peer URLs. Without any URL, the commands create one member.
    pub voters: &'a [(String, Vec<String>)],
    /// The number of later revisions that clients may have seen.
    pub lag: i64,
    pub is_kubernetes: bool,
    /// etcd's names of the active alarms, such as `NOSPACE`.
    pub alarms: &'a [String],
}

/// The number of revisions after a backup that clients may have seen. After an earlier restore, other
/// backups are far ahead of it. That cluster may also have been lost before its first backup, so the
/// time since the last one counts too.
pub fn lag(restored: BackupId, recorded: impl Iterator<Item = BackupId>, now_ms: u64) -> i64 {
    let last = recorded.max_by_key(|it| (it.revision, it.at_s)).unwrap_or(restored);
    let unrecorded = now_ms.saturating_sub(base::unix_ms(last.taken())).saturating_mul(RATE_MAX);
    (last.revision - restored.revision).max(0).saturating_add_unsigned(unrecorded)
}

/// One command per voter, with instructions as shell comments. `now_ms` makes the cluster ID new,
/// so that a forgotten member cannot join. The raised revision makes clients drop their caches.
pub fn restore_commands(facts: RestoreFacts<'_>, file: &str, now_ms: u64) -> Vec<String> {
    let (file, version) = (word(file), facts.version);
    let release = Release::parse(version).filter(|it| Release::KNOWN.contains(it));
    let (command, title) = match release {
        Some(release) => (
            format!("etcd-node restore {file} --for-etcd={release} --clear-alarms"),
            format!("# These commands create data directories for etcd {release}."),
        ),
        None => (
            format!("etcdutl snapshot restore {file}"),
            format!("# This build does not know etcd {version}. Use the etcdutl of that release."),
        ),
    };
    // A backup through a grpc-proxy has no peer URLs.
    let is_known = facts.voters.iter().any(|(_, urls)| !urls.is_empty());
    let single = [("default".to_owned(), vec!["http://localhost:2380".to_owned()])];
    let voters = if is_known { facts.voters } else { &single };
    let peers =
        voters.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
    let peers = word(&Vec::from_iter(peers).join(","));
    let (mut lines, bump) = (vec![title], REVISION_BUMP.saturating_add(facts.lag));
    if facts.is_kubernetes {
        lines.extend([
            "# Kubernetes also needs its old certificates and encryption configuration (docs/backups/recipes.md). Stop every API server first.".to_owned(),
            "# For the etcd inside k3s or RKE2, remove `server:` from its config.yaml, and run one of these instead:".to_owned(),
            format!("#   K3S_TOKEN=OLD-TOKEN k3s server --etcd-s3=false --cluster-reset --cluster-reset-restore-path={file}"),
            format!("#   RKE2_TOKEN=OLD-TOKEN rke2 server --etcd-s3=false --cluster-reset --cluster-reset-restore-path={file}"),
        ]);
    }
    lines.push(if is_known {
        "# If an address has changed, replace its peer URL everywhere below. etcd keeps these URLs, whatever its flags are.".to_owned()
    } else {
        "# The member list is unknown, so this command creates ONE member. For more, set each one's name and peer URL, and list them all in --initial-cluster.".to_owned()
    });
    lines.push(
        "# Stop ALL members. On each one's host, copy the file and run the command with its name:"
            .to_owned(),
    );
    lines.extend(voters.iter().map(|(name, urls)| format!(
        "{command} --name={} --data-dir={} --initial-advertise-peer-urls={} --initial-cluster={peers} --initial-cluster-token=restored-{now_ms} --bump-revision={bump} --mark-compacted",
        word(name),
        word(&format!("{}.restored", name.replace('/', "_"))),
        word(&urls.join(",")),
    )));
    lines.push("# Move each data directory aside, put the new one in its place with the same owner, and start etcd.".to_owned());
    lines.extend(facts.alarms.iter().map(|alarm| alarm_comment(alarm, release.is_some())));
    lines.iter().map(|line| printable(line)).collect()
}

fn alarm_comment(alarm: &str, is_cleared: bool) -> String {
    let effect =
        if is_cleared { "The commands clear it" } else { "Clear it with `etcdctl alarm disarm`" };
    let advice = match alarm {
        "NOSPACE" => {
            "It returns unless you raise --quota-backend-bytes, or run `etcdctl compaction` and `etcdctl defrag`"
        }
        _ => "Check the restored keys",
    };
    format!("# The snapshot has a {alarm} alarm. {effect}. {advice}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_export_passes_the_revisions_of_an_earlier_restore() {
        let backup = BackupId { epoch: 1, revision: 5, at_s: 1000 };
        let at =
            |now_ms, later: &[BackupId]| lag(backup, later.iter().copied().chain([backup]), now_ms);
        assert_eq!([at(0, &[]), at(1_000_000, &[]), at(1_060_000, &[])], [0, 0, 6_000_000]);
        let restored = BackupId { epoch: 2, revision: 2 * REVISION_BUMP, at_s: 1060 };
        assert_eq!(at(1_061_000, &[restored]), restored.revision - 5 + 100_000);
    }

    #[test]
    fn only_an_unknown_release_needs_etcdutl() {
        for (version, start) in [
            ("3.4.23", "etcd-node restore e.db --for-etcd=3.4 "),
            ("3.8.0-alpha.0", "etcdutl snapshot restore e.db "),
        ] {
            let alarms = &["NOSPACE".to_owned()];
            let facts = RestoreFacts { version, voters: &[], lag: 0, is_kubernetes: true, alarms };
            let (comments, commands): (Vec<_>, Vec<_>) =
                restore_commands(facts, "e.db", 1).into_iter().partition(|it| it.starts_with('#'));
            assert!(commands.len() == 1 && commands[0].starts_with(start), "{commands:?}");
            assert!(comments.concat().contains("NOSPACE"));
        }
    }
}
