//! Whatever the damage, a report never claims more than is true.

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    Files,
    pager::PAGE,
    run,
    workload::{History, State},
};
use crate::{Access, Uncertainty, Verdict};

const ENTRIES: usize = 300;
const TRIALS: u64 = 40;

#[test]
fn a_complete_rescue_is_the_true_state_at_its_revision() {
    check(0..4);
}

#[test]
fn soak_a_complete_rescue_is_the_true_state_in_many_histories() {
    check(4..150);
}

fn check(seeds: std::ops::Range<u64>) {
    let (mut complete, mut partial, mut faults) = (0, 0, Vec::new());
    for seed in seeds {
        let history = History::new(seed, ENTRIES);
        let purged = [0, 100, 150, 200][usize::try_from(seed % 4).unwrap()];
        let logs = [0, 1, 2].map(|member| history.log(member, purged));
        for trial in 0..TRIALS {
            let random = &mut SmallRng::seed_from_u64(seed * TRIALS + trial);
            let count = [1, 1, 1, 2, 3][random.random_range(0..5)];
            let mut steps = Vec::new();
            let damaged = |it: usize| damage(&history.databases[it], &logs[it], random, &mut steps);
            let members: Vec<_> = (0..count).map(damaged).collect();
            let case = format!("seed {seed}, trial {trial}, {steps:?}");
            let (report, state) = run(&members).unwrap_or_else(|it| panic!("{case}: {it}"));
            let mut truths =
                history.states.iter().filter(|it| it.0 == report.revision).map(|it| &it.1);
            let is_listed = |key: &[u8]| report.doubtful.iter().any(|it| it.1 == key);
            let is_true = match report.verdict {
                Verdict::Complete => {
                    complete += 1;
                    truths.any(|it| *it == state)
                }
                Verdict::Partial => {
                    partial += 1;
                    let is_written = |key, value| {
                        history
                            .states
                            .iter()
                            .any(|it| it.1.keys.get(key).is_some_and(|it| it.value == value))
                    };
                    let mut firm = state.keys.values().filter(|it| !is_listed(&it.key));
                    // Only a general doubt excuses an unlisted key that was deleted or changed.
                    let is_current = |truth: &State| {
                        firm.clone().all(|it| {
                            truth.keys.get(&it.key).is_some_and(|kept| kept.value == it.value)
                        })
                    };
                    let is_general = [Uncertainty::OldPages, Uncertainty::Replay, Uncertainty::End]
                        .iter()
                        .any(|it| report.uncertain.contains(it));
                    (is_general || truths.any(is_current))
                        && firm.all(|it| is_written(&it.key, &it.value))
                        && (report.access != Access::Intact
                            || history.states.iter().any(|it| {
                                it.0 >= report.revision.min(history.states[ENTRIES - 1].0)
                                    && it.1.access == state.access
                            }))
                }
                Verdict::Failed => true,
            };
            faults.extend((!is_true).then_some(case));
        }
    }
    println!("{complete} complete, {partial} partial");
    assert!(faults.is_empty(), "{faults:?}");
    assert!(complete > partial / 4 && partial > complete / 4);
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
    Files { database, log: (!chance(random, "no log", 8)).then_some(log) }
}
