//! Whatever the damage, a report never claims more than is true.

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use wire::mvccpb::KeyValue;

use super::{
    Files,
    pager::PAGE,
    run_with,
    tenants::FORBIDDEN,
    workload::{History, State},
};
use crate::{Access, AfterGap, Damage, DamageKind, Doubt, Report, Uncertainty, Verdict};

const ENTRIES: usize = 300;
const TRIALS: u64 = 40;
const GUESSED_REVISIONS_MAX: u64 = 20;

#[test]
fn a_complete_rescue_is_the_true_state_at_its_revision() {
    check(0..4, plain);
}

#[test]
fn refused_requests_and_an_earlier_restore_mislead_no_rescue() {
    check(0..4, of_tenants);
}

/// In this history, a lease outlasts a refused revocation, and later writes use it.
#[test]
fn a_refused_revocation_costs_no_later_write() {
    assert_eq!(count_verdicts(48..49, 30..31, plain), (1, 0));
}

#[test]
fn soak_a_complete_rescue_is_the_true_state_in_many_histories() {
    check(4..150, plain);
}

#[test]
fn soak_refused_requests_mislead_no_rescue_in_many_histories() {
    check(4..100, of_tenants);
}

/// A history, and the number of entries that are purged from its logs.
fn plain(seed: u64) -> (History, usize) {
    (History::new(seed, ENTRIES), [0, 100, 150, 200][usize::try_from(seed % 4).unwrap()])
}

fn of_tenants(seed: u64) -> (History, usize) {
    match seed % 4 {
        0 => (History::of_tenants(seed, ENTRIES), 0),
        1 => (History::of_tenants(seed, ENTRIES), 150),
        2 => (History::of_tenants(seed, 100).restored(!seed, ENTRIES), 1),
        _ => (History::of_tenants(seed, 100).restored(!seed, ENTRIES), 200),
    }
}

fn check(seeds: std::ops::Range<u64>, make: fn(u64) -> (History, usize)) {
    let (complete, partial) = count_verdicts(seeds, 0..TRIALS, make);
    assert!(complete > partial / 4 && partial > complete / 4, "{complete} and {partial}");
}

/// Fails if a report is wrong. Returns the numbers of complete and of partial results.
fn count_verdicts(
    seeds: std::ops::Range<u64>,
    trials: std::ops::Range<u64>,
    make: fn(u64) -> (History, usize),
) -> (usize, usize) {
    let (mut complete, mut partial, mut faults) = (0, 0, Vec::new());
    for seed in seeds {
        let (history, purged) = make(seed);
        let logs = [0, 1, 2].map(|member| history.log(member, purged));
        for trial in trials.clone() {
            let random = &mut SmallRng::seed_from_u64(seed * TRIALS + trial);
            let count = [1, 1, 1, 2, 3][random.random_range(0..5)];
            let mut steps = Vec::new();
            let damaged = |it: usize| damage(&history.databases[it], &logs[it], random, &mut steps);
            let members: Vec<_> = (0..count).map(damaged).collect();
            let case = format!("seed {seed}, trial {trial}, {steps:?}");
            let after_gap = if random.random() { AfterGap::Merge } else { AfterGap::Ignore };
            let (report, state) =
                run_with(&members, after_gap).unwrap_or_else(|it| panic!("{case}: {it}"));
            complete += usize::from(report.verdict == Verdict::Complete);
            partial += usize::from(report.verdict == Verdict::Partial);
            // Without the log, an old root page that leads to newer keys looks sound.
            let is_short = |it: &Damage| matches!(it.kind, DamageKind::LogShort { .. });
            let may_mix = steps.contains(&"lost writes") && report.damage.iter().any(is_short);
            let found = fault(&history, &report, &state, may_mix);
            faults.extend(found.map(|it| format!("{case}: {it}")));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
    (complete, partial)
}

/// The first false claim of a report. `may_mix` excuses users and leases that are older than the keys.
fn fault(history: &History, report: &Report, state: &State, may_mix: bool) -> Option<&'static str> {
    // Each guessed request can move the revision by one.
    let is_guessed = report.doubtful.iter().any(|it| it.reasons.contains(&Doubt::Inferred));
    let slack = if is_guessed { GUESSED_REVISIONS_MAX } else { 0 };
    let truths = history.states.iter().filter(|it| it.0.abs_diff(report.revision) <= slack);
    let mut truths = truths.map(|it| &it.1);
    if report.verdict != Verdict::Partial {
        let is_true = report.verdict == Verdict::Failed
            || truths.any(|it| it == state || (may_mix && it.keys == state.keys));
        return (!is_true).then_some("a complete state is wrong");
    }
    let listed = |key: &[u8]| report.doubtful.iter().find(|it| it.key == key);
    let firm = || state.keys.values().filter(|it| listed(&it.key).is_none());
    let has = |truth: &State, it: &KeyValue| {
        truth.keys.get(&it.key).is_some_and(|kept| kept.value == it.value)
    };
    // Only a general doubt excuses an unlisted key that was deleted or changed.
    let general = [Uncertainty::OldPages, Uncertainty::Replay, Uncertainty::End];
    let is_current = general.iter().any(|it| report.uncertain.contains(it))
        || truths.any(|truth| firm().all(|it| has(truth, it)));
    let is_written = |it| history.states.iter().any(|truth| has(&truth.1, it));
    let last = history.states[ENTRIES - 1].0;
    let has_true_users = report.access != Access::Intact
        || history
            .states
            .iter()
            .any(|it| it.0 >= report.revision.min(last) && it.1.access == state.access);
    let may_be_refused = |key: &[u8]| {
        report.uncertain.contains(&Uncertainty::Refused)
            || listed(key).is_some_and(|it| it.reasons.contains(&Doubt::Disputed))
    };
    let mut forbidden = state.keys.values().filter(|it| it.value.starts_with(FORBIDDEN));
    let claims = [
        (is_current, "an unlisted key is outdated"),
        (firm().all(is_written), "an unlisted value was never written"),
        (has_true_users || may_mix, "intact users are wrong"),
        (forbidden.all(|it| may_be_refused(&it.key)), "a refused write has no warning"),
    ];
    claims.into_iter().find(|it| !it.0).map(|it| it.1)
}

fn damage(
    commits: &[(usize, Vec<u8>)],
    log: &[u8],
    random: &mut SmallRng,
    steps: &mut Vec<&str>,
) -> Files {
    let (mut database, mut log) = (commits[commits.len() - 1].1.clone(), log.to_vec());
    let mut chance = |random: &mut SmallRng, name, denominator| {
        random.random_ratio(1, denominator).then(|| steps.push(name)).is_some()
    };
    if chance(random, "lost writes", 2) {
        // Each block may have stopped at any of the recent commits.
        let (window, rate) =
            (random.random_range(1..10), [1, 3, 10, 30][random.random_range(0..4)]);
        for (number, block) in database.chunks_mut(PAGE).enumerate() {
            let old = &commits[commits.len() - 1 - random.random_range(1..=window)].1;
            if random.random_ratio(1, rate) {
                block.copy_from_slice(old.chunks(PAGE).nth(number).unwrap_or(&[0; PAGE]));
            }
        }
    }
    for (file, zeroed, cut) in
        [(&mut database, "zeroed page", "cut database"), (&mut log, "log hole", "cut log")]
    {
        while chance(random, zeroed, 4) {
            let number = random.random_range(0..file.len() / PAGE);
            file[number * PAGE..][..PAGE].fill(0);
        }
        if chance(random, cut, 6) {
            file.truncate(random.random_range(file.len() * 2 / 3..file.len()));
        }
    }
    if chance(random, "old database", 8) {
        database.clone_from(&commits[random.random_range(1..commits.len())].1);
    } else if chance(random, "no database", 12) {
        database.clear();
    }
    Files { database, log: (!chance(random, "no log", 8)).then_some(log) }
}
