//! Authorizes calls by the role in the caller's certificate and, for an agent, by its membership of
//! the control group. Nothing is checked in plain text or on the unix socket, whose mode is 0600.

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use control::Contact;
use futures::future::{Either, Ready, ready};
use spec::tls::bare;
use tls::{Certificate, Role, TlsIo};
use tonic::{
    Code, Status,
    body::Body,
    codegen::{
        Service,
        http::{Request, Response},
    },
};

use crate::{
    cluster::AgentContext,
    group::{AgentGroup, refusal::GroupRefusal},
};

/// The calls that a reader may make. All others need the operator role, even `ReadLogs`, because
/// stock etcd logs the names of keys.
const READ_ONLY: [&str; 12] = [
    "Hello",
    "Plan",
    "Spec",
    "Status",
    "Events",
    "History",
    "Clients",
    "Archives",
    "Evidence",
    "Majority",
    "Report",
    "ListBackups",
];
/// The verdict for each call between agents. The columns follow [`Membership`]: no group, member,
/// awaited, stranger.
const AMONG_AGENTS: [(&str, [Verdict; 4]); 13] = {
    use Verdict::{IfVouched, No, Yes};
    [
        // Open to all agents, so that a removed agent can learn of its removal.
        ("Greet", [Yes, Yes, Yes, Yes]),
        ("Prepare", [Yes, Yes, Yes, No]),
        ("Begin", [Yes, Yes, Yes, No]),
        ("Enlist", [Yes, Yes, IfVouched, IfVouched]),
        ("Post", [No, Yes, IfVouched, IfVouched]),
        ("Heartbeats", [No, Yes, IfVouched, IfVouched]),
        ("Look", [Yes, Yes, IfVouched, IfVouched]),
        ("Interrupt", [No, Yes, IfVouched, IfVouched]),
        ("Witness", [No, Yes, IfVouched, IfVouched]),
        ("GiveUp", [No, Yes, IfVouched, IfVouched]),
        ("PrepareData", [No, Yes, No, No]),
        ("Image", [No, Yes, IfVouched, IfVouched]),
        ("Backup", [No, Yes, IfVouched, IfVouched]),
    ]
};
/// The verdicts for operator calls made by an agent. Only members forward such calls.
const OF_OPERATORS: [Verdict; 4] = [Verdict::No, Verdict::Yes, Verdict::No, Verdict::No];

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
enum Verdict {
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

    /// Checks the caller's role for a path such as `/agentpb.Agent/Apply`. An agent may make
    /// operator calls only as a member. Calls between agents are checked further by [`evaluate`],
    /// which needs the request.
    fn may(&self, path: &str, membership: &dyn Fn(&str) -> Membership) -> Result<(), Status> {
        let needed = needed_role(path);
        if self.role == Some(Role::Agent) && needed != Role::Agent {
            let host = self.host()?;
            let membership = membership(host);
            let call = path.rsplit('/').next().unwrap_or_default();
            return match verdict(path, membership) {
                Verdict::Yes => Ok(()),
                Verdict::IfVouched | Verdict::No => Err(refusal(host, call, membership)),
            };
        }
        if self.role.is_some_and(|role| role >= needed) {
            return Ok(());
        }
        let call = path.rsplit('/').next().unwrap_or_default().to_lowercase();
        let role = self.role.map_or_else(|| "no role".to_owned(), |role| format!("role {role}"));
        Err(Status::permission_denied(format!(
            "the certificate of {} has {role}, but the call `{call}` requires role {needed}. Create a \
             certificate with `etcd-manager pki issue`",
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

fn needed_role(path: &str) -> Role {
    match path.rsplit_once('/') {
        Some(("/agentpb.Agent", call)) if READ_ONLY.contains(&call) => Role::Reader,
        Some(("/agentpb.Agent", _)) => Role::Operator,
        _ => Role::Agent,
    }
}

/// Looks up a host's [`Membership`].
pub(crate) type MembershipOf = Arc<dyn Fn(&str) -> Membership + Send + Sync>;

/// Middleware that rejects every call for which the caller lacks the role.
#[derive(Clone)]
pub(crate) struct Guard<S> {
    pub(crate) inner: S,
    pub(crate) membership_of: MembershipOf,
}

impl<S> Service<Request<Body>> for Guard<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // The listener sets this on every connection, so a request without it is refused.
        let caller = request.extensions().get::<Option<Caller>>();
        let evaluated = match caller {
            Some(Some(caller)) => caller.may(request.uri().path(), &*self.membership_of),
            Some(None) => Ok(()),
            None => Err(Status::permission_denied("cannot identify the caller")),
        };
        match evaluated {
            Ok(()) => Either::Left(self.inner.call(request)),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}

/// The verdict for a call with an agent's certificate. `path` is, for example,
/// `/agentpb.Peers/Post`.
fn verdict(path: &str, membership: Membership) -> Verdict {
    let row = match path.rsplit_once('/') {
        Some(("/agentpb.Agent", "Hello")) => [Verdict::Yes; 4],
        Some(("/agentpb.Agent", _)) => OF_OPERATORS,
        Some(("/agentpb.Peers", call)) => AMONG_AGENTS
            .iter()
            .find(|(name, _)| *name == call)
            .map_or([Verdict::No; 4], |(_, row)| *row),
        _ => [Verdict::No; 4],
    };
    row[membership as usize]
}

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
    match verdict(&format!("/agentpb.Peers/{call}"), membership) {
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
        let calls = [
            ("/agentpb.Agent/Status", Role::Reader),
            ("/agentpb.Agent/Plan", Role::Reader),
            ("/agentpb.Agent/Spec", Role::Reader),
            ("/agentpb.Agent/Events", Role::Reader),
            ("/agentpb.Agent/Clients", Role::Reader),
            ("/agentpb.Agent/History", Role::Reader),
            ("/agentpb.Agent/Archives", Role::Reader),
            ("/agentpb.Agent/PurgeArchive", Role::Operator),
            ("/agentpb.Agent/Evidence", Role::Reader),
            ("/agentpb.Agent/Report", Role::Reader),
            ("/agentpb.Agent/Majority", Role::Reader),
            ("/agentpb.Agent/BeginSuccessor", Role::Operator),
            ("/agentpb.Agent/Recover", Role::Operator),
            ("/agentpb.Agent/Apply", Role::Operator),
            ("/agentpb.Agent/Stop", Role::Operator),
            ("/agentpb.Agent/Shutdown", Role::Operator),
            // Unknown calls need the operator role.
            ("/agentpb.Agent/Anything", Role::Operator),
            ("/agentpb.Peers/Post", Role::Agent),
            ("/agentpb.Peers/Heartbeats", Role::Agent),
            ("/agentpb.Peers/Greet", Role::Agent),
            ("/else", Role::Agent),
        ];
        for (call, needed) in calls {
            for role in [Role::Reader, Role::Operator, Role::Agent] {
                let host = (role == Role::Agent).then(|| "h1".to_owned());
                let caller = Caller { name: "ann".to_owned(), role: Some(role), host };
                let may = caller.may(call, &|_| Membership::Member).is_ok();
                assert_eq!(may, role >= needed, "{role} {call}");
            }
            let nobody = Caller { name: "CN=x".to_owned(), role: None, host: None };
            assert!(nobody.may(call, &|_| Membership::Member).is_err(), "{call}");
        }
    }

    #[test]
    fn a_refusal_names_the_caller_and_the_call() {
        let reader = Caller { name: "CN=bob".to_owned(), role: Some(Role::Reader), host: None };
        let refused = reader.may("/agentpb.Agent/Apply", &|_| Membership::Member).unwrap_err();
        let text = refused.message();
        assert!(
            text.contains("CN=bob has role reader, but the call `apply` requires role operator"),
            "{text}"
        );
    }

    #[test]
    fn an_agent_that_is_not_in_the_group_is_no_operator() {
        let agent = Caller::agent_of("10.0.0.1");
        for call in ["Apply", "Status", "Shutdown", "ReadLogs"] {
            let path = format!("/agentpb.Agent/{call}");
            assert!(
                agent.may(&path, &|_| Membership::Member).is_ok(),
                "it passes on what it was asked"
            );
            let refused = agent.may(&path, &|_| Membership::Stranger).unwrap_err();
            assert_eq!(GroupRefusal::of(&refused), Some(GroupRefusal::NotAMember), "{refused}");
        }
        let nameless = Caller { host: None, ..agent };
        assert!(nameless.may("/agentpb.Agent/Status", &|_| Membership::Member).is_err());
        assert!(nameless.host().is_err());
    }

    #[test]
    fn every_call_has_its_answer_for_every_membership() {
        use Verdict::{IfVouched, No, Yes};
        let memberships =
            [Membership::NoGroup, Membership::Member, Membership::Awaited, Membership::Stranger];
        for (path, row) in [
            ("/agentpb.Peers/Greet", [Yes, Yes, Yes, Yes]),
            ("/agentpb.Peers/Prepare", [Yes, Yes, Yes, No]),
            ("/agentpb.Peers/Begin", [Yes, Yes, Yes, No]),
            ("/agentpb.Peers/Enlist", [Yes, Yes, IfVouched, IfVouched]),
            ("/agentpb.Peers/Post", [No, Yes, IfVouched, IfVouched]),
            ("/agentpb.Peers/Heartbeats", [No, Yes, IfVouched, IfVouched]),
            ("/agentpb.Peers/Look", [Yes, Yes, IfVouched, IfVouched]),
            ("/agentpb.Agent/Hello", [Yes, Yes, Yes, Yes]),
            ("/agentpb.Agent/Apply", [No, Yes, No, No]),
            ("/agentpb.Agent/Status", [No, Yes, No, No]),
            ("/agentpb.Agent/Shutdown", [No, Yes, No, No]),
            // Unknown calls are refused.
            ("/agentpb.Peers/Anything", [No, No, No, No]),
            ("/else", [No, No, No, No]),
        ] {
            for (membership, expected) in memberships.into_iter().zip(row) {
                assert_eq!(verdict(path, membership), expected, "{path} {membership:?}");
            }
        }
    }

    /// A call that is added to the service must be added to the table.
    #[test]
    fn the_table_has_all_calls_among_agents() {
        let proto = include_str!("../../../shared/wire/proto/agent.proto");
        let service = proto.split("service Peers {").nth(1).and_then(|rest| rest.split('}').next());
        let calls: Vec<&str> = service
            .unwrap_or_default()
            .lines()
            .filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next())
            .collect();
        let known: Vec<&str> = AMONG_AGENTS.iter().map(|(call, _)| *call).collect();
        assert_eq!(calls, known);
    }

    #[test]
    fn a_request_must_name_the_callers_own_host() {
        let caller = Caller::agent_of("h1");
        assert!(speaks_for_itself(Some(&caller), ["h1", "h2"].into_iter()).is_ok());
        assert!(speaks_for_itself(Some(&caller), ["h2", "h3"].into_iter()).is_err());
        assert!(speaks_for_itself(None, ["h2"].into_iter()).is_ok(), "plain text");
    }
}
