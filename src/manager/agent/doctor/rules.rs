//! The rules of `doctor` for managed and unmanaged clusters alike. Their remedies need only etcd's
//! own tools. Pure.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base::{MemberId, layout::printable, versions::Version};
use host::{
    MemberHealth, MemberReport,
    problem::{Problem, ProblemCode},
};
use plan::known_faults;

use super::metrics::{COMMIT_BOUND, Histogram, Metrics, ROUND_TRIP_BOUND, SYNC_BOUND};

/// The time between two scrapes.
pub const WINDOW: Duration = Duration::from_secs(3);
/// A rolling restart of three members causes fewer.
const ELECTIONS_MIN: f64 = 5.0;
/// Elections that are further apart on average are not frequent.
const ELECTION_GAP_S: f64 = 6.0 * 3600.0;
const MANY: f64 = 10_000.0;
/// Half of etcd's probes open a new connection, which takes three round trips with TLS.
const SLOW_TRIPS: f64 = 0.6;
/// Each login costs about 50 ms of CPU time.
const LOGINS_MIN: f64 = 15.0;
const LAG_MIN: u64 = 1000;

/// The notes that follow from two scrapes of one member.
#[must_use]
pub fn of_metrics(
    node: &str,
    first: &Metrics,
    last: &Metrics,
    name_of: impl Fn(MemberId) -> String,
    now: SystemTime,
) -> Vec<Problem> {
    let mut notes = Vec::new();
    let mut add = |code: ProblemCode, text: Option<String>, remedy: &str| {
        notes.extend(text.map(|it| Problem::of_node(code, node, it).advising(remedy)));
    };
    let disk = "check the disk's latency and its other users with `iostat -x 1`, or use a faster or dedicated disk";
    let syncs = slow("WAL syncs", first.syncs, last.syncs, SYNC_BOUND, 0.01);
    add(ProblemCode::DiskLatency, syncs, disk);
    let commits = slow("database commits", first.commits, last.commits, COMMIT_BOUND, 0.01);
    add(ProblemCode::DiskLatency, commits, disk);
    // The histogram of a removed peer remains.
    for (peer, trips) in last.round_trips.iter().filter(|it| last.peers.get(it.0) != Some(&false)) {
        let earlier = first.round_trips.get(peer).copied().unwrap_or_default();
        let name = peer.parse().map_or_else(|_| printable(peer), &name_of);
        let what = format!("round trips to {name}");
        add(
            ProblemCode::SlowPeer,
            slow(&what, earlier, *trips, ROUND_TRIP_BOUND, SLOW_TRIPS),
            "measure the link with `ping`, and check the load of both hosts. Between distant sites, keep etcd's election timeout above ten round trips",
        );
    }
    add(
        ProblemCode::FrequentElections,
        elections(first, last, now),
        "unless restarts explain them, look for a slow disk, a lack of CPU or packet loss, or raise etcd's election timeout",
    );
    add(
        ProblemCode::ManyWatchers,
        (last.watchers >= MANY).then(|| format!("it serves {} watchers", last.watchers)),
        "if the number keeps growing, find the client that does not cancel its watches",
    );
    add(
        ProblemCode::ManyLeases,
        (last.leases >= MANY).then(|| format!("it holds at least {} leases", last.leases)),
        "find their owner with `etcdctl lease list` and `etcdctl lease timetolive --keys ID`, and make it reuse or revoke them",
    );
    let logins = last.logins - first.logins;
    add(
        ProblemCode::ManyLogins,
        (logins >= LOGINS_MIN).then(|| format!("it checked {logins} passwords during this check")),
        "make the client keep its connection and token, or use a client certificate. Each login costs about 50 ms of CPU time",
    );
    notes
}

/// Describes the slow samples between the scrapes, or else since the start if they reach `share`.
fn slow(what: &str, first: Histogram, last: Histogram, bound: f64, share: f64) -> Option<String> {
    let recent = last.since(first);
    let (Histogram { count, slow }, when) = if recent.has_slow(2.0, share.max(0.25)) {
        (recent, "during this check")
    } else {
        last.has_slow(3.0, share).then_some((last, "since its start"))?
    };
    Some(format!("{slow} of {count} {what} {when} took more than {:.0} ms", bound * 1000.0))
}

fn elections(first: &Metrics, last: &Metrics, now: SystemTime) -> Option<String> {
    let (all, recent) = (last.leader_changes, last.leader_changes - first.leader_changes);
    if recent >= 2.0 {
        return Some(format!("it saw {recent} leader changes during this check"));
    }
    let uptime_s = now.duration_since(UNIX_EPOCH).ok()?.as_secs_f64() - last.started_s?;
    let minutes = (uptime_s / 60.0).ceil().max(1.0);
    (all >= ELECTIONS_MIN.max(uptime_s / ELECTION_GAP_S))
        .then(|| format!("it saw {all} leader changes in the {minutes} min since its start"))
}

/// The notes about members that trail the others, or do not vote.
#[must_use]
pub fn of_members(members: &[MemberReport]) -> Vec<Problem> {
    let mut notes = Vec::new();
    for member in members {
        if let Some(lag) = member.lag.filter(|it| *it >= LAG_MIN) {
            let text = format!("it is {lag} log entries behind");
            let note = Problem::of_node(ProblemCode::MemberLagging, &member.name, text);
            notes.push(
                note.advising("if that lasts, check its disk, its CPU and its link to the leader"),
            );
        }
        if let Some(id) = member.id.as_ref().filter(|_| member.is_learner()) {
            let text =
                "it is a learner, so it does not vote, and by default no other learner can join";
            // A member publishes its client URLs at its first start.
            let remedy = if member.client_urls.is_empty()
                || member.health == MemberHealth::Unreachable
            {
                format!("start it, or run `etcdctl member remove {id}`")
            } else {
                format!(
                    "unless it is still joining, run `etcdctl member promote {id}` or `etcdctl member remove {id}`"
                )
            };
            notes.push(
                Problem::of_node(ProblemCode::LearnerWaiting, &member.name, text).advising(remedy),
            );
        }
    }
    notes
}

/// One warning for each known fault of each stock version.
#[must_use]
pub fn of_versions<'a>(stock: impl Iterator<Item = &'a MemberReport>) -> Vec<Problem> {
    let mut names: BTreeMap<Version, Vec<&str>> = BTreeMap::new();
    for member in stock {
        if let Some(version) = member.version.as_deref().and_then(Version::parse) {
            names.entry(version).or_default().push(&member.name);
        }
    }
    let mut found = Vec::new();
    for (version, names) in names {
        let remedy = format!(
            "upgrade {} to {} or later, unless your distributor has backported the fixes (docs/guarantees/etcd-faults.md, as of {})",
            names.join(", "),
            known_faults::first_sound(version),
            known_faults::AS_OF
        );
        found.extend(known_faults::of(version).map(|fault| {
            let text = format!("in etcd {version}, {fault}");
            Problem::of_cluster(ProblemCode::VersionFault, text).advising(&remedy)
        }));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn codes(first: &str, last: &str) -> String {
        let [first, last] = [first, last].map(|lines| {
            let page = format!(
                "etcd_mvcc_db_total_size_in_bytes 1\nprocess_start_time_seconds 0\n{lines}"
            );
            Metrics::parse(&page).unwrap()
        });
        let notes = of_metrics(
            "n1",
            &first,
            &last,
            |_| "n2".to_owned(),
            UNIX_EPOCH + Duration::from_secs(48 * 3600),
        );
        assert!(
            notes.iter().all(|it| it.code != ProblemCode::SlowPeer || it.text.contains("to n2"))
        );
        Vec::from_iter(notes.iter().map(|it| it.code.as_str())).join(" ")
    }

    #[test]
    fn a_long_history_does_not_hide_the_present() {
        for (name, bound, code) in [
            ("disk_wal_fsync_duration", SYNC_BOUND, "disk-latency"),
            ("disk_backend_commit_duration", COMMIT_BOUND, "disk-latency"),
            ("network_peer_round_trip_time", ROUND_TRIP_BOUND, "slow-peer"),
        ] {
            let page = |fast: u32, slow: u32| {
                let series = format!("etcd_{name}_seconds_bucket{{To=\"a\",le=");
                format!("{series}\"{bound}\"}} {fast}\n{series}\"+Inf\"}} {}\n", fast + slow)
            };
            assert_eq!(codes(&page(9000, 0), &page(9000, 2)), code);
            assert_eq!(codes(&page(20, 90), &page(20, 90)), code);
            let half = codes(&page(4, 4), &page(5, 5));
            assert_eq!(half, if code == "slow-peer" { "" } else { code });
            assert_eq!(codes(&page(9000, 20), &page(9100, 22)), "");
        }
    }

    #[test]
    fn counts_are_noted_only_if_they_are_unusual() {
        for (lines, expected) in [
            ("etcd_server_leader_changes_seen_total 7", ""),
            ("etcd_server_leader_changes_seen_total 9", "frequent-elections"),
            ("etcd_debugging_mvcc_watcher_total 1.212e+04", "many-watchers"),
            ("etcd_debugging_lease_granted_total 20000", "many-leases"),
            (
                "etcd_debugging_lease_granted_total 20000\netcd_debugging_lease_revoked_total 19000",
                "",
            ),
        ] {
            assert_eq!(codes(lines, lines), expected, "{lines}");
        }
        let logins =
            |count| format!("grpc_server_started_total{{grpc_method=\"Authenticate\"}} {count}");
        assert_eq!([904, 940].map(|it| codes(&logins(900), &logins(it))), ["", "many-logins"]);
        let lagging = |lag| MemberReport { lag: Some(lag), ..MemberReport::default() };
        assert_eq!(of_members(&[LAG_MIN - 1, LAG_MIN].map(lagging)).len(), 1);
    }
}
