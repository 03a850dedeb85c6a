//! The policy of every RPC of an agent: who may call it, and how the audit log records it. A call
//! without a policy is refused.
//!
//! A description for the audit log names its fields one by one, and never includes the text of a
//! spec, a key or a value.

use prost::Message;
use wire::agentpb::{self as pb, keys_request::Call as KeyCall};

use self::{
    Ending::{Goal, LastLine, Recovery, Status},
    Rule::{Internal, Operation, Repeated, Unrecorded},
};
use crate::{
    group_membership::authorize::{
        Access::{self, Agents, Identification, Operator, Reader},
        Verdict::{IfVouched, No, Yes},
    },
    requests::audited::spec_details,
};

/// Describes an encoded request. Returns `None` if this request changes and exports nothing.
type Describe = fn(&[u8]) -> Option<String>;

/// How the audit log records a call, and under which name.
#[derive(Debug, Clone, Copy)]
pub(super) enum Rule {
    /// A call between agents, which is never recorded.
    Internal,
    /// Recorded only if it is denied.
    Unrecorded(&'static str),
    /// Recorded when it starts, and again with its result.
    Operation(&'static str, Ending, Describe),
    /// One of many equal calls of a command. Recorded in the access log, once a minute.
    Repeated(&'static str, Describe),
}

/// The source of a call's result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// The gRPC status.
    Status,
    /// The gRPC status. A caller that disconnects ends the call.
    Call,
    /// The last `Progress` line. The work continues if the caller disconnects.
    LastLine,
    /// The last line or the control log. A caller that disconnects interrupts the goal.
    Goal,
    /// Likewise for a recovery or restore.
    Recovery,
}

/// Declares [`Rpc`] from rows of the form `Method: access, audit rule;`.
macro_rules! policies {
    ($($service:ident { $($method:ident: $access:expr, $rule:expr;)* })*) => {
        /// A method of `agent.proto`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum Rpc {
            $($($method,)*)*
        }

        impl Rpc {
            /// Looks up a path such as `/agentpb.Agent/Apply`.
            ///
            /// # Errors
            /// It has no policy. The status is gRPC's for an unknown method, by which a later
            /// release recognizes an agent that lacks a call.
            pub(super) fn of(path: &str) -> Result<Self, tonic::Status> {
                match path.strip_prefix("/agentpb.").and_then(|it| it.split_once('/')) {
                    $($(Some((stringify!($service), stringify!($method))) => Ok(Self::$method),)*)*
                    _ => Err(tonic::Status::unimplemented("")),
                }
            }

            pub(super) const fn name(self) -> &'static str {
                match self { $($(Self::$method => stringify!($method),)*)* }
            }

            pub(super) const fn access(self) -> Access {
                match self { $($(Self::$method => $access,)*)* }
            }

            pub(super) fn rule(self) -> Rule {
                match self { $($(Self::$method => $rule,)*)* }
            }
        }
    };
}

policies! {
    Agent {
        Apply: Operator, Operation("apply", Goal, apply);
        PrepareRestore: Operator, Operation("prepare-restore", Goal, apply);
        Adopt: Operator, Operation("adopt", Goal, adopt);
        Destroy: Operator, Operation("destroy", Goal, |it| Some(decode::<pb::DestroyRequest>(it).cluster));
        Stop: Operator, Operation("stop", Goal, |it| Some(nodes(&decode::<pb::StopRequest>(it).nodes)));
        Start: Operator, Operation("start", Goal, |it| Some(nodes(&decode::<pb::StartRequest>(it).nodes)));
        Restart: Operator, Operation("restart", Goal, |it| Some(decode::<pb::RestartRequest>(it).node));
        MoveLeader: Operator, Operation("leader", LastLine, |it| Some(decode::<pb::MoveLeaderRequest>(it).node));
        Pause: Operator, Operation("pause", LastLine, pause);
        Drain: Operator, Operation("drain", Goal, drain);
        Defragment: Operator, Operation("defrag", LastLine, defragment);
        CreateBackup: Operator, Operation("backup-create", LastLine, no_details);
        VerifyBackup: Operator, Operation("backup-verify", LastLine, |it| Some(decode::<pb::VerifyBackupRequest>(it).id));
        PruneBackups: Operator, Operation("backup-prune", Status, no_details);
        Recover: Operator, Operation("recover", Recovery, recover);
        BeginSuccessor: Operator, Operation("control-recover", Status, |it| Some(lost(&decode::<pb::MajorityRequest>(it).confirm_lost)));
        PurgeArchive: Operator, Operation("archives-purge", Status, purge);
        Certificates: Operator, Operation("pki", Status, certificates);
        StoreCa: Operator, Operation("store-ca", Status, stored_ca);
        SetPassword: Operator, Operation("user-password", Status, password);
        Diagnose: Operator, Operation("diagnose", Status, diagnose);
        ReadV2Keys: Operator, Operation("read-v2-keys", Status, no_details);
        Shutdown: Operator, Operation("agent-shutdown", Status, no_details);
        AdmitWrites: Operator, Repeated("admit-writes", |it| Some(decode::<pb::AdmitWritesRequest>(it).event).filter(|event| !event.is_empty()));
        Keys: Operator, Repeated("keys", keys);
        ReplayKeys: Operator, Repeated("replay-keys", replay);
        ReadBackupFile: Operator, Repeated("read-backup", backup_file);
        StageSnapshot: Operator, Repeated("upload-snapshot", upload);
        BuildSnapshot: Operator, Repeated("build-snapshot", no_details);
        // Its handler records the operation that it reports.
        ReportOperation: Operator, Unrecorded("report-operation");
        Audit: Operator, Unrecorded("audit");
        Hello: Identification, Unrecorded("hello");
        Found: Operator, Unrecorded("found");
        Plan: Reader, Unrecorded("plan");
        Spec: Reader, Unrecorded("spec");
        Users: Operator, Unrecorded("user-list");
        Status: Reader, Unrecorded("status");
        // Stock etcd logs the names of keys.
        ReadLogs: Operator, Unrecorded("logs");
        Events: Reader, Unrecorded("events");
        Clients: Reader, Unrecorded("clients");
        History: Reader, Unrecorded("history");
        Evidence: Reader, Unrecorded("evidence");
        Majority: Reader, Unrecorded("majority");
        Report: Reader, Unrecorded("report");
        Archives: Reader, Unrecorded("archives-list");
        // Its handler requires an operator for a directory that the request names.
        ListBackups: Reader, Unrecorded("backup-list");
        // These only bring the agent's routine work forward.
        RecordDeltas: Operator, Unrecorded("record-deltas");
        DescribeDeltas: Operator, Unrecorded("describe-deltas");
        CheckBackups: Operator, Unrecorded("check-backups");
    }
    // The verdicts are for these callers: any while this agent has no group, a member, an awaited
    // host, a stranger. Each handler applies them, because that needs the request.
    Peers {
        // Open to all agents, so that a removed agent can learn of its removal.
        Greet: Agents([Yes, Yes, Yes, Yes]), Internal;
        Prepare: Agents([Yes, Yes, Yes, No]), Internal;
        Begin: Agents([Yes, Yes, Yes, No]), Internal;
        Enlist: Agents([Yes, Yes, IfVouched, IfVouched]), Internal;
        Post: Agents([No, Yes, IfVouched, IfVouched]), Internal;
        Heartbeats: Agents([No, Yes, IfVouched, IfVouched]), Internal;
        Look: Agents([Yes, Yes, IfVouched, IfVouched]), Internal;
        Interrupt: Agents([No, Yes, IfVouched, IfVouched]), Internal;
        Witness: Agents([No, Yes, IfVouched, IfVouched]), Internal;
        GiveUp: Agents([No, Yes, IfVouched, IfVouched]), Internal;
        PrepareData: Agents([No, Yes, No, No]), Internal;
        Image: Agents([No, Yes, IfVouched, IfVouched]), Internal;
        Backup: Agents([No, Yes, IfVouched, IfVouched]), Internal;
    }
}

/// The service rejects a request that cannot be decoded.
fn decode<T: Message + Default>(message: &[u8]) -> T {
    T::decode(message).unwrap_or_default()
}

/// Joins the parts whose condition holds.
fn list(parts: &[(bool, &str)]) -> String {
    let selected = parts.iter().filter(|(holds, text)| *holds && !text.is_empty());
    selected.map(|(_, text)| *text).collect::<Vec<_>>().join(", ")
}

fn nodes(names: &[String]) -> String {
    if names.is_empty() { "all nodes".to_owned() } else { names.join(", ") }
}

fn lost(hosts: &[String]) -> String {
    list(&[(!hosts.is_empty(), &format!("--confirm-lost {}", hosts.join(",")))])
}

fn no_details(_: &[u8]) -> Option<String> {
    Some(String::new())
}

fn apply(message: &[u8]) -> Option<String> {
    let request: pb::ApplyRequest = decode(message);
    Some(list(&[(true, &spec_details(&request.source, &request.text)), (request.now, "--now")]))
}

fn adopt(message: &[u8]) -> Option<String> {
    let pb::AdoptRequest { source, text, release, dry_run, .. } = decode(message);
    (!dry_run).then(|| if release { "release".to_owned() } else { spec_details(&source, &text) })
}

fn pause(message: &[u8]) -> Option<String> {
    let pb::PauseRequest { resume, reason, .. } = decode(message);
    Some(list(&[(resume, "resume"), (!reason.is_empty(), &format!("reason: {reason}"))]))
}

fn drain(message: &[u8]) -> Option<String> {
    let request: pb::DrainRequest = decode(message);
    let details = list(&[
        (request.undrain, "undrain"),
        (true, &request.host),
        (request.until_reboot, "--until-reboot"),
        (request.now, "--now"),
        (request.allow_interruption, "--yes"),
        (!request.reason.is_empty(), &format!("reason: {}", request.reason)),
    ]);
    (request.undrain || !request.dry_run).then_some(details)
}

fn defragment(message: &[u8]) -> Option<String> {
    Some(list(&[(decode::<pb::DefragmentRequest>(message).compact, "--compact")]))
}

fn recover(message: &[u8]) -> Option<String> {
    let request: pb::RecoverRequest = decode(message);
    let details = list(&[
        (request.restores, "restore"),
        (true, &lost(&request.confirm_lost)),
        (request.no_backup, "--no-backup"),
        (request.trust_records, "--trust-records"),
        (request.skip_space_check, "--skip-space-check"),
        (true, &request.snapshot),
    ]);
    (request.follow == 0).then_some(details)
}

fn purge(message: &[u8]) -> Option<String> {
    let pb::PurgeArchiveRequest { host, path, .. } = decode(message);
    Some(list(&[(true, &host), (true, &path)]))
}

fn stored_ca(message: &[u8]) -> Option<String> {
    let request: pb::StoreCaRequest = decode(message);
    if request.wants_stored {
        return Some("read the encrypted CA".to_owned());
    }
    (!request.data.is_empty()).then_some(request.fingerprint)
}

/// A request with a field that is not described here is still recorded.
fn certificates(message: &[u8]) -> Option<String> {
    let request: pb::CertificatesRequest = decode(message);
    if let Some(notice) = &request.offboarding {
        let step = if notice.is_finished { "finish" } else { "continue" };
        return Some(format!("{step} an offboarding"));
    }
    if !request.issued.is_empty() {
        let issued: Vec<serde_json::Value> =
            serde_json::from_str(&request.issued).unwrap_or_default();
        let holders: Vec<_> = issued.iter().filter_map(|it| it["holder"].as_str()).collect();
        // Read-only commands may offer the same certificates on every run.
        let is_routine = issued.is_empty() || request.keeps_log_version;
        return (!is_routine).then(|| format!("register {}", holders.join(", ")));
    }
    let details = list(&[
        (!request.bundle.is_empty(), "install a CA bundle"),
        (request.wants_request, "create an issuer key"),
        (!request.issuer.is_empty(), "install an issuer"),
        (!request.holder.is_empty(), &format!("holder {}", request.holder)),
        (!request.revoke.is_empty(), &format!("revoke {}", request.revoke.join(" "))),
    ]);
    (!message.is_empty()).then_some(details)
}

fn password(message: &[u8]) -> Option<String> {
    let pb::SetPasswordRequest { user, replace, .. } = decode(message);
    Some(list(&[(true, &user), (replace, "--reset-password")]))
}

fn diagnose(message: &[u8]) -> Option<String> {
    let pb::DiagnoseRequest { host, collect, .. } = decode(message);
    collect.then(|| list(&[(true, "collect logs and agent.toml"), (true, &host)]))
}

fn keys(message: &[u8]) -> Option<String> {
    let details = match decode::<pb::KeysRequest>(message).call? {
        KeyCall::Range(_) | KeyCall::LeaseTtl(_) | KeyCall::LeaseRemaining(_) => "read",
        KeyCall::Txn(_) => "transaction",
        KeyCall::GrantLease(_) => "grant a lease",
    };
    Some(details.to_owned())
}

fn replay(message: &[u8]) -> Option<String> {
    let query = decode::<pb::ReplayKeysRequest>(message).query?;
    let revisions = format!("from revision {} to {}", query.after, query.until);
    Some(list(&[(true, &revisions), (query.with_values, "with values")]))
}

/// One command may read thousands of deltas, so they share a description.
fn backup_file(message: &[u8]) -> Option<String> {
    let pb::ReadBackupFileRequest { host, name, .. } = decode(message);
    Some(list(&[(true, &host), (true, if name.contains(".delta.") { "deltas" } else { &name })]))
}

fn upload(message: &[u8]) -> Option<String> {
    let bytes = decode::<pb::StageSnapshotRequest>(message).total_bytes;
    (bytes > 0).then(|| format!("{bytes} bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_has_a_policy_that_fits_its_service_and_response() {
        let proto = include_str!("../../../shared/wire/proto/agent.proto");
        let (mut service, mut count) = ("", 0);
        for line in proto.lines().map(str::trim) {
            let mut words = line.split([' ', '(']);
            match (words.next(), words.next()) {
                (Some("service"), Some(name)) => service = name,
                (Some("rpc"), Some(method)) => {
                    let rpc = Rpc::of(&format!("/agentpb.{service}/{method}"));
                    let rpc = rpc.unwrap_or_else(|_| panic!("add {method} to `policies!`"));
                    let has_lines =
                        matches!(rpc.rule(), Operation(_, ending, _) if ending != Status);
                    assert_eq!(has_lines, line.contains("stream Progress"), "{method}");
                    assert_eq!(matches!(rpc.rule(), Internal), service == "Peers", "{method}");
                    assert_eq!(matches!(rpc.access(), Agents(_)), service == "Peers", "{method}");
                    count += 1;
                }
                _ => {}
            }
        }
        assert!(count > 60, "only {count} calls were found");
    }

    #[test]
    fn an_undeclared_call_is_refused() {
        for path in
            ["/agentpb.Agent/Anything", "/agentpb.Agent/Post", "/agentpb.Peers/Apply", "/else"]
        {
            assert_eq!(Rpc::of(path).unwrap_err().code(), tonic::Code::Unimplemented, "{path}");
        }
    }

    #[test]
    fn calls_have_their_access() {
        use Rpc::{Archives, Clients, Events, Evidence, History, Majority, Plan, Report, Spec};
        for rpc in [
            Rpc::Status,
            Plan,
            Spec,
            Events,
            Clients,
            History,
            Archives,
            Evidence,
            Report,
            Majority,
        ] {
            assert_eq!(rpc.access(), Reader, "{rpc:?}");
        }
        for (rpc, access) in [
            (Rpc::Hello, Identification),
            (Rpc::PurgeArchive, Operator),
            (Rpc::BeginSuccessor, Operator),
            (Rpc::Recover, Operator),
            (Rpc::Apply, Operator),
            (Rpc::Stop, Operator),
            (Rpc::Shutdown, Operator),
            (Rpc::ReadLogs, Operator),
            (Rpc::Greet, Agents([Yes, Yes, Yes, Yes])),
            (Rpc::Prepare, Agents([Yes, Yes, Yes, No])),
            (Rpc::Begin, Agents([Yes, Yes, Yes, No])),
            (Rpc::Enlist, Agents([Yes, Yes, IfVouched, IfVouched])),
            (Rpc::Post, Agents([No, Yes, IfVouched, IfVouched])),
            (Rpc::Heartbeats, Agents([No, Yes, IfVouched, IfVouched])),
            (Rpc::Look, Agents([Yes, Yes, IfVouched, IfVouched])),
        ] {
            assert_eq!(rpc.access(), access, "{rpc:?}");
        }
    }

    #[test]
    fn any_change_of_certificates_is_recorded() {
        let field_100 = [0xa0, 0x06, 1];
        assert!(certificates(&[]).is_none() && certificates(&field_100).is_some());
        let describe = |holder: &str, issued: &str| {
            let (holder, issued, revoke) = (holder.into(), issued.into(), vec!["0a".into()]);
            certificates(
                &pb::CertificatesRequest { holder, issued, revoke, ..Default::default() }
                    .encode_to_vec(),
            )
        };
        assert_eq!(describe("bob", "").unwrap(), "holder bob, revoke 0a");
        assert_eq!(describe("", r#"[{"holder":"ann"}]"#).unwrap(), "register ann");
        assert_eq!(describe("", "[]"), None);
    }
}
