//! The releases of stock etcd with known faults of data or access. docs/guarantees/etcd-faults.md has
//! the sources. Distributions backport fixes, so a match is never a reason to refuse anything.

use std::{collections::BTreeMap, fmt};

use base::versions::{Release, Version};
use spec::ClusterSpec;

use crate::observation::Observation;

/// The date of the newest release that the table covers.
pub const AS_OF: &str = "December 2026";

#[derive(Debug)]
struct Fault {
    harm: &'static str,
    /// An advisory, or a pull request of etcd.
    source: &'static str,
    /// The oldest minor version that is known to be affected.
    since: u32,
    /// Minor versions in ascending order, each with its first fixed patch release.
    fixed: &'static [(u32, u32)],
}

const INCONSISTENT_AFTER_CRASH: Fault = Fault {
    harm: "a member can become inconsistent after a crash",
    source: "etcd PR 13908",
    since: 5,
    fixed: &[(5, 3)],
};

const ALARM_LIST: Fault = Fault {
    harm: "a member may not start after `alarm list` and a power failure",
    source: "etcd PR 14429",
    since: 5,
    fixed: &[(5, 5)],
};

const FAULTS: &[Fault] = &[
    INCONSISTENT_AFTER_CRASH,
    ALARM_LIST,
    Fault {
        harm: "defragmentation can corrupt the database",
        source: "etcd PR 11613",
        since: 4,
        fixed: &[(4, 4)],
    },
    Fault {
        harm: "an unsaved log position can make the members' data differ",
        source: "etcd PR 11652",
        since: 4,
        fixed: &[(4, 8)],
    },
    Fault {
        harm: "a single-member cluster can lose an acknowledged write",
        source: "etcd PR 14424",
        since: 4,
        fixed: &[(4, 21), (5, 5)],
    },
    Fault {
        harm: "a crash during defragmentation can change a member's revision",
        source: "etcd PR 14733",
        since: 5,
        fixed: &[(5, 6)],
    },
    Fault {
        harm: "a snapshot that arrives during defragmentation can corrupt the database",
        source: "etcd PR 20653",
        since: 4,
        fixed: &[(4, 38), (5, 23), (6, 5)],
    },
    Fault {
        harm: "a received snapshot may not survive a power failure",
        source: "etcd PR 22472",
        since: 5,
        fixed: &[(5, 35), (6, 15), (7, 2)],
    },
    Fault {
        harm: "a member crashes on log entries that remain from etcd 3.5",
        source: "source of etcd 3.7.4",
        since: 7,
        fixed: &[(7, 4)],
    },
    Fault {
        harm: "a lease reveals key names to users without read permission",
        source: "etcd PR 15815",
        since: 4,
        fixed: &[(4, 26), (5, 9)],
    },
    Fault {
        harm: "clients can compact the history and list leases without a login",
        source: "CVE-2026-33413",
        since: 3,
        fixed: &[(4, 42), (5, 28), (6, 9)],
    },
    Fault {
        harm: "a nested transaction evades the user's permissions",
        source: "CVE-2026-33343",
        since: 4,
        fixed: &[(4, 42), (5, 28), (6, 9)],
    },
    Fault {
        harm: "a put in a transaction can reveal data that the user may not read",
        source: "etcd PR 21682",
        since: 4,
        fixed: &[(4, 44), (5, 30), (6, 11)],
    },
    Fault {
        harm: "revoked certificates are accepted if --listen-client-http-urls is set",
        source: "GHSA-3wh4-j44w-pg92",
        since: 5,
        fixed: &[(5, 32), (6, 13)],
    },
    Fault {
        harm: "a user who may read one key can watch all keys after it",
        source: "CVE-2026-73499",
        since: 3,
        fixed: &[(5, 33), (6, 14), (7, 1)],
    },
    Fault {
        harm: "a crash after defragmentation can bring back the old database",
        source: "source of etcd 3.7.5",
        since: 5,
        fixed: &[(5, 37), (6, 18), (7, 5)],
    },
    Fault {
        harm: "an empty range_end selects keys that the user may not access",
        source: "source of etcd 3.7.5",
        since: 5,
        fixed: &[(5, 37), (6, 18), (7, 5)],
    },
    Fault {
        harm: "after an alarm, logged requests skip the permission checks",
        source: "source of etcd 3.5.36",
        since: 5,
        fixed: &[(5, 36)],
    },
    Fault {
        harm: "a read can be stale after the process has paused",
        source: "etcd PR 21421",
        since: 4,
        fixed: &[(4, 42), (5, 28), (6, 9)],
    },
    Fault {
        harm: "a transaction can be written in part",
        source: "etcd PR 18799",
        since: 5,
        fixed: &[(5, 17)],
    },
];

impl Fault {
    /// The first fixed release after `version`, if that is affected.
    fn fix_for(&self, version: Version) -> Option<Version> {
        let mut fixes =
            self.fixed.iter().map(|&(minor, patch)| Version { release: Release::v3(minor), patch });
        let fix = fixes.find(|it| it.release >= version.release)?;
        (version.release >= Release::v3(self.since) && version < fix).then_some(fix)
    }

    fn affects(&self, version: &str) -> bool {
        Version::parse(version).and_then(|it| self.fix_for(it)).is_some()
    }
}

/// A fault of one version.
#[derive(Debug)]
pub struct KnownFault {
    fault: &'static Fault,
    fixed_in: Version,
}

impl fmt::Display for KnownFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}; fixed in {})", self.fault.harm, self.fault.source, self.fixed_in)
    }
}

pub fn of(version: Version) -> impl Iterator<Item = KnownFault> {
    FAULTS
        .iter()
        .filter_map(move |it| Some(KnownFault { fault: it, fixed_in: it.fix_for(version)? }))
}

/// The first release from `version` on that has no known fault.
#[must_use]
pub fn first_sound(version: Version) -> Version {
    of(version).map(|it| it.fixed_in).max().map_or(version, first_sound)
}

/// Whether `status` warns about the version. A wider rule would change the result of `--check`.
#[must_use]
pub fn is_unsound(version: &str) -> bool {
    INCONSISTENT_AFTER_CRASH.affects(version)
}

#[must_use]
pub fn can_list_alarms(version: &str) -> bool {
    !ALARM_LIST.affects(version)
}

/// The lines of a plan about stock versions that the spec names, and that a node does not run yet.
#[must_use]
pub fn plan_notes(spec: &ClusterSpec, observation: &Observation) -> String {
    let mut nodes: BTreeMap<Version, Vec<&str>> = BTreeMap::new();
    for node in spec.nodes.iter().filter(|it| it.binary != spec::Binary::InTree) {
        if let Some(observed) = observation.node(&node.name)
            && let Some(program) = observed.next_program().filter(|it| !it.is_ours)
            && observed.version() != Some(program.version)
            && of(program.version).next().is_some()
        {
            nodes.entry(program.version).or_default().push(&node.name);
        }
    }
    let mut text = String::new();
    for (version, nodes) in nodes {
        text += &format!(
            "note: etcd {version} ({}) has known faults, unless its distributor has fixed them. Prefer {} or later:\n",
            nodes.join(", "),
            first_sound(version)
        );
        text.extend(of(version).map(|fault| format!("  - {fault}\n")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fixture::PlanFixture, observation::Fact};

    #[test]
    fn the_advised_release_has_no_known_fault() {
        for (version, advised) in
            [("3.4.23", "3.5.37"), ("3.6.4", "3.6.18"), ("3.6.18", "3.6.18"), ("3.8.0", "3.8.0")]
        {
            assert_eq!(first_sound(Version::parse(version).unwrap()).to_string(), advised);
        }
        assert_eq!(["3.4.2", "3.5.2", "3.5.3"].map(is_unsound), [false, true, false]);
    }

    #[test]
    fn a_plan_names_the_faults_of_its_target() {
        let notes = |target: &str| {
            let mut fixture = PlanFixture::healthy(1);
            fixture.spec.nodes[0].binary = spec::Binary::Path("/opt/etcd".into());
            fixture.observed_mut("n1").program = Fact::Known(target.to_owned());
            plan_notes(&fixture.spec, &fixture.observation)
        };
        assert!(notes("3.7.3").contains("fixed in 3.7.4"));
        assert_eq!(notes("3.7.5"), "");
    }

    #[test]
    fn the_manual_has_the_same_table() {
        let page = std::fs::read_to_string("../../../docs/guarantees/etcd-faults.md").unwrap();
        assert!(page.contains(AS_OF));
        for Fault { source, since, fixed, .. } in FAULTS {
            let fixed =
                Vec::from_iter(fixed.iter().map(|(minor, patch)| format!("3.{minor}.{patch}")));
            let row = format!("| 3.{since} | {} | {source} |", fixed.join(", "));
            assert!(page.contains(&row), "{row}");
        }
    }
}
