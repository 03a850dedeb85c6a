//! Advice that needs only etcd's own tools. Pure.

use host::{MemberReport, problem::ProblemCode};
use supervise::last_run::Identity;

use crate::unmanaged::cure::{rejoin, word};

const DEFRAGMENT: &str = "`etcdctl defrag --command-timeout=10m` on one member at a time";
const RESTORE: &str =
    "stop all members, and restore that snapshot on each with the same complete --initial-cluster";
const SERVICE: &str = "check that member's service and log; `sudo etcd-manager doctor` on its host does that. If it is unreachable or lacks peers, check the network; otherwise its disk and CPU";

/// `member` is the subject of the problem.
pub(super) fn remedy(code: &ProblemCode, member: Option<&MemberReport>) -> String {
    let identity = member.map_or_else(Identity::default, |it| Identity {
        name: Some(it.name.clone()),
        id: it.id.clone(),
        peer_url: Some(it.peer_urls.join(",")),
        ..Identity::default()
    });
    let is_down = member.is_some_and(|it| it.version.is_none());
    match code {
        // A member publishes its client URLs at its first start.
        ProblemCode::MemberUnhealthy if member.is_some_and(|it| it.client_urls.is_empty()) => {
            format!(
                "start it at {} with --initial-cluster-state=existing, or run `etcdctl member remove {}`. That needs a quorum, in which this member counts unless it is a learner",
                word(identity.peer_url.as_deref(), "its peer URL"),
                word(identity.id.as_deref(), "ID")
            )
        }
        ProblemCode::MemberUnhealthy if is_down => format!(
            "{SERVICE}. Only if it has lost its data and the others have a quorum, replace it: {}",
            rejoin(&identity, true)
        ),
        _ => of_code(code, &rejoin(&identity, true)).unwrap_or_else(|| SERVICE.to_owned()),
    }
}

/// The advice for a cluster without agents, if there is any for this code.
pub fn advice(code: &ProblemCode) -> Option<String> {
    let of_member = (*code == ProblemCode::MemberUnhealthy).then(|| SERVICE.to_owned());
    of_member.or_else(|| of_code(code, &rejoin(&Identity::default(), true)))
}

fn of_code(code: &ProblemCode, rejoin: &str) -> Option<String> {
    let reclaim = format!(
        "delete unused keys or raise etcd's --quota-backend-bytes if necessary. Run `etcdctl compact --physical REVISION` with the current revision, which discards the history, and {DEFRAGMENT}"
    );
    let text = match code {
        ProblemCode::QuotaFull => {
            return Some(format!("{reclaim}. Then run `etcdctl alarm disarm`"));
        }
        ProblemCode::QuotaNearlyFull => return Some(reclaim),
        ProblemCode::Fragmented => {
            return Some(format!("run {DEFRAGMENT}. That member does not serve meanwhile"));
        }
        ProblemCode::MemberDivergent => return Some(format!("replace that member: {rejoin}")),
        ProblemCode::DataDisputed => {
            return Some(format!(
                "ask all voters, with --cluster. Without a majority, save each one's data with `etcdctl snapshot save`, and decide which is right. Then {RESTORE}"
            ));
        }
        ProblemCode::ClusterSplit => {
            return Some(format!(
                "if these URLs should be one cluster, save each side with `etcdctl snapshot save`, because clients may have written to both, and choose the side to keep. If it lists a stray member, {rejoin}. If it does not list the others, {RESTORE}"
            ));
        }
        ProblemCode::NoQuorum => "start or reconnect the missing members",
        ProblemCode::QuorumUnknown => {
            "check the other members from their own hosts, and start or reconnect them"
        }
        ProblemCode::NoRedundancy => {
            "repair the unhealthy members, and restart no other until then"
        }
        ProblemCode::CorruptAlarm => {
            "find the member that differs with `etcdctl endpoint hashkv --cluster`, replace it, then run `etcdctl alarm disarm`"
        }
        ProblemCode::NoCompaction => {
            "start etcd with --auto-compaction-retention=1h, or run `etcdctl compact REVISION` regularly"
        }
        ProblemCode::UnsoundVersion => "upgrade to the latest patch release of 3.5",
        ProblemCode::MixedVersions => "finish the upgrade, one member at a time",
        ProblemCode::SlowDisk => {
            "use a faster or dedicated disk, and look for its other users with `iostat -x 1`"
        }
        ProblemCode::CertificateWarning => "renew the file in etcd's --cert-file",
        ProblemCode::AuthenticationOff => {
            "give every client credentials. Then use TLS with etcd's --client-cert-auth, or create the user root and run `etcdctl auth enable`"
        }
        ProblemCode::LinkDown => {
            "open the peer port in both directions, and check both members' --listen-peer-urls and peer certificates. Restart no other member until then"
        }
        _ => return None,
    };
    Some(text.to_owned())
}
