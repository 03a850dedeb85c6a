//! Advice that needs only etcd's own tools. Pure.

use host::problem::ProblemCode;

const DEFRAGMENT: &str = "`etcdctl defrag --command-timeout=10m` on one member at a time";
const RESTORE: &str =
    "stop all members, and restore that snapshot on each with the same complete --initial-cluster";
const REJOIN: &str = "stop it, move its data directory aside, run `etcdctl member remove ID` and `etcdctl member add NAME --peer-urls=URL` against the others, and start it with the printed settings";

pub(super) fn remedy(code: &ProblemCode) -> String {
    let reclaim = format!(
        "delete unused keys or raise etcd's --quota-backend-bytes if necessary. Run `etcdctl compact --physical REVISION` with the current revision, which discards the history, and {DEFRAGMENT}"
    );
    let text = match code {
        ProblemCode::QuotaFull => return format!("{reclaim}. Then run `etcdctl alarm disarm`"),
        ProblemCode::QuotaNearlyFull => return reclaim,
        ProblemCode::Fragmented => {
            return format!("run {DEFRAGMENT}. That member does not serve meanwhile");
        }
        ProblemCode::MemberDivergent => return format!("replace that member: {REJOIN}"),
        ProblemCode::DataDisputed => {
            return format!(
                "ask all voters, with --cluster. Without a majority, save each one's data with `etcdctl snapshot save`, and decide which is right. Then {RESTORE}"
            );
        }
        ProblemCode::ClusterSplit => {
            return format!(
                "if these URLs should be one cluster, save each side with `etcdctl snapshot save`, because clients may have written to both, and choose the side to keep. If it lists a stray member, {REJOIN}. If it does not list the others, {RESTORE}"
            );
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
        _ => {
            "check that member's service and log. If it is unreachable or lacks peers, check the network; otherwise its disk and CPU"
        }
    };
    text.to_owned()
}
