//! Decides whether a control group can still reach quorum and, if it cannot, which agent may start
//! a new group.

use std::collections::BTreeMap;

/// The observed status of one voter of the control group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Voter {
    /// The agent responds.
    Answers {
        /// The term and index of its last log entry.
        last: (u64, u64),
    },
    /// The host's agent lost its records and now has a different member ID.
    Replaced,
    /// The host's agent is in this group under a different member ID, so a quorum must have
    /// admitted it.
    Readmitted,
    /// The host's agent belongs to another group.
    InGroup {
        group: u64,
        /// Whether that host knows a later cluster generation than this one does.
        is_later: bool,
    },
    /// The agent's build does not support control group recovery.
    Outdated { build: String },
    /// The host's agent is unreachable.
    Unreachable {
        /// The error from contacting it.
        reason: String,
    },
    /// The agent is unreachable, and an operator has confirmed that its host is permanently off.
    Lost,
}

/// The action that the group needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupAction {
    /// None: enough voters respond to elect a leader.
    Majority,
    /// The agent with this member ID starts a new group from its log.
    Successor(u64),
    /// A newer group exists, and this agent joins it if an operator confirms. Holds the reason why
    /// confirmation is needed.
    Join(String),
    /// These obstacles must be resolved first.
    Wait(Vec<String>),
}

/// Decides how to recover a group. `voters` maps each member ID to its host and status. `further`
/// lists the agents on the cluster's other hosts, which may have been admitted without this agent's
/// knowledge.
///
/// Every unreachable voter must be confirmed lost (R1). A majority of confirmations is not enough:
/// if one of three hosts is dead and the other two are partitioned, both could count the dead host
/// and start separate groups.
pub fn evaluate(
    voters: &BTreeMap<u64, (String, Voter)>,
    further: &[(String, Voter)],
) -> GroupAction {
    let answering = voters.iter().filter_map(|(member, (_, voter))| match voter {
        // An agent with an empty log cannot continue the group.
        Voter::Answers { last } if last.1 > 0 => Some((*last, *member)),
        _ => None,
    });
    let answering: Vec<_> = answering.collect();
    if answering.len() > voters.len() / 2 {
        return GroupAction::Majority;
    }
    let all = voters.values().chain(further);
    let mut obstacles: Vec<String> =
        all.filter_map(|(host, voter)| obstacle(host, voter)).collect();
    obstacles.sort();
    match answering.into_iter().max() {
        Some((_, member)) if obstacles.is_empty() => return GroupAction::Successor(member),
        Some(_) => {}
        None => {
            obstacles.push(
                "no voting agent with a copy of the control log is reachable. Start at least one \
                 of them"
                    .to_owned(),
            );
        }
    }
    GroupAction::Wait(obstacles)
}

fn obstacle(host: &str, voter: &Voter) -> Option<String> {
    Some(match voter {
        Voter::Answers { .. } | Voter::Replaced | Voter::Lost => return None,
        Voter::Readmitted => format!(
            "the agent on {host} has rejoined this control group under a new ID, so this agent's \
             view of the group is out of date. Run the command on {host}"
        ),
        Voter::InGroup { group, is_later: true } => format!(
            "the agent on {host} belongs to control group {group:x}, which has since recovered \
             the cluster, so this host's state is out of date. Run `etcd-manager status` to see \
             how to join that group"
        ),
        Voter::InGroup { group, is_later: false } => format!(
            "the agent on {host} belongs to control group {group:x}, which may also manage this \
             cluster. Choose one group to keep, then stop the other group's agents and move their \
             state directories aside"
        ),
        Voter::Outdated { build } => {
            format!(
                "the agent on {host} runs build {build}, which does not support control group \
                 recovery. Upgrade it"
            )
        }
        Voter::Unreachable { reason } => format!(
            "the agent on {host} is unreachable ({reason}). Start it. Only if that host is \
             permanently off, add `--lost {host}`"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST: Voter = Voter::Answers { last: (2, 9) };

    fn evaluated(voters: &[Voter]) -> GroupAction {
        let named =
            |(member, voter): (u64, &Voter)| (member, (format!("h{member}"), voter.clone()));
        evaluate(&(1..).zip(voters).map(named).collect(), &[])
    }

    fn unreachable() -> Voter {
        Voter::Unreachable { reason: "refused".to_owned() }
    }

    #[test]
    fn a_responding_majority_needs_no_recovery() {
        assert_eq!(evaluated(&[LAST, LAST, unreachable()]), GroupAction::Majority);
        assert_eq!(evaluated(&[LAST]), GroupAction::Majority);
        let half = evaluated(&[LAST, LAST, unreachable(), unreachable()]);
        assert!(matches!(half, GroupAction::Wait(_)), "half of them is none");
    }

    #[test]
    fn an_unreachable_agent_is_not_assumed_dead() {
        let GroupAction::Wait(missing) = evaluated(&[LAST, Voter::Lost, unreachable()]) else {
            panic!("the third may have done the same");
        };
        assert_eq!(missing.len(), 1);
        assert!(missing[0].contains("--lost h3"), "{missing:?}");
        for gone in [Voter::Lost, Voter::Replaced] {
            assert_eq!(evaluated(&[LAST, Voter::Replaced, gone]), GroupAction::Successor(1));
        }
    }

    #[test]
    fn the_agent_with_the_newest_log_starts_the_new_group() {
        let (older, newer) = (Voter::Answers { last: (2, 90) }, Voter::Answers { last: (3, 9) });
        let voters = [older, newer, Voter::Lost, Voter::Lost, Voter::Replaced];
        assert_eq!(evaluated(&voters), GroupAction::Successor(2));
        let nothing = Voter::Answers { last: (0, 0) };
        let GroupAction::Wait(missing) = evaluated(&[nothing, Voter::Lost, Voter::Lost]) else {
            panic!("it knows nothing");
        };
        assert!(missing[0].contains("no voting agent"), "{missing:?}");
    }

    /// Other agents were admitted while this one was offline, so its view of the group is stale.
    #[test]
    fn a_newer_group_or_an_old_build_blocks_recovery() {
        for (voter, word) in [
            (Voter::InGroup { group: 0xab, is_later: false }, "h2 belongs to control group ab"),
            (Voter::InGroup { group: 0xab, is_later: true }, "has since recovered the cluster"),
            (Voter::Readmitted, "under a new ID"),
            (Voter::Outdated { build: "0.1".to_owned() }, "Upgrade it"),
        ] {
            let GroupAction::Wait(missing) = evaluated(&[LAST, voter.clone(), Voter::Lost]) else {
                panic!("{voter:?}");
            };
            assert!(missing[0].contains(word), "{missing:?}");
            let voters = [(1, ("h1".to_owned(), LAST)), (2, ("h3".to_owned(), Voter::Lost))].into();
            let further = [("h2".to_owned(), voter)];
            assert!(matches!(evaluate(&voters, &further), GroupAction::Wait(_)), "{further:?}");
        }
    }
}
