//! Catalog tests with several hosts that record one history. However their files are damaged, the
//! catalog must offer exactly the states that still exist.

use std::{ops::ControlFlow, path::Path};

use disk::{Disk as _, Open, sim::SimDisk};
use proptest::prelude::*;
use wire::mvccpb::Event;

use super::*;
use crate::{
    History, Recording,
    fixture::{backup, history, snapshot},
    reconcile::{Kind, Task, driver::Driver},
};

const OUT: &str = "/scratch/out";

struct Hosts {
    disk: SimDisk,
    history: Vec<Vec<Event>>,
    stores: Vec<Store>,
}

/// How one host records: the revisions in each delta, and the error of its clock.
#[derive(Debug, Clone, Copy)]
struct Recorder {
    delta_size: usize,
    ahead_ms: i64,
}

/// The true time of a revision: one every ten seconds.
fn written_ms(revision: i64) -> u64 {
    u64::try_from(100_000_000 + 10_000 * revision).unwrap()
}

impl Hosts {
    /// Every host has backups at these revisions, and its own deltas after the first.
    fn new(last: i64, backups: &[i64], recorders: &[Recorder]) -> Self {
        let puts = (2..=last)
            .map(|at| vec![(u8::try_from(at % 7).unwrap(), 4 * u8::try_from(at).unwrap(), false)]);
        let (disk, history) = (SimDisk::new(), history(&puts.collect::<Vec<_>>()));
        disk.create_dir_all("/scratch".as_ref()).unwrap();
        let mut hosts = Self { disk, history, stores: Vec::new() };
        for (number, recorder) in recorders.iter().enumerate() {
            let (disk, to) = (Arc::new(hosts.disk.clone()), format!("/host{number}"));
            let store = Store::new(disk, to.as_ref(), "c", "0e88c01b");
            let take = |revision: &i64| backup(&hosts.disk, &store, &hosts.history, *revision);
            let manifests: Vec<Manifest> = backups.iter().map(take).collect();
            hosts.record(&store, manifests[0].position().unwrap(), *recorder);
            hosts.stores.push(store);
        }
        hosts
    }

    fn record(&self, store: &Store, start: Position, recorder: Recorder) {
        let mut recording = Recording::new(start, 0);
        let later = &self.history[usize::try_from(start.revision - 1).unwrap()..];
        for revisions in later.chunks(recorder.delta_size) {
            for events in revisions {
                let at_ms =
                    written_ms(recording.revision() + 1).saturating_add_signed(recorder.ahead_ms);
                recording.complete_until(at_ms - 500);
                recording.add(events.clone(), false, at_ms).unwrap();
            }
            store.add_delta(recording.take().unwrap(), 1, "h").unwrap();
        }
    }

    fn source(&self, host: usize) -> ListedLocation {
        ListedLocation::list(self.stores[host].clone()).unwrap()
    }

    fn catalog(&self) -> Catalog {
        Catalog::new((0..self.stores.len()).map(|host| self.source(host)).collect())
    }

    fn rows(&self, file: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (reader, mut rows) =
            (bolt::Reader::open(&self.disk, file.as_ref()).unwrap(), Vec::new());
        let scanned = reader.scan(b"key", &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        });
        scanned.unwrap();
        rows
    }

    /// Restores a revision as the command line does, and compares it with the cluster's. Returns whether any route worked.
    fn restores(&self, catalog: &Catalog, revision: i64) -> bool {
        while let Some(route) = catalog.route_to(1, revision) {
            let findings = catalog.findings_count();
            if catalog
                .unpack_at(&self.disk, route.manifest, revision, History::Kept, OUT.as_ref())
                .is_ok()
            {
                snapshot(&self.disk, &self.history, revision, "/scratch/expected".as_ref());
                assert_eq!(self.rows(OUT), self.rows("/scratch/expected"), "revision {revision}");
                self.disk.remove_file(OUT.as_ref()).unwrap();
                return true;
            }
            assert!(catalog.findings_count() > findings, "a failure must rule something out");
        }
        false
    }

    fn harm(&self, file: &Path, harm: Harm) {
        let opened = self.disk.open(file, Open::Write).unwrap();
        let length = opened.len().unwrap();
        match harm {
            Harm::Delete => self.disk.remove_file(file).unwrap(),
            Harm::Truncate(percent) => opened.set_len(length * percent / 100).unwrap(),
            // Eight bytes, because zstd ignores a few single bits.
            Harm::Overwrite(percent) => {
                let (at, mut bytes) = ((length - 8) * percent / 100, [0; 8]);
                opened.read_at(&mut bytes, at).unwrap();
                opened.write_at(&bytes.map(|byte| !byte), at).unwrap();
            }
        }
    }

    /// Damages files in listing order. Returns the revisions that the untouched files can restore.
    fn harm_files(&self, harms: &[Option<Harm>]) -> BTreeSet<i64> {
        let mut harms = harms.iter().copied().cycle();
        let (mut states, mut changes) = (BTreeSet::new(), BTreeSet::new());
        for store in &self.stores {
            let mut is_intact = |name: String| {
                let harm = harms.next().flatten();
                harm.inspect(|harm| self.harm(&store.dir().join(name), *harm)).is_none()
            };
            for manifest in store.list().unwrap().into_iter().map(|it| it.manifest.unwrap()) {
                let files = [manifest.file_name(), format!("{}.json", manifest.id)];
                if files.map(&mut is_intact) == [true; 2] {
                    states.insert(manifest.id.revision);
                }
            }
            for (id, _) in store.deltas().unwrap() {
                if is_intact(id.to_string()) {
                    changes.extend(id.after + 1..=id.end.revision);
                }
            }
        }
        for revision in changes {
            if states.contains(&(revision - 1)) {
                states.insert(revision);
            }
        }
        states
    }
}

#[derive(Debug, Clone, Copy)]
enum Harm {
    Delete,
    Truncate(u64),
    Overwrite(u64),
}

fn harms() -> impl Strategy<Value = Vec<Option<Harm>>> {
    let harm = prop_oneof![
        Just(Harm::Delete),
        (0_u64..100).prop_map(Harm::Truncate),
        (0_u64..=100).prop_map(Harm::Overwrite),
    ];
    prop::collection::vec(prop::option::weighted(0.4, harm), 90)
}

fn recorders() -> impl Strategy<Value = Vec<Recorder>> {
    prop::collection::vec(
        (1_usize..6).prop_map(|delta_size| Recorder { delta_size, ahead_ms: 0 }),
        1..=3,
    )
}

fn offered(catalog: &Catalog) -> BTreeSet<i64> {
    catalog.ranges().iter().flat_map(|range| range.first.revision..=range.last.revision).collect()
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(53),
        ..ProptestConfig::with_cases(40)
    })]

    #[test]
    fn every_offered_state_restores_and_none_is_withheld(recorders in recorders(), harms in harms()) {
        let hosts = Hosts::new(18, &[2, 7, 13], &recorders);
        let expected = hosts.harm_files(&harms);
        prop_assert!(offered(&hosts.catalog()).is_superset(&expected));
        let checked = hosts.catalog();
        checked.check_all();
        prop_assert_eq!(&offered(&checked), &expected);
        for revision in 1..=19 {
            // Each command starts from the listings alone.
            prop_assert_eq!(hosts.restores(&hosts.catalog(), revision), expected.contains(&revision));
            let nearest = hosts.catalog();
            let nearest = nearest.checked_state_before(BackupId { epoch: 1, revision, at_s: 0 });
            let before = expected.range(..=revision).next_back().copied();
            prop_assert_eq!(nearest.map(|route| route.state.revision), before);
        }
    }

    #[test]
    fn a_refilled_directory_alone_restores_all_that_any_copy_had(recorders in recorders(), harms in harms()) {
        let hosts = Hosts::new(18, &[2, 7, 13], &recorders);
        let expected = hosts.harm_files(&harms);
        // Each host finds its own damage first.
        hosts.stores.iter().for_each(|it| _ = Driver::refill(it, &[], 18).run(1));
        Driver::refill(&hosts.stores[0], &hosts.stores[1..], 18).run(10);
        let alone = Catalog::new(vec![hosts.source(0)]);
        prop_assert_eq!(&offered(&alone), &expected, "no damaged file is listed any more");
        prop_assert!(expected.iter().all(|revision| hosts.restores(&alone, *revision)));
    }

    #[test]
    fn a_wrong_clock_never_selects_a_later_state(
        ahead_ms in prop_oneof![-60_000_i64..60_000, Just(-7_200_000), Just(7_200_000)],
        (wrong, at_ms) in (0_usize..2, written_ms(3)..written_ms(17)),
    ) {
        let mut recorders = [3, 4].map(|delta_size| Recorder { delta_size, ahead_ms: 0 });
        recorders[wrong].ahead_ms = ahead_ms;
        let current = (2..=18).rfind(|revision| written_ms(*revision) <= at_ms).unwrap();
        match Hosts::new(18, &[2], &recorders).catalog().state_at(at_ms) {
            Ok(moment) => prop_assert!((current - 1..=current).contains(&moment.state.revision), "{moment:?}"),
            Err(TimeError::Clocks(readings)) => {
                prop_assert!(ahead_ms.abs() > 2000);
                prop_assert!(readings.iter().any(|it| it.state.revision == current), "{readings:?}");
            }
            Err(other) => prop_assert!(false, "{other}"),
        }
    }
}

#[test]
fn an_unconfirmed_snapshot_never_stands_in_for_a_verified_one_with_its_id() {
    let hosts = Hosts::new(4, &[2], &[Recorder { delta_size: 1, ahead_ms: 0 }; 2]);
    let (mut unconfirmed, mut verified) = (hosts.source(0), hosts.source(1));
    unconfirmed.inventory.backups[0].manifest.as_mut().unwrap().confirmed_by = Some(Vec::new());
    verified.inventory.backups[0].verified = Some(crate::Verified::new(0));
    let catalog = Catalog::new(vec![unconfirmed, verified]);
    let route = catalog.routes()[0];
    assert!(route.is_verified && route.manifest.confirmed(false).is_ok());
}

#[test]
fn a_time_inside_a_gap_is_refused_unless_another_host_has_it() {
    let hosts =
        Hosts::new(18, &[2], &[2, 3].map(|delta_size| Recorder { delta_size, ahead_ms: 0 }));
    let (lost, _) = hosts.source(0).inventory.deltas[2];
    hosts.stores[0].remove_delta(lost).unwrap();
    let at_ms = written_ms(lost.after + 1) + 3000;
    let moment = hosts.catalog().state_at(at_ms).unwrap();
    assert_eq!((moment.state.revision, moment.certainty), (lost.after + 1, Certainty::Exact));
    let alone = Catalog::new(vec![hosts.source(0)]);
    assert!(
        matches!(alone.state_at(at_ms), Err(TimeError::Gap(last)) if last.revision == lost.after)
    );
    assert_eq!(alone.state_at(0), Err(TimeError::TooEarly));
    let last = alone.state_at(written_ms(30)).unwrap();
    assert_eq!((last.state.revision, last.certainty), (18, Certainty::LastRecorded));
}

#[test]
fn a_delta_that_the_keys_of_its_backups_do_not_open_is_damaged() {
    let hosts = Hosts::new(4, &[2], &[Recorder { delta_size: 9, ahead_ms: 0 }]);
    let key = || crate::Keyring::parse(&crate::generate_key().0).unwrap();
    let (own, other) =
        (hosts.stores[0].clone().with_keyring(key()), hosts.stores[0].clone().with_keyring(key()));
    let delta = own.read_delta(own.deltas().unwrap()[0].0).unwrap();
    let file = FileId::Delta(other.write_delta(&delta, 1, "h").unwrap().0);
    assert!(
        ListedLocation::list(own.clone()).unwrap().scrub(file, 0).is_err(),
        "its key may be missing"
    );
    backup(&hosts.disk, &own, &hosts.history, 3);
    assert!(ListedLocation::list(own).unwrap().scrub(file, 0).unwrap().is_some());
}

#[test]
fn a_refill_fetches_nothing_that_retention_would_prune() {
    let hosts = Hosts::new(18, &[2, 7, 13], &[Recorder { delta_size: 1, ahead_ms: 0 }; 2]);
    let mut driver = Driver::refill(&hosts.stores[0], &hosts.stores[1..], 18);
    let mut rules = driver.settings.rules.clone();
    rules.keep =
        spec::Retention { last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0, ..rules.keep };
    let (source, now_s) = (hosts.source(0), 10_000_000);
    let evaluated =
        crate::evaluate(&source.inventory.backups, &source.inventory.deltas, &rules, now_s);
    evaluated.deltas.iter().for_each(|(id, _)| source.store.remove_delta(*id).unwrap());
    source.inventory.backups[1..].iter().for_each(|it| source.store.remove(it.id).unwrap());
    let target = hosts.source(0);
    assert_eq!(target.inventory.deltas[0].0.after, 12, "the earlier ones are pruned");
    assert_eq!(target.lost_since(&source.inventory, std::slice::from_ref(&rules), now_s), None);
    (driver.settings.rules, driver.start_ms) = (rules, now_s * 1000);
    let copies =
        |it: &Arc<Task>| matches!(it.action.kind(), Kind::Backup | Kind::History | Kind::Deltas);
    assert!(!driver.run_until(10, |it| it.pending.iter().any(copies)));
}

#[test]
fn a_backup_without_its_manifest_is_copied_again() {
    let hosts = Hosts::new(18, &[2, 7, 13], &[Recorder { delta_size: 1, ahead_ms: 0 }; 2]);
    let oldest = hosts.source(0).inventory.backups[2].id;
    hosts.harm(&hosts.stores[0].dir().join(format!("{oldest}.json")), Harm::Delete);
    Driver::refill(&hosts.stores[0], &hosts.stores[1..], 18).run(10);
    assert!(hosts.restores(&Catalog::new(vec![hosts.source(0)]), 2));
}
