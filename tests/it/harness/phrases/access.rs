//! Messages about certificates, roles and etcd users.

use std::fmt::Display;

pub(crate) const PASSWORD_REUSED: &str = "no new one was generated";
pub(crate) const NOT_IN_GROUP: &str = "is not in this group of agents";
pub(crate) const NOT_YET_VALID: &str = "is not valid before";
pub(crate) const CERTIFICATE_REJECTED: &str = "rejected your certificate";
pub(crate) const UNREACHABLE_BY_AGENTS: &str = "other agents cannot reach this one";
pub(crate) const NO_LONGER_TRUSTED: &str = "is no longer trusted";
pub(crate) const PLAIN_TEXT_SERVER: &str = "the server uses plain text";
pub(crate) const TLS_TRANSITION: &str = "TLS transition";
pub(crate) const NEEDS_TRANSITION: &str = "TLS in one step";
pub(crate) const PEER_CONNECTION_FAILED: &str = "with its peer certificate failed";
pub(crate) const LOSES_USER: &str = "would no longer name its etcd user";
pub(crate) const RENEWED: &str = "renewed";
pub(crate) const UNUSABLE: &str = "unusable";
pub(crate) const NEEDS_APPLY_PERMISSION: &str = "one who may apply the spec";
pub(crate) const NO_USER: &str = "the manager has no user";
pub(crate) const LEADER_UNKNOWN: &str = "while the leader is unknown";

pub(crate) fn requires_role(role: impl Display) -> String {
    format!("requires role {role}")
}

pub(crate) fn copy_to(directory: impl Display, host: impl Display) -> String {
    format!("{directory}/ to {host}")
}

pub(crate) fn has_role(role: impl Display) -> String {
    format!("role {role}")
}

pub(crate) fn sudo_user(user: impl Display, caller: impl Display) -> String {
    format!("user {user} (claimed: sudo by {caller})")
}

pub(crate) fn wrong_agent_certificate(host: impl Display) -> String {
    format!("not of the agent on {host}")
}

pub(crate) fn not_issued_for(role: impl Display, host: impl Display) -> String {
    format!("not issued for the {role} on {host}")
}

pub(crate) fn new_certificates_unusable(host: impl Display) -> String {
    format!("agent on {host}: cannot use the new certificates")
}

pub(crate) fn certificate_mismatch(owner: impl Display, caller: impl Display) -> String {
    format!("belongs to {owner}, but the caller's certificate is for {caller}")
}

pub(crate) fn lists_other_hosts(caller: impl Display) -> String {
    format!("from {caller}, but lists only other hosts")
}

pub(crate) fn agent_not_in_group(host: impl Display) -> String {
    format!("the agent of {host} is not in this group of agents")
}

pub(crate) fn expired(file: impl Display) -> String {
    format!("{file} expired")
}

pub(crate) fn lacks_root(user: impl Display) -> String {
    format!("\"{user}\" lacks the role `root`")
}

pub(crate) fn user_rejected(user: impl Display) -> String {
    format!("rejected user \"{user}\"")
}

pub(crate) fn password_unreadable(
    host: impl Display,
    user: impl Display,
    cause: impl Display,
) -> String {
    format!(
        "cannot create the member on {host}: cannot read the password of the manager's user \"{user}\": {cause}"
    )
}

pub(crate) const USER_RETURNED: &str = "is back after a restore";
pub(crate) const LOGINS_END: &str = "must log in again";
pub(crate) const WOULD_LOCK_OUT: &str = "no user with the role `root`";
pub(crate) const RESERVED_HOST: &str = "is reserved for cluster";
pub(crate) const CAUSE_HIDDEN: &str = "an operator's plan";
pub(crate) const USES_ISSUER: &str = "uses the issuer";
