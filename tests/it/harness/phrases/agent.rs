//! Messages about the agents, their control group and the spec files that they watch.

use std::fmt::Display;

pub(crate) const WAITING_FOR_PREVIOUS: &str = "waiting for the previous agent";
pub(crate) const CANNOT_READ_STATE: &str = "cannot read";
pub(crate) const CANNOT_PARSE_STATE: &str = "cannot parse";
pub(crate) const STATE_INCOMPLETE: &str = "is incomplete";
pub(crate) const HOST_STILL_IN_GROUP: &str = "has not left the control group";
pub(crate) const RENEWAL_STALLED: &str = concat!("have stalled: ", "certificate renewal");
pub(crate) const BLOCKED: &str = "runs but is blocked";
pub(crate) const HOST_LOST: &str = "has lost contact with";
pub(crate) const HOST_BACK: &str = "is in contact with";
pub(crate) const LEADER_ELECTED: &str = "leader agent in term";
pub(crate) const LOG_TOO_NEW: &str = "uses features of a newer etcd-manager";
pub(crate) const UPGRADE_FIRST: &str = "upgrade them first";
pub(crate) const NO_LONGER_LEADER: &str = "no longer the leader";
pub(crate) const CLOCK_OF: &str = "the clock of";
pub(crate) const CHECK_CLOCK: &str = "Check this host's clock";
pub(crate) const MAY_BE_CLONE: &str = "so it may be a clone";
pub(crate) const IS_CLONE: &str = "is a clone";
pub(crate) const STALE_SPEC_FILE: &str = "may undo newer changes";
pub(crate) const EARLIER_REVISION: &str = "undoing changes of the current";
pub(crate) const SPEC_FILE_OPEN: &str = "is open for writing";
pub(crate) const STATE_FROM_OLD_COPY: &str = "restored from an old copy";
pub(crate) const CONNECTION_LOST: &str = "lost the connection to the agent";
pub(crate) const REMOVED_OR_REPLACED: &str = "was removed or replaced";
pub(crate) const NO_CLUSTER_YET: &str = "no cluster yet";
pub(crate) const GROUP_RECOVERED: &str = "the control group is recovered";
pub(crate) const NOTHING_TO_RECOVER: &str = "nothing to recover";
pub(crate) const NEW_GROUP: &str = "new control group";
pub(crate) const STARTING_GROUP: &str = "is starting control group";
pub(crate) const JOINING_NEWER_GROUP: &str = "this agent is joining the newer group";
pub(crate) const RECOVERED_WITHOUT_HOST: &str = "was recovered without this host";
pub(crate) const MAY_HOLD_UNIQUE_CHANGES: &str = "It may hold changes that exist nowhere else";
pub(crate) const BOTH_SIDES_SERVED: &str = "both sides have served clients";
pub(crate) const NO_QUORUM: &str = "no quorum";
pub(crate) const MAJORITY_UNREACHABLE: &str = "cannot reach a majority";
pub(crate) const MAY_STILL_COMMIT: &str = "may still be committed";
pub(crate) const DIFFERS_FROM_APPLIED: &str = "differs from the applied spec";
pub(crate) const LISTENING: &str = "other agents on ";
pub(crate) const ANSWERS: &str = "answers: ";
pub(crate) const APPLY_ON_OPERATOR_MACHINE: &str = "`etcd-manager apply` on the";

pub(crate) fn did_you_mean(key: impl Display) -> String {
    format!("did you mean `{key}`?")
}

pub(crate) fn no_such_interface(address: impl Display) -> String {
    format!("no interface of this host has {address}")
}

pub(crate) fn hosts_unreachable(hosts: impl Display) -> String {
    format!("the agents on {hosts} are unreachable")
}

pub(crate) fn not_allowed(program: impl Display, key: impl Display) -> String {
    format!("{program} is not among the `{key}`")
}

pub(crate) fn of_agents(count: impl Display) -> String {
    format!(" of {count} agents ")
}

pub(crate) fn clock_differs(
    host: impl Display,
    offset: impl Display,
    direction: impl Display,
) -> String {
    format!("the clock of {host} is {offset} {direction} the other hosts")
}

pub(crate) fn clock_of(host: impl Display) -> String {
    format!("the clock of {host}")
}

pub(crate) fn clone_of(host: impl Display) -> String {
    format!("this machine is a clone of {host}")
}

pub(crate) fn spec_differs(host: impl Display) -> String {
    format!("the spec file on {host} differs")
}

pub(crate) fn spec_file_removes(node: impl Display) -> String {
    format!("member {node}, and archives its data")
}

pub(crate) fn spec_file_behind(own: impl Display, applied: impl Display) -> String {
    format!("is at revision {own}, but revision {applied} is applied")
}
