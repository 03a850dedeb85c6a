//! The audit rule for each call of the operator API. A description names its fields one by one,
//! and never includes the text of a spec, a key or a value.

use prost::Message;
use wire::agentpb::{self as pb, keys_request::Call as KeyCall};

use self::{
    Ending::{Goal, LastLine, Recovery, Status},
    Rule::{Operation, Repeated, Unrecorded},
};
use crate::requests::audited::spec_details;

/// Describes an encoded request. Returns `None` if this request changes and exports nothing.
type Describe = fn(&[u8]) -> Option<String>;

#[derive(Debug, Clone, Copy)]
pub(super) enum Rule {
    /// Recorded only if it is denied.
    Unrecorded,
    /// Recorded when it starts, and again with its result.
    Operation(Ending, Describe),
    /// One of many equal calls of a command. Recorded in the access log, once a minute.
    Repeated(Describe),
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

/// The method, its name in the log, and its rule.
#[rustfmt::skip]
const CALLS: &[(&str, &str, Rule)] = &[
    ("Apply", "apply", Operation(Goal, apply)),
    ("PrepareRestore", "prepare-restore", Operation(Goal, apply)),
    ("Adopt", "adopt", Operation(Goal, adopt)),
    ("Destroy", "destroy", Operation(Goal, |it| Some(decode::<pb::DestroyRequest>(it).cluster))),
    ("Stop", "stop", Operation(Goal, |it| Some(nodes(&decode::<pb::StopRequest>(it).nodes)))),
    ("Start", "start", Operation(Goal, |it| Some(nodes(&decode::<pb::StartRequest>(it).nodes)))),
    ("Restart", "restart", Operation(Goal, |it| Some(decode::<pb::RestartRequest>(it).node))),
    ("MoveLeader", "leader", Operation(LastLine, |it| Some(decode::<pb::MoveLeaderRequest>(it).node))),
    ("Pause", "pause", Operation(LastLine, pause)),
    ("Drain", "drain", Operation(Goal, drain)),
    ("Defragment", "defrag", Operation(LastLine, defragment)),
    ("CreateBackup", "backup-create", Operation(LastLine, no_details)),
    ("VerifyBackup", "backup-verify", Operation(LastLine, |it| Some(decode::<pb::VerifyBackupRequest>(it).id))),
    ("PruneBackups", "backup-prune", Operation(Status, no_details)),
    ("Recover", "recover", Operation(Recovery, recover)),
    ("BeginSuccessor", "control-recover", Operation(Status, |it| Some(lost(&decode::<pb::MajorityRequest>(it).confirm_lost)))),
    ("PurgeArchive", "archives-purge", Operation(Status, purge)),
    ("Certificates", "pki", Operation(Status, certificates)),
    ("StoreCa", "store-ca", Operation(Status, stored_ca)),
    ("SetPassword", "user-password", Operation(Status, password)),
    ("Diagnose", "diagnose", Operation(Status, diagnose)),
    ("ReadV2Keys", "read-v2-keys", Operation(Status, no_details)),
    ("Shutdown", "agent-shutdown", Operation(Status, no_details)),
    ("AdmitWrites", "admit-writes", Repeated(|it| Some(decode::<pb::AdmitWritesRequest>(it).event).filter(|event| !event.is_empty()))),
    ("Keys", "keys", Repeated(keys)),
    ("ReplayKeys", "replay-keys", Repeated(replay)),
    ("ReadBackupFile", "read-backup", Repeated(backup_file)),
    ("StageSnapshot", "upload-snapshot", Repeated(upload)),
    ("BuildSnapshot", "build-snapshot", Repeated(no_details)),
    // Its handler records the operation that it reports.
    ("ReportOperation", "report-operation", Unrecorded),
    ("Audit", "audit", Unrecorded),
    ("Hello", "hello", Unrecorded),
    ("Found", "found", Unrecorded),
    ("Plan", "plan", Unrecorded),
    ("Spec", "spec", Unrecorded),
    ("Users", "user-list", Unrecorded),
    ("Status", "status", Unrecorded),
    ("ReadLogs", "logs", Unrecorded),
    ("Events", "events", Unrecorded),
    ("Clients", "clients", Unrecorded),
    ("History", "history", Unrecorded),
    ("Evidence", "evidence", Unrecorded),
    ("Majority", "majority", Unrecorded),
    ("Report", "report", Unrecorded),
    ("Archives", "archives-list", Unrecorded),
    ("ListBackups", "backup-list", Unrecorded),
    // These only bring the agent's routine work forward.
    ("RecordDeltas", "record-deltas", Unrecorded),
    ("DescribeDeltas", "describe-deltas", Unrecorded),
    ("CheckBackups", "check-backups", Unrecorded),
];

/// The name and the rule of a method.
pub(super) fn find(method: &str) -> Option<(&'static str, Rule)> {
    CALLS.iter().find(|row| row.0 == method).map(|row| (row.1, row.2))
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
    fn every_call_of_the_service_has_a_rule_that_fits_its_response() {
        let proto = include_str!("../../../../shared/wire/proto/agent.proto");
        let service = proto.split("service Agent {").nth(1).unwrap().split("\n}").next().unwrap();
        let methods = service.lines().filter_map(|it| it.trim().strip_prefix("rpc "));
        for (method, signature) in methods.clone().filter_map(|it| it.split_once('(')) {
            let (_, rule) = find(method).unwrap_or_else(|| panic!("add {method} to CALLS"));
            let reads_lines = matches!(rule, Operation(ending, _) if ending != Status);
            assert_eq!(reads_lines, signature.contains("stream Progress"), "{method}");
        }
        assert_eq!(methods.count(), CALLS.len());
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
