//! The scenarios of the model. Each allows a limited number of a few kinds of fault; together they
//! cover the faults that a recovery must survive.

use lineage::RecordTrust;

use crate::{
    evidence::{Broken, Setting},
    explorer::{ADOPTED, ANY, Action, BOUND, Bounds, DISCARDED, Explorer, NO_LOSS, RESUMED},
    world::{Budget, Hosts},
};

/// A bounded model, and the properties that must be reachable in it.
#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) explorer: Explorer,
    pub(crate) reached: &'static [&'static str],
}

/// No faults.
pub(crate) const CALM: Budget = Budget {
    changes: 0,
    lost_disks: 0,
    restored_disks: 0,
    lost_agents: 0,
    restored_agents: 0,
    confirmed_off: 0,
    aborts: 0,
    reboots: 0,
};

pub(crate) const TWO: Hosts = 0b11;
pub(crate) const THREE: Hosts = 0b111;
pub(crate) const FOUR: Hosts = 0b1111;
pub(crate) const FIVE: Hosts = 0b1_1111;

/// A model with the voters `first` and `spare` further hosts, one coordinator, two entries and two
/// terms.
pub(crate) fn voters(first: Hosts, spare: usize, budget: Budget) -> Explorer {
    let count = usize::try_from(first.count_ones()).expect("a few hosts");
    Explorer {
        bounds: Bounds {
            hosts: count + spare,
            entries_max: 2,
            terms_max: 2,
            coordinators: 1,
            epoch_max: 2,
            budget,
        },
        setting: Setting {
            broken: Broken::Nothing,
            first,
            marks: true,
            leader: 0,
            impatient: false,
            stock: false,
            moved: false,
            trust: RecordTrust::Strict,
            checks_progress: false,
        },
        prelude: Vec::new(),
    }
}

impl Explorer {
    /// Two control groups, three epochs.
    pub(crate) fn rivals(mut self) -> Self {
        self.bounds.coordinators = 2;
        self.bounds.epoch_max = 3;
        self
    }

    pub(crate) fn entries(mut self, entries_max: u8, terms_max: u8) -> Self {
        self.bounds.entries_max = entries_max;
        self.bounds.terms_max = terms_max;
        self
    }

    pub(crate) fn epochs(mut self, epoch_max: u64) -> Self {
        self.bounds.epoch_max = epoch_max;
        self
    }

    pub(crate) fn led_by(mut self, leader: usize) -> Self {
        self.setting.leader = leader;
        self
    }

    pub(crate) fn without_marks(mut self) -> Self {
        self.setting.marks = false;
        self
    }

    pub(crate) fn impatient(mut self) -> Self {
        self.setting.impatient = true;
        self
    }

    pub(crate) fn stock(mut self) -> Self {
        self.setting.stock = true;
        self
    }

    pub(crate) fn moved(mut self) -> Self {
        self.setting.moved = true;
        self
    }

    pub(crate) fn trusting(mut self, trust: RecordTrust) -> Self {
        self.setting.trust = trust;
        self
    }

    pub(crate) fn with_progress(mut self) -> Self {
        self.setting.checks_progress = true;
        self
    }

    pub(crate) fn after(mut self, prelude: Vec<Action>) -> Self {
        self.prelude = prelude;
        self
    }

    pub(crate) fn breaking(mut self, broken: Broken) -> Self {
        self.setting.broken = broken;
        self
    }
}

/// The scenarios that are small enough for the test suite.
pub(crate) fn small() -> Vec<Scenario> {
    [with_strict_records(), with_trusted_records(), with_new_addresses()].concat()
}

fn with_new_addresses() -> Vec<Scenario> {
    let scenario = |name, reached, explorer: Explorer| Scenario {
        name,
        explorer: explorer.moved().trusting(RecordTrust::AllVoters),
        reached,
    };
    let three = |budget| voters(THREE, 0, Budget { aborts: 1, ..budget }).entries(1, 1);
    vec![
        scenario(
            "moved",
            &[NO_LOSS],
            three(Budget { reboots: 1, lost_disks: 1, ..CALM }).entries(1, 2),
        ),
        scenario("moved-rivals", &[ADOPTED], three(CALM).rivals()),
        scenario("moved-stock", &[ANY], three(CALM).entries(2, 2).stock()),
    ]
}

fn with_trusted_records() -> Vec<Scenario> {
    let scenario = |name, reached, trust, explorer: Explorer| Scenario {
        name,
        explorer: explorer.trusting(trust),
        reached,
    };
    let three = |budget| voters(THREE, 0, budget).entries(1, 1);
    let rebooted = |reboots, lost_disks| Budget { reboots, lost_disks, ..CALM };
    let (all, confirmed) = (RecordTrust::AllVoters, RecordTrust::Confirmed);
    vec![
        scenario("power-failure", &[BOUND], all, three(rebooted(3, 3)).with_progress()),
        scenario(
            "power-failure-agent-restored",
            &[BOUND],
            all,
            three(Budget { restored_agents: 1, ..rebooted(1, 2) }).with_progress(),
        ),
        scenario(
            "rivals-rebooted",
            &[ADOPTED],
            all,
            three(Budget { restored_agents: 1, ..rebooted(1, 2) })
                .entries(0, 1)
                .rivals()
                .after(vec![Action::LoseDisk { host: 1 }, Action::LoseDisk { host: 2 }]),
        ),
        scenario(
            "rivals-seed-lost",
            &[ADOPTED],
            all,
            three(rebooted(0, 3))
                .entries(0, 1)
                .rivals()
                .after(vec![Action::LoseDisk { host: 1 }, Action::LoseDisk { host: 2 }])
                .with_progress(),
        ),
        scenario(
            "records-confirmed",
            &[ANY],
            confirmed,
            three(Budget { confirmed_off: 1, lost_agents: 1, ..rebooted(1, 1) }).with_progress(),
        ),
    ]
}

fn with_strict_records() -> Vec<Scenario> {
    let scenario = |name, reached, explorer| Scenario { name, explorer, reached };
    let lost = |lost_disks| Budget { lost_disks, ..CALM };
    vec![
        scenario(
            "disks-lost",
            &[ANY, BOUND, RESUMED, DISCARDED],
            voters(THREE, 0, Budget { aborts: 1, ..lost(2) }),
        ),
        scenario("half-of-two", &[NO_LOSS], voters(TWO, 0, lost(1)).entries(3, 3)),
        scenario(
            "disk-restored",
            &[ANY],
            voters(TWO, 0, Budget { restored_disks: 1, ..lost(1) }).entries(3, 2),
        ),
        scenario(
            "disk-restored-unmarked",
            &[BOUND],
            voters(TWO, 0, Budget { restored_disks: 1, ..lost(1) }).entries(3, 2).without_marks(),
        ),
        scenario(
            "rivals",
            &[ANY, ADOPTED],
            voters(THREE, 0, Budget { aborts: 1, ..lost(1) }).entries(1, 1).rivals(),
        ),
        scenario(
            "rivals-agent-lost",
            &[ANY, ADOPTED],
            voters(THREE, 0, Budget { lost_agents: 1, ..lost(1) }).entries(1, 1).rivals(),
        ),
        scenario(
            "rivals-agent-restored",
            &[ANY, ADOPTED],
            voters(THREE, 0, Budget { restored_agents: 1, ..lost(1) }).entries(1, 1).rivals(),
        ),
        scenario(
            "member-added-or-removed",
            &[ANY],
            voters(TWO, 1, Budget { changes: 2, ..lost(1) }).entries(3, 1),
        ),
        scenario(
            "confirmed-off",
            &[ANY],
            voters(THREE, 0, Budget { confirmed_off: 2, aborts: 1, ..lost(1) })
                .entries(1, 1)
                .epochs(3),
        ),
        scenario("impatient-agents", &[ANY], voters(THREE, 0, lost(1)).entries(2, 1).impatient()),
        scenario(
            "stock-disks-lost",
            &[ANY, RESUMED],
            voters(THREE, 0, Budget { aborts: 1, ..lost(2) }).entries(1, 2).stock(),
        ),
        scenario(
            "stock-member-added",
            &[ANY],
            voters(TWO, 1, Budget { changes: 1, ..lost(1) }).entries(2, 1).stock(),
        ),
    ]
}
