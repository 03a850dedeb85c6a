//! Checks that the safety properties hold in every state of the small scenarios, and that breaking
//! any one rule violates them.

use lineage::RecordTrust;
use stateright::{Checker, HasDiscoveries, Model};

use crate::{
    evidence::Broken,
    explorer::{
        Action::{
            self, Abort, Accept, Begin, Change, Choose, Elect, Fence, LearnAbort, LoseDisk,
            Replicate, Write,
        },
        DECLARED, EPOCHS, Explorer, ONE_LINEAGE, PROGRESS, RAFT, SALVAGED,
    },
    scenario::{CALM, FIVE, FOUR, Scenario, THREE, small, voters},
    symmetry::representative,
    world::{Budget, each},
};

const ALWAYS: [&str; 6] = [ONE_LINEAGE, DECLARED, EPOCHS, RAFT, SALVAGED, PROGRESS];

/// Explores every state of the scenario, on one thread because other tests run concurrently.
fn explore(scenario: &Scenario) {
    let checker = scenario.explorer.clone().checker().threads(1);
    let checker = checker.symmetry_fn(representative).spawn_dfs().join();
    for property in ALWAYS {
        if let Some(path) = checker.discovery(property) {
            panic!("{}: not so: {property}\n{:#?}", scenario.name, path.into_actions());
        }
    }
    for goal in scenario.reached {
        assert!(checker.discovery(goal).is_some(), "{}: never {goal}", scenario.name);
    }
    println!("{}: {} states", scenario.name, checker.unique_state_count());
}

fn named(name: &str) -> Scenario {
    let scenario =
        small().into_iter().chain(crate::wide::wide()).find(|scenario| scenario.name == name);
    scenario.unwrap_or_else(|| panic!("there is no scenario {name}"))
}

/// Asserts that breaking the rule violates `property`. The scenario's own test shows that the
/// property holds with the rule intact.
fn breaks_in(name: &str, broken: Broken, property: &'static str) {
    breaks(named(name).explorer, broken, property);
}

/// Like [`breaks_in`] for an unnamed scenario, which is first explored with the rule intact.
fn breaks_on(explorer: Explorer, broken: Broken, property: &'static str) {
    explore(&Scenario { name: "the rule kept", explorer: explorer.clone(), reached: &[] });
    breaks(explorer, broken, property);
}

fn breaks(explorer: Explorer, broken: Broken, property: &'static str) {
    let checker = explorer.breaking(broken).checker().threads(1);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).symmetry_fn(representative);
    let checker = checker.spawn_dfs().join();
    let path = checker.discovery(property);
    let path = path.unwrap_or_else(|| panic!("{broken:?} broken, but no violation of: {property}"));
    println!("{broken:?}: {} steps to: not {property}", path.into_actions().len());
}

macro_rules! scenarios {
    ($($test:ident: $name:literal;)*) => {
        $(#[test]
        fn $test() {
            explore(&named($name));
        })*

        #[test]
        fn every_scenario_has_a_test() {
            let named = [$($name),*];
            for scenario in small().into_iter().chain(crate::wide::wide()) {
                assert!(named.contains(&scenario.name), "{} is not tested", scenario.name);
            }
        }
    };
}

scenarios! {
    three_hosts_that_lose_disks_never_split: "disks-lost";
    one_of_two_with_its_log_loses_nothing: "half-of-two";
    a_restored_disk_is_detected_by_its_marks: "disk-restored";
    a_restored_disk_without_marks_does_not_count_as_complete: "disk-restored-unmarked";
    two_control_groups_open_one_lineage: "rivals";
    an_agent_that_lost_its_record_counts_nowhere: "rivals-agent-lost";
    an_agent_with_an_old_record_needs_the_others: "rivals-agent-restored";
    a_change_behind_our_back_is_seen: "member-added-or-removed";
    confirmed_hosts_stay_off_in_every_attempt: "confirmed-off";
    impatient_agents_endanger_nothing: "impatient-agents";
    guarded_stock_members_never_split: "stock-disks-lost";
    one_unrecorded_change_of_stock_members_is_harmless: "stock-member-added";
    a_power_failure_always_has_a_way_out_r19: "power-failure";
    the_highest_reservation_covers_a_rolled_back_record: "power-failure-agent-restored";
    all_voters_together_remember_an_accepted_choice: "rivals-rebooted";
    confirmed_records_always_give_a_way_out_r19: "records-confirmed";
    a_rivals_choice_without_its_seed_has_a_way_out_r19: "rivals-seed-lost";
    a_change_of_addresses_declares_any_loss: "moved";
    two_changes_of_addresses_open_one_lineage: "moved-rivals";
    moved_stock_members_never_split: "moved-stock";
    soak_progress_of_five: "progress-of-five";
    soak_progress_of_stock: "progress-of-stock";
    soak_progress_while_members_change: "progress-while-members-change";
    soak_five_voters: "five-voters";
    soak_confirmed_off_while_members_change: "confirmed-off-while-members-change";
    soak_four_voters_rivals: "four-voters-rivals";
    soak_four_voters: "four-voters";
    soak_stock_rivals: "stock-rivals";
    soak_two_and_two_spares: "two-and-two-spares";
    soak_three_and_a_spare: "three-and-a-spare";
    soak_rivals_everything_once: "rivals-everything-once";
    soak_rivals_two_terms: "rivals-two-terms";
}

#[test]
fn less_trust_in_records_leads_to_dead_ends() {
    for (name, trust) in
        [("power-failure", RecordTrust::Strict), ("records-confirmed", RecordTrust::AllVoters)]
    {
        breaks(named(name).explorer.trusting(trust), Broken::Nothing, PROGRESS);
    }
}

#[test]
fn an_adopted_choice_that_needs_its_seed_is_a_dead_end() {
    breaks(named("rivals-seed-lost").explorer, Broken::NeverOpenedEmpty, PROGRESS);
}

#[test]
fn a_majority_of_rolled_back_records_hides_a_loss() {
    let budget = Budget { restored_agents: 2, lost_disks: 2, ..CALM };
    let explorer = voters(THREE, 0, budget).entries(1, 1).trusting(RecordTrust::AllVoters);
    breaks(explorer, Broken::Nothing, DECLARED);
}

#[test]
fn confirming_a_rolled_back_record_splits() {
    let explorer = named("rivals-agent-restored").explorer.trusting(RecordTrust::Confirmed);
    breaks(explorer, Broken::Nothing, ONE_LINEAGE);
}

#[test]
fn stock_etcd_without_a_guard_splits() {
    breaks_in("stock-disks-lost", Broken::NoGuard, ONE_LINEAGE); // R3
}

#[test]
fn the_mark_of_a_stock_etcd_bounds_no_loss() {
    breaks_in("stock-disks-lost", Broken::MarkIsReservation, DECLARED); // R18
}

#[test]
fn treating_unreachable_hosts_as_dead_splits() {
    breaks_in("rivals", Broken::SilenceIsDeath, ONE_LINEAGE); // R1
}

#[test]
fn ignoring_deltas_a_contradiction_or_a_gap_loses_surviving_writes() {
    for broken in [Broken::DeltasIgnored, Broken::TailBeatsDeltas, Broken::GapIgnored] {
        breaks_in("disks-lost", broken, SALVAGED);
    }
}

#[test]
fn deciding_without_a_majority_splits() {
    let ground = voters(FOUR, 0, CALM).entries(0, 1).rivals();
    breaks_on(ground, Broken::BlockingIsEnough, ONE_LINEAGE);
}

#[test]
fn the_longest_log_is_not_the_best() {
    // Host 0 wrote more than it could replicate, and the others elected a new leader.
    let prelude = vec![
        Write { leader: 0 },
        Write { leader: 0 },
        Elect { leader: 1, others: 0b1100 },
        Write { leader: 1 },
        Replicate { leader: 1, follower: 2 },
        Replicate { leader: 1, follower: 3 },
    ];
    let ground = voters(FOUR, 0, Budget { lost_disks: 2, ..CALM }).after(prelude);
    breaks_on(ground, Broken::SeedByLength, DECLARED);
}

#[test]
fn omitting_an_uncommitted_change_hides_voters() {
    breaks_in("member-added-or-removed", Broken::CommittedOnly, DECLARED);
}

#[test]
fn an_unconfirmed_voter_set_may_be_out_of_date() {
    // Host 0 was unreachable while the other members were replaced by host 3.
    let mut prelude = Vec::new();
    for (voters, followers) in
        [(0b1111, 0b0010), (0b1110, 0b1010), (0b1100, 0b1000), (0b1000, 0b1000)]
    {
        prelude.push(Change { leader: 2, voters });
        prelude.extend(each(followers).map(|follower| Replicate { leader: 2, follower }));
    }
    let (coordinator, leader) = (0, 3);
    prelude.extend([
        Elect { leader, others: 0b0100 },
        Write { leader },
        Replicate { leader, follower: 2 },
        Begin { coordinator, epoch: 2 },
        Fence { coordinator, host: 0 },
    ]);
    let budget = Budget { changes: 4, confirmed_off: 2, ..CALM };
    let ground = voters(THREE, 1, budget).entries(6, 2).led_by(2).after(prelude);
    breaks_on(ground, Broken::NoFreshnessProof, ONE_LINEAGE);
}

#[test]
fn a_promise_forgotten_splits() {
    breaks_in("rivals-agent-restored", Broken::ForgottenPromises, ONE_LINEAGE);
}

#[test]
fn counting_an_agent_without_a_record_splits() {
    breaks_in("rivals-agent-lost", Broken::AmnesiacCounts, ONE_LINEAGE);
}

#[test]
fn counting_an_agent_with_an_old_record_splits() {
    breaks_in("rivals-agent-restored", Broken::RestoredAgentCounts, ONE_LINEAGE); // R17
}

#[test]
fn starting_by_an_old_record_splits() {
    breaks_in("rivals-agent-restored", Broken::RestoredAgentStarts, ONE_LINEAGE); // R17
}

#[test]
fn a_stale_log_loses_acknowledged_writes() {
    breaks_in("disk-restored", Broken::StaleLogCounts, DECLARED); // R17
}

#[test]
fn marks_that_lag_prove_nothing() {
    breaks_in("disk-restored-unmarked", Broken::MarksProveWhole, DECLARED); // R18
}

#[test]
fn an_image_that_changed_since_it_was_chosen_loses_more() {
    breaks_in("disk-restored", Broken::ImageUnchecked, DECLARED); // R18
}

#[test]
fn releasing_an_adopted_choice_splits() {
    breaks_in("rivals", Broken::AdoptedIsAborted, ONE_LINEAGE);
}

#[test]
fn an_epoch_without_its_author_splits() {
    breaks_in("rivals", Broken::EpochsWithoutAuthor, ONE_LINEAGE);
}

#[test]
fn adopting_nothing_splits() {
    breaks_in("rivals", Broken::NothingIsAdopted, ONE_LINEAGE);
}

#[test]
fn a_tail_of_an_older_term_is_not_kept_for_sure() {
    breaks_in("disks-lost", Broken::TailIsKept, DECLARED); // R18
}

/// Of five hosts, host 3 leads, hosts 0 to 2 have promised, host 2 has lost its disk, and host 0's
/// log is chosen.
fn a_choice_of_three_among_five() -> Vec<Action> {
    let coordinator = 0;
    vec![
        Begin { coordinator, epoch: 2 },
        LoseDisk { host: 2 },
        Fence { coordinator, host: 0 },
        Fence { coordinator, host: 1 },
        Fence { coordinator, host: 2 },
        Choose { coordinator },
    ]
}

#[test]
fn accepting_an_aborted_attempt_loses_later_writes() {
    let ground = voters(FIVE, 0, Budget { lost_disks: 1, ..CALM }).entries(1, 1).led_by(3);
    let ground = ground.impatient().after(a_choice_of_three_among_five());
    breaks_on(ground, Broken::AbortedIsAccepted, DECLARED);
}

#[test]
fn a_bound_declared_before_an_abort_is_out_of_date() {
    let (coordinator, host) = (0, 1);
    let mut prelude = a_choice_of_three_among_five();
    prelude.extend([
        Accept { coordinator, host: 0 },
        Abort { coordinator },
        LearnAbort { coordinator, host },
        Begin { coordinator: 1, epoch: 3 },
    ]);
    let budget = Budget { lost_disks: 1, aborts: 1, ..CALM };
    let ground = voters(FIVE, 0, budget).entries(1, 1).led_by(3).rivals().after(prelude);
    breaks_on(ground, Broken::AdoptedLossStands, DECLARED);
}
