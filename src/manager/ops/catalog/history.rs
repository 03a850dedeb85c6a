//! Decides from their manifests whether two backups of unmanaged clusters have one history. The
//! cluster ID does not suffice, because the same URLs and token produce it again. Pure.

use backup::{BackupId, KeySample, Manifest};

/// The amount by which the printed restore commands raise the revision.
pub(crate) const REVISION_BUMP: i64 = 1_000_000_000;
/// Backups that are closer in time may be in either order.
pub(crate) const CLOCK_TOLERANCE_S: u64 = 5 * 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    Continues,
    /// The later one is of a cluster that was restored with a raised revision.
    Restores,
    Differs,
    Unknown,
}

/// Orders backups of several jobs, each of which counts its own epochs.
pub(crate) const fn by_time(id: BackupId) -> (u64, i64, u64) {
    (id.at_s, id.revision, id.epoch)
}

pub(crate) fn relation(one: &Manifest, other: &Manifest) -> Relation {
    let position = |it: &Manifest| (it.id.revision, it.id.at_s);
    let (earlier, later) =
        if position(one) <= position(other) { (one, other) } else { (other, one) };
    let went_back = earlier.id.at_s > later.id.at_s + CLOCK_TOLERANCE_S;
    if went_back { Relation::Differs } else { relation_in_order(earlier, later) }
}

/// Like [`relation`], for a caller that knows the order without the clocks.
pub(crate) fn relation_in_order(earlier: &Manifest, later: &Manifest) -> Relation {
    let Some((old, new)) = earlier.unmanaged.as_ref().zip(later.unmanaged.as_ref()) else {
        return Relation::Differs;
    };
    let (samples, distance) =
        (sample(earlier).zip(sample(later)), later.id.revision - earlier.id.revision);
    let overlap = samples.map(|(old, new)| old.overlaps(new));
    let has_same_names = old.voters.iter().any(|old| new.voters.iter().any(|new| old.0 == new.0));
    // The restored backup may be older than `earlier`.
    if distance >= REVISION_BUMP / 2 && overlap.unwrap_or(has_same_names) {
        return Relation::Restores;
    }
    if old.id != new.id
        || distance < 0
        || distance == 0 && earlier.facts.puts != later.facts.puts
        || samples.is_some_and(|(old, new)| new.contradicts(old, earlier.id.revision))
    {
        return Relation::Differs;
    }
    if distance == 0 || overlap == Some(true) || has_same_origin(earlier, later) {
        Relation::Continues
    } else {
        Relation::Unknown
    }
}

/// For backups with one cluster ID: whether their addresses rule out two separate clusters.
pub(crate) fn has_same_origin(one: &Manifest, other: &Manifest) -> bool {
    let mut urls = other.unmanaged.iter().flat_map(|it| &it.voters).flat_map(|it| &it.1);
    urls.any(|url| is_distinctive(url))
        || one
            .job()
            .zip(other.job())
            .is_some_and(|(a, b)| a.host == b.host && a.endpoints == b.endpoints)
}

/// Whether a peer URL is unlikely to recur in another cluster. The defaults of etcd, Compose and
/// Helm charts do recur.
fn is_distinctive(url: &str) -> bool {
    spec::host_and_port(url).is_some_and(|(host, _)| {
        !agent::is_loopback(host)
            && host.contains(['.', ':'])
            && !host.split('.').any(|it| it == "svc")
    })
}

fn sample(manifest: &Manifest) -> Option<&KeySample> {
    manifest.job()?.sample.as_ref()
}

/// The number of keys without a lease, if it is known.
pub(crate) fn unleased_keys(manifest: &Manifest) -> Option<u64> {
    sample(manifest)
        .map(|it| it.keys)
        .or_else(|| manifest.keys.filter(|_| manifest.facts.leases == 0))
}

/// Whether more than half of the keys are gone. `None` if expired leases may be the cause.
pub(crate) fn has_lost_keys(earlier: &Manifest, later: &Manifest) -> Option<bool> {
    let is_halved = |(old, new): (u64, u64)| new.saturating_mul(2) < old;
    match unleased_keys(earlier).zip(unleased_keys(later)) {
        Some(counts) => Some(is_halved(counts)),
        None => {
            earlier.keys.zip(later.keys).map(is_halved).filter(|it| !it || later.keys == Some(0))
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use backup::{Content, JobRecord, SnapshotFacts, UnmanagedCluster};

    use super::*;

    /// A backup from a host of its own. `entries` is `None` for one of release 1.1.0.
    pub(crate) fn backup(
        hour: u64,
        revision: i64,
        peer: &str,
        entries: Option<&[(i64, u8)]>,
    ) -> Manifest {
        let job = entries.map(|it| JobRecord {
            host: hour.to_string(),
            sample: Some(it.iter().copied().collect()),
            ..JobRecord::default()
        });
        let voters = vec![(String::new(), vec![format!("http://{peer}:2380")])];
        Manifest {
            schema: 1,
            id: BackupId { epoch: 1, revision, at_s: hour * 3600 },
            cluster: String::new(),
            uuid: String::new(),
            node: String::new(),
            facts: SnapshotFacts { revision, leases: 1, ..SnapshotFacts::default() },
            keys: Some(100),
            hash: None,
            confirmed_by: None,
            snapshot: Content::default(),
            stored: Content::default(),
            build: String::new(),
            manual: false,
            pinned: false,
            unmanaged: Some(Box::new(UnmanagedCluster {
                id: 1.into(),
                version: String::new(),
                voters,
                job,
            })),
            recipients: Vec::new(),
        }
    }

    #[test]
    fn an_equal_cluster_id_needs_further_evidence() {
        let first = backup(1, 5, "etcd", Some(&[(2, 0), (5, 0)]));
        for (other, expected) in [
            (backup(2, 9, "etcd", Some(&[(2, 0), (9, 0)])), Relation::Continues),
            (backup(2, 9, "etcd", Some(&[(2, 0), (4, 0)])), Relation::Differs),
            (backup(2, 9, "etcd", Some(&[(9, 0)])), Relation::Unknown),
            (backup(2, 2, "etcd", Some(&[(2, 0)])), Relation::Differs),
            (backup(2, REVISION_BUMP, "etcd", Some(&[(2, 0), (4, 0)])), Relation::Restores),
            (backup(2, 9, "localhost", None), Relation::Unknown),
            (backup(2, 9, "etcd-0.etcd.default.svc", None), Relation::Unknown),
            (backup(2, 9, "cp1.example", None), Relation::Continues),
        ] {
            assert_eq!([relation(&first, &other), relation(&other, &first)], [expected; 2]);
        }
    }

    #[test]
    fn a_count_that_includes_leased_keys_proves_no_loss() {
        let later = |keys| Manifest { keys: Some(keys), ..backup(2, 9, "etcd", Some(&[])) };
        let lost = [60, 10, 0].map(|keys| has_lost_keys(&backup(1, 5, "etcd", None), &later(keys)));
        assert_eq!(lost, [Some(false), None, Some(true)]);
    }
}
