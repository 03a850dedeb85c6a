//! Authorizes calls by the role in the caller's certificate and, for an agent, by its membership of
//! the control group. Nothing is checked in plain text or on the unix socket, whose mode is 0600.
//! `api::policy` assigns an [`Access`] to each call.

use std::sync::Arc;

use control::Contact;
use spec::tls::bare;
use tls::{Certificate, Role, TlsIo};
use tonic::{Code, Status};

use crate::{
    cluster::AgentContext,
    group::{AgentGroup, refusal::GroupRefusal},
};

/// Who may make a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Every role, including an agent outside the group.
    Identification,
    /// Readers, operators, and the members of the group, which forward their calls.
    Reader,
    /// Operators and the members of the group.
    Operator,
    /// Only agents, with one verdict for each [`Membership`], in that order.
    Agents([Verdict; 4]),
}

impl Access {
    const fn role(self) -> Role {
        match self {
            Self::Identification | Self::Reader => Role::Reader,
            Self::Operator => Role::Operator,
            Self::Agents(_) => Role::Agent,
        }
    }

    /// The verdict for a caller with an agent's certificate.
    const fn verdict(self, membership: Membership) -> Verdict {
        match (self, membership) {
            (Self::Agents(verdicts), _) => verdicts[membership as usize],
            (Self::Identification, _) | (_, Membership::Member) => Verdict::Yes,
            _ => Verdict::No,
        }
    }
}

/// The relation of a caller's host to this agent's group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Membership {
    /// This agent is in no group.
    NoGroup,
    /// The host's agent is in the group.
    Member,
    /// The spec has a node on the host, but its agent has not joined yet.
    Awaited,
    /// The host was removed or never joined, or this agent's log is behind.
    Stranger,
}

/// Whether a call is allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Allowed, on behalf of the caller's own host.
    Yes,
    /// Allowed if a known member confirms the caller's membership. This agent's log may be behind.
    IfVouched,
    No,
}

/// The identity in a client's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller {
    name: String,
    role: Option<Role>,
    /// The host name in an agent's certificate.
    host: Option<String>,
}

impl Caller {
    /// Reads the identity from a connection. `None` without TLS.
    pub(crate) fn of(io: &TlsIo) -> Option<Self> {
        if matches!(io, TlsIo::Plain(_)) {
            return None;
        }
        let nobody = || Self { name: "nobody".to_owned(), role: None, host: None };
        let leaf = io.peer_certificates().first().and_then(|der| Certificate::parse(der).ok());
        Some(leaf.map_or_else(nobody, |leaf| Self {
            name: leaf.subject.clone(),
            role: leaf.role(),
            host: leaf.host().map(str::to_owned),
        }))
    }

    /// Checks the caller's role for a call such as `Apply`. Calls between agents are checked
    /// further by [`evaluate`], which needs the request.
    pub(crate) fn may(
        &self,
        call: &str,
        access: Access,
        membership: &dyn Fn(&str) -> Membership,
    ) -> Result<(), Status> {
        let needed = access.role();
        if self.role == Some(Role::Agent) && needed != Role::Agent {
            let host = self.host()?;
            let membership = membership(host);
            return match access.verdict(membership) {
                Verdict::Yes => Ok(()),
                Verdict::IfVouched | Verdict::No => Err(refusal(host, call, membership)),
            };
        }
        if self.role.is_some_and(|role| role >= needed) {
            return Ok(());
        }
        let arguments =
            if needed == Role::Agent { "HOST".to_owned() } else { format!("NAME --for {needed}") };
        let call = call.to_lowercase();
        let role = self.role.map_or_else(|| "no role".to_owned(), |role| format!("role {role}"));
        Err(Status::permission_denied(format!(
            "the certificate of {} has {role}, but the call `{call}` requires role {needed}. The \
             holder of the CA can create such a certificate with `etcd-manager pki issue {arguments}`",
            self.name
        )))
    }

    /// The subject of the caller's certificate.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Whether the caller has at least the operator role.
    pub(crate) fn may_change_things(&self) -> bool {
        self.role.is_some_and(|role| role >= Role::Operator)
    }

    /// The host of a caller that is an agent.
    ///
    /// # Errors
    /// `PermissionDenied` if the certificate names no host.
    pub(crate) fn host(&self) -> Result<&str, Status> {
        let host = self.host.as_deref().filter(|_| self.role == Some(Role::Agent));
        let none = || format!("the certificate of {} does not name a host", self.name);
        host.ok_or_else(|| Status::permission_denied(none()))
    }

    /// The caller of a request. `None` without TLS.
    pub(crate) fn of_request<T>(request: &tonic::Request<T>) -> Option<Self> {
        request.extensions().get::<Option<Self>>().cloned().flatten()
    }

    #[cfg(test)]
    pub(crate) fn agent_of(host: &str) -> Self {
        let name = format!("CN={host}");
        Self { name, role: Some(Role::Agent), host: Some(host.to_owned()) }
    }
}

/// Looks up a host's [`Membership`].
pub(crate) type MembershipOf = Arc<dyn Fn(&str) -> Membership + Send + Sync>;

/// A host's membership according to the entries that this agent has applied.
pub(crate) fn membership(cluster: &AgentContext, group: &AgentGroup, host: &str) -> Membership {
    if cluster.control.membership().is_none() {
        return Membership::NoGroup;
    }
    let members = members(cluster, group);
    if members.iter().any(|contact| bare(&contact.host) == host) {
        return Membership::Member;
    }
    let spec = cluster.spec().ok().flatten();
    let is_named = spec.is_some_and(|spec| spec.nodes.iter().any(|node| bare(&node.host) == host));
    if is_named { Membership::Awaited } else { Membership::Stranger }
}

/// The members of the group according to the control log. Voters that have not registered there yet
/// come from the record with which this agent joined.
pub(crate) fn members(cluster: &AgentContext, group: &AgentGroup) -> Vec<Contact> {
    let state = cluster.control.state();
    let recorded = &state.group;
    let mut members = crate::group::contacts(&state);
    let is_open = |contact: &Contact| {
        (recorded.voters.is_empty() || recorded.voters.contains(&contact.member))
            && !recorded.agents.contains_key(&contact.member)
    };
    members.extend(group.first_contacts().into_iter().filter(is_open));
    group.readdressing.redirect(&state, members)
}

/// Authorizes a call from another agent. `member` is the control member ID that it claims, if any.
///
/// # Errors
/// `PermissionDenied`, with the reason.
pub(crate) async fn evaluate(
    cluster: &AgentContext,
    group: &AgentGroup,
    caller: Option<&Caller>,
    call: &str,
    access: Access,
    member: Option<u64>,
) -> Result<(), Status> {
    let Some(caller) = caller else { return Ok(()) };
    let host = caller.host()?;
    // A joining agent replays earlier memberships, which may lack the leader that must send it the rest of the log.
    let is_caller =
        |it: &Contact| bare(&it.host) == host && member.is_none_or(|id| id == it.member);
    if group.admitting_members().iter().any(is_caller) {
        return Ok(());
    }
    let membership = membership(cluster, group, host);
    match access.verdict(membership) {
        Verdict::Yes => {}
        Verdict::IfVouched if group.is_vouched(cluster, host, member).await => return Ok(()),
        Verdict::IfVouched | Verdict::No => return Err(refusal(host, call, membership)),
    }
    let Some(member) = member else { return Ok(()) };
    match members(cluster, group).iter().find(|contact| contact.member == member) {
        Some(known) if bare(&known.host) == host => Ok(()),
        Some(known) => Err(Status::permission_denied(format!(
            "agent {member:x} belongs to {}, but the caller's certificate is for {host}",
            known.host
        ))),
        // The host's agent may have lost its state and rejoined with a new ID.
        None if group.is_vouched(cluster, host, Some(member)).await => Ok(()),
        None => Err(GroupRefusal::NotAMember.status(Code::PermissionDenied, |phrase| {
            format!("agent {member:x} of {host} {phrase}")
        })),
    }
}

/// The status for a refused call from an agent.
fn refusal(host: &str, call: &str, membership: Membership) -> Status {
    let call = call.to_lowercase();
    match membership {
        Membership::NoGroup => GroupRefusal::NoGroup
            .status(Code::PermissionDenied, |phrase| format!("{call} request refused: {phrase}")),
        Membership::Member => Status::permission_denied(format!(
            "{call} request refused: not allowed with an agent certificate"
        )),
        Membership::Awaited | Membership::Stranger => {
            GroupRefusal::NotAMember.status(Code::PermissionDenied, |phrase| {
                format!(
                    "{call} request refused: the agent of {host} {phrase}; it was removed or has \
                     not joined yet"
                )
            })
        }
    }
}

/// Checks that the caller's own host is among the hosts that its request names.
///
/// # Errors
/// `PermissionDenied` otherwise.
pub(crate) fn speaks_for_itself<'a>(
    caller: Option<&Caller>,
    mut named: impl Iterator<Item = &'a str>,
) -> Result<(), Status> {
    let Some(caller) = caller else { return Ok(()) };
    let host = caller.host()?;
    if named.any(|named| bare(named) == host) {
        return Ok(());
    }
    Err(Status::permission_denied(format!(
        "request refused: it comes from {host}, but lists only other hosts"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_role_includes_the_lower_roles() {
        for (access, needed) in [
            (Access::Identification, Role::Reader),
            (Access::Reader, Role::Reader),
            (Access::Operator, Role::Operator),
            (Access::Agents([Verdict::Yes; 4]), Role::Agent),
        ] {
            for role in [Role::Reader, Role::Operator, Role::Agent] {
                let host = (role == Role::Agent).then(|| "h1".to_owned());
                let caller = Caller { name: "ann".to_owned(), role: Some(role), host };
                let may = caller.may("Call", access, &|_| Membership::Member).is_ok();
                assert_eq!(may, role >= needed, "{role} {access:?}");
            }
            let nobody = Caller { name: "CN=x".to_owned(), role: None, host: None };
            assert!(nobody.may("Call", access, &|_| Membership::Member).is_err(), "{access:?}");
        }
    }

    #[test]
    fn a_refusal_names_the_caller_and_the_call() {
        let reader = Caller { name: "CN=bob".to_owned(), role: Some(Role::Reader), host: None };
        let refused = reader.may("Apply", Access::Operator, &|_| Membership::Member).unwrap_err();
        let text = refused.message();
        assert!(
            text.contains("CN=bob has role reader, but the call `apply` requires role operator"),
            "{text}"
        );
    }

    #[test]
    fn an_agent_that_is_not_in_the_group_is_no_operator() {
        let agent = Caller::agent_of("10.0.0.1");
        for access in [Access::Reader, Access::Operator] {
            assert!(agent.may("Call", access, &|_| Membership::Member).is_ok(), "it forwards");
            let refused = agent.may("Call", access, &|_| Membership::Stranger).unwrap_err();
            assert_eq!(GroupRefusal::of(&refused), Some(GroupRefusal::NotAMember), "{refused}");
        }
        let nameless = Caller { host: None, ..agent };
        assert!(nameless.may("Status", Access::Reader, &|_| Membership::Member).is_err());
        assert!(nameless.host().is_err());
    }

    #[test]
    fn every_access_has_its_answer_for_every_membership() {
        use Verdict::{IfVouched, No, Yes};
        let memberships =
            [Membership::NoGroup, Membership::Member, Membership::Awaited, Membership::Stranger];
        for (access, row) in [
            (Access::Agents([No, Yes, IfVouched, No]), [No, Yes, IfVouched, No]),
            (Access::Identification, [Yes, Yes, Yes, Yes]),
            (Access::Reader, [No, Yes, No, No]),
            (Access::Operator, [No, Yes, No, No]),
        ] {
            assert_eq!(memberships.map(|it| access.verdict(it)), row, "{access:?}");
        }
    }

    #[test]
    fn a_request_must_name_the_callers_own_host() {
        let caller = Caller::agent_of("h1");
        assert!(speaks_for_itself(Some(&caller), ["h1", "h2"].into_iter()).is_ok());
        assert!(speaks_for_itself(Some(&caller), ["h2", "h3"].into_iter()).is_err());
        assert!(speaks_for_itself(None, ["h2"].into_iter()).is_ok(), "plain text");
    }
}
