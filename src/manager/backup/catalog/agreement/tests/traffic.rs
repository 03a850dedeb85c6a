//! Counts what a command downloads from the hosts.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bytes::Bytes;
use disk::Disk as _;
use parking_lot::{Condvar, Mutex};

use super::{Hosts, LAST, ODD, scratch};
use crate::{
    Catalog, DeltaId, Digest, ListedLocation, RemoteFiles, RevisionRange, Store, TimeSpan,
};

#[derive(Debug)]
struct Agent {
    store: Store,
    has_digests: bool,
    /// The names of the files that it has sent.
    sent: Mutex<Vec<String>>,
    /// If set, the first request waits for a second one.
    overlap: Option<Condvar>,
}

impl RemoteFiles for Agent {
    fn host(&self) -> Option<&str> {
        Some("h")
    }

    fn is_object_store(&self) -> bool {
        false
    }

    fn list_deltas(&self) -> io::Result<BTreeMap<String, u64>> {
        self.store.files()
    }

    fn read(&self, name: &str, offset: u64, length: usize) -> io::Result<Bytes> {
        let (content, mut sent) = (self.store.read_chunk(name, offset, length)?, self.sent.lock());
        sent.push(name.to_owned());
        if let Some(overlap) = &self.overlap {
            overlap.notify_all();
            let waited =
                overlap.wait_while_for(&mut sent, |it| it.len() < 2, Duration::from_secs(30));
            assert!(!waited.timed_out(), "one request at a time");
        }
        Ok(content)
    }

    fn digest(&self, range: RevisionRange) -> Option<Digest> {
        self.store.digest(range).ok()?.filter(|_| self.has_digests)
    }

    fn time_spans(&self, id: DeltaId) -> Option<Vec<TimeSpan>> {
        self.store.time_spans(id).ok().filter(|_| self.has_digests)
    }
}

fn agents(hosts: &Hosts, has_digests: bool) -> Vec<Arc<Agent>> {
    let agent = |store| Agent { store, has_digests, sent: Mutex::default(), overlap: None };
    hosts.stores.iter().cloned().map(agent).map(Arc::new).collect()
}

fn catalog(agents: &[Arc<Agent>]) -> Catalog {
    let source = |agent: &Arc<Agent>| ListedLocation {
        store: Store::through_agent(agent.store.disk.clone(), "/b", agent.clone()),
        inventory: ListedLocation::list(agent.store.clone()).unwrap().inventory,
    };
    Catalog::new(agents.iter().map(source).collect())
}

fn sent(agents: &[Arc<Agent>]) -> Vec<usize> {
    agents.iter().map(|it| it.sent.lock().len()).collect()
}

#[test]
fn no_file_is_downloaded_twice_and_digests_replace_the_other_copies() {
    let hosts = Hosts::new(&[(4, None), (3, None), (19, None)]);
    for (has_digests, files) in [(true, [6, 0, 0]), (false, [6, 7, 1])] {
        let agents = agents(&hosts, has_digests);
        let catalog = catalog(&agents).keeping_downloads(&scratch(), 1 << 20);
        assert!(catalog.write_time(1, ODD).is_some());
        (0..2).for_each(|_| catalog.check(&catalog.routes()[0]).unwrap());
        assert_eq!(sent(&agents), files);
    }
}

#[test]
fn a_full_cache_only_repeats_downloads() {
    let agents = agents(&Hosts::new(&[(4, None)]), true);
    let catalog = catalog(&agents).keeping_downloads(&scratch(), 1);
    (0..2).for_each(|_| catalog.check(&catalog.routes()[0]).unwrap());
    assert_eq!(sent(&agents), [12]);
}

#[test]
fn deltas_are_downloaded_concurrently_and_only_as_far_as_needed() {
    let hosts = Hosts::new(&[(1, None)]);
    let mut agents = agents(&hosts, true);
    Arc::get_mut(&mut agents[0]).unwrap().overlap = Some(Condvar::new());
    let (reached, _) = catalog(&agents).check_deltas(1, hosts.first.position().unwrap(), ODD);
    assert_eq!((reached.revision, sent(&agents)), (ODD, vec![11]));
}

#[test]
fn a_conflict_is_located_with_one_copy_of_each_side() {
    let agents = agents(&Hosts::new(&[(4, None), (3, None), (19, Some(ODD))]), true);
    assert_eq!(catalog(&agents).first_conflict(1, 2, LAST).unwrap().revision, ODD);
    assert_eq!(sent(&agents), [5, 0, 1]);
}

#[test]
fn a_gap_or_damage_hides_no_conflict_and_repeats_no_download() {
    for has_digests in [true, false] {
        let hosts = Hosts::new(&[(19, None), (2, Some(ODD))]);
        hosts.disk.remove_file(&hosts.delta_with(1, 5)).unwrap();
        disk::replace(&hosts.disk, &hosts.delta_with(1, 9), b"damaged").unwrap();
        let agents = agents(&hosts, has_digests);
        assert_eq!(catalog(&agents).first_conflict(1, 2, i64::MAX).unwrap().revision, ODD);
        assert_eq!(sent(&agents), [1, 9 - usize::from(has_digests)]);
    }
}

#[test]
fn a_merge_does_not_restart_the_comparison() {
    let hosts = Hosts::new(&[(4, None), (3, Some(ODD)), (19, Some(ODD))]);
    let agents = agents(&hosts, false);
    let (catalog, merged) = (catalog(&agents[..2]), hosts.delta_with(2, ODD));
    let store = &hosts.stores[1];
    store.deltas().unwrap().iter().for_each(|(id, _)| store.remove_delta(*id).unwrap());
    hosts.disk.rename(&merged, &store.dir().join(merged.file_name().unwrap())).unwrap();
    assert_eq!(catalog.first_conflict(1, 2, LAST).unwrap().revision, ODD);
    assert_eq!(sent(&agents), [5, 1, 0]);
}

#[test]
fn overlapping_deltas_of_one_host_are_compared_too() {
    let hosts = Hosts::new(&[(4, None), (19, Some(ODD))]);
    let wrong = hosts.delta_with(1, ODD);
    hosts.disk.rename(&wrong, &hosts.stores[0].dir().join(wrong.file_name().unwrap())).unwrap();
    assert_eq!(catalog(&agents(&hosts, true)).first_conflict(1, 2, LAST).unwrap().revision, ODD);
}
