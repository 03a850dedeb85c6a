//! Hosts record one history, except that a corrupt member has written another value at one revision.

mod traffic;

use std::{path::Path, sync::Arc};

use disk::{Disk as _, RealDisk, sim::SimDisk};
use wire::mvccpb::Event;

use crate::{
    Activity, Catalog, Chain, History, KeyQuery, ListedLocation, LogTail, Manifest, Recording,
    ReplayError, Scratch, Store, Window,
    fixture::{backup, history, snapshot},
    reconcile::driver::Driver,
};

const ODD: i64 = 13;
const LAST: i64 = 21;

/// Revision `n` puts key `n`. A corrupt member puts another value at revision `odd`.
fn writes(odd: Option<i64>) -> Vec<Vec<Event>> {
    let put = |at| vec![(u8::try_from(at).unwrap(), if Some(at) == odd { 4 } else { 0 }, false)];
    history(&(2..=LAST).map(put).collect::<Vec<_>>())
}

struct Hosts {
    disk: SimDisk,
    stores: Vec<Store>,
    /// The backup of revision 2, which every host has.
    first: Manifest,
}

impl Hosts {
    /// Each host is given by the revisions in each of its deltas, and the revision that it has wrong.
    fn new(hosts: &[(usize, Option<i64>)]) -> Self {
        let (disk, mut stores, mut first) = (SimDisk::new(), Vec::new(), None);
        disk.create_dir_all("/scratch".as_ref()).unwrap();
        // A refill checks the free space of `scratch()` on this disk.
        disk.create_dir_all(&std::env::temp_dir()).unwrap();
        for (number, (size, odd)) in (0_u64..).zip(hosts) {
            let to = format!("/host{number}");
            let store = Store::new(Arc::new(disk.clone()), to.as_ref(), "c", "0e88c01b");
            let manifest = first.insert(backup(&disk, &store, &writes(None), 2));
            let mut recording = Recording::new(manifest.position().unwrap(), 0);
            for revisions in writes(*odd)[1..].chunks(*size) {
                recording.add(revisions.concat(), false, 5000 + number).unwrap();
                store.add_delta(recording.take().unwrap(), 1, "h").unwrap();
            }
            stores.push(store);
        }
        Self { disk, stores, first: first.unwrap() }
    }

    fn catalog(&self) -> Catalog {
        Catalog::new(
            self.stores.iter().map(|it| ListedLocation::list(it.clone()).unwrap()).collect(),
        )
    }

    fn conflict(&self) -> Option<i64> {
        self.catalog().first_conflict(1, 2, LAST).map(|it| it.revision)
    }

    fn delta_with(&self, host: usize, revision: i64) -> std::path::PathBuf {
        let deltas = self.stores[host].deltas().unwrap();
        let (id, _) = deltas.iter().find(|(id, _)| id.contains(1, revision)).unwrap();
        self.stores[host].dir().join(id.to_string())
    }

    fn refill(&self, host: usize) -> Driver {
        let mut others = self.stores.clone();
        Driver::refill(&others.remove(host), &others, LAST)
    }

    /// Tests a host's deltas with a correct backup of the last revision. Returns the events.
    fn test(&self, host: usize) -> String {
        let store = &self.stores[host];
        let id = backup(&self.disk, store, &writes(None), LAST).id;
        store.note_verified(id, &crate::Verified::new(1)).unwrap();
        let mut driver = self.refill(host);
        driver.reconciler.suspect(id);
        driver.run(4).events()
    }

    fn reach_alone(&self, host: usize) -> i64 {
        let alone = Catalog::new(vec![ListedLocation::list(self.stores[host].clone()).unwrap()]);
        alone.restorable_from(self.first.id).revision
    }
}

fn scratch() -> Scratch {
    Scratch::new(Arc::new(RealDisk), std::env::temp_dir()).unwrap()
}

#[test]
fn the_first_conflict_is_found_wherever_the_deltas_are_cut() {
    for one in 1..8 {
        for other in [1, 3, 4, 19] {
            assert_eq!(Hosts::new(&[(one, None), (other, None)]).conflict(), None);
            assert_eq!(Hosts::new(&[(one, None), (other, Some(ODD))]).conflict(), Some(ODD));
            let hosts = Hosts::new(&[(19, Some(ODD + 2)), (other, None), (one, Some(ODD))]);
            assert_eq!(hosts.conflict(), Some(ODD));
        }
    }
}

#[test]
fn every_chain_ends_before_a_conflict_in_any_order_of_the_sources() {
    for wrong in 0..3 {
        let mut layout = [(4, None), (3, None), (19, None)];
        layout[wrong].1 = Some(ODD);
        let (hosts, out) = (Hosts::new(&layout), Path::new("/scratch/out"));
        let unpack = |catalog: &Catalog, revision| {
            catalog.unpack_at(&hosts.disk, &hosts.first, revision, History::Kept, out)
        };
        let catalog = hosts.catalog();
        let error = unpack(&catalog, LAST).unwrap_err().to_string();
        assert!(error.contains(&*hosts.delta_with(wrong, ODD).to_string_lossy()), "{error}");
        assert_eq!(error.matches(".delta.zst").count(), 2, "{error}");
        assert_eq!(catalog.routes()[0].state.revision, ODD - 1);
        unpack(&catalog, ODD - 1).unwrap();
        assert_eq!(catalog.faults().len(), 1);

        let catalog = hosts.catalog();
        catalog.check_all();
        assert_eq!((catalog.ranges()[0].last.revision, catalog.faults().len()), (ODD - 1, 1));

        let query = KeyQuery { revision: ODD, prefix: b"", scratch: &scratch() };
        let keys = hosts.catalog().keys_at(&hosts.first, query, &mut |_| ());
        assert!(matches!(keys, Err(ReplayError::Delta { reached, .. }) if reached == ODD - 1));

        let (window, mut all) = (Window { epoch: 1, after: 2, until: LAST, prefix: b"" }, vec![]);
        hosts.catalog().activity(window, &mut |entry| all.push(entry));
        assert!(matches!(all[10], Activity::Gap { first: ODD, cause: Some(_), .. }), "{all:?}");
        assert!(matches!(all.last(), Some(Activity::Revision(it)) if it.revision == LAST));
    }
}

#[test]
fn a_recovery_follows_the_deltas_only_up_to_a_conflict() {
    let hosts = Hosts::new(&[(4, Some(ODD)), (3, None)]);
    for (committed, end) in [(5, ODD - 1), (ODD - 1, ODD - 1), (ODD, LAST)] {
        let path = format!("/scratch/log-{committed}");
        snapshot(&hosts.disk, &writes(None), committed + 1, path.as_ref());
        let tail = LogTail::read(&hosts.disk, path.as_ref(), committed..=committed + 1).unwrap();
        let chain = hosts.catalog().follow_log(1, &tail, i64::MAX);
        assert_eq!(chain, Chain { end, contradicted: None }, "from {committed}");
        let chain = hosts.catalog().follow_backup(&hosts.first, &tail);
        assert_eq!(chain, Chain { end: ODD - 1, contradicted: None });
    }
}

#[test]
fn a_damaged_undecryptable_or_removed_copy_is_no_conflict() {
    let hosts = Hosts::new(&[(4, None), (19, Some(ODD))]);
    let (file, store) = (hosts.delta_with(1, ODD), &hosts.stores[1]);
    let delta = store.read_delta(store.deltas().unwrap()[0].0).unwrap();
    // Only the checksum at its end is wrong, so the differing revision is read first.
    let mut content = delta.encode();
    *content.last_mut().unwrap() ^= 1;
    disk::replace(&hosts.disk, &file, &zstd::encode_all(&*content, 1).unwrap()).unwrap();
    let keyring = crate::Keyring::parse(&crate::generate_key().0).unwrap();
    store.clone().with_keyring(keyring).write_delta(&delta, 1, "h").unwrap();
    let (catalog, stale) = (hosts.catalog(), hosts.catalog());
    assert_eq!((catalog.first_conflict(1, 2, LAST), catalog.faults()), (None, vec![]));
    hosts.disk.remove_file(&file).unwrap();
    assert_eq!((stale.first_conflict(1, 2, LAST), stale.faults()), (None, vec![]));
}

#[test]
fn a_refill_skips_disputed_revisions_until_the_wrong_file_is_moved_away() {
    let hosts = Hosts::new(&[(19, None), (4, Some(ODD)), (3, None)]);
    hosts.disk.remove_file(&hosts.delta_with(0, ODD)).unwrap();
    assert!(hosts.refill(0).run(1).reconciler.dispute().is_some());
    assert_eq!(hosts.reach_alone(0), ODD - 1);
    hosts.disk.rename(&hosts.delta_with(1, ODD), "/scratch/moved".as_ref()).unwrap();
    for host in [0, 1] {
        assert_eq!(hosts.refill(host).run(1).reconciler.warnings(), [""; 0]);
        assert_eq!(hosts.reach_alone(host), LAST);
    }
    assert_eq!(hosts.conflict(), None);
}

#[test]
fn a_later_backup_decides_even_if_most_hosts_are_wrong() {
    let hosts = Hosts::new(&[(4, Some(ODD)), (5, Some(ODD)), (3, None)]);
    for (host, is_wrong) in [(2, false), (0, true), (1, true), (0, false)] {
        let file = hosts.delta_with(host, ODD);
        assert_eq!(hosts.test(host).contains("contradicts"), is_wrong);
        assert!(!is_wrong || hosts.disk.exists(&file.with_extension("wrong")).unwrap());
        assert_eq!(hosts.reach_alone(host), LAST);
    }
    assert_eq!(hosts.conflict(), None);
}

#[test]
fn a_contradicted_delta_is_not_replaced_by_another_wrong_one() {
    let hosts = Hosts::new(&[(1, Some(ODD)), (5, Some(ODD))]);
    assert!(hosts.test(0).ends_with("copied from other sources: 0"));
    assert_eq!(hosts.reach_alone(0), ODD - 1);
}
