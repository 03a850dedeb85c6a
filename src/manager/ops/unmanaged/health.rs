//! `status` and `doctor` by endpoints. They take no snapshot, and only `doctor` computes hashes.

pub(super) mod certificates;
mod clients;
mod hashes;
mod links;
mod members;
mod peers;
mod remedy;
mod sample;
mod unanswered;

use std::time::{Duration, SystemTime};

use agent::doctor::{Check, CheckStatus, Finding, metrics::Metrics, rules};
use base::layout::printable;
use client::Member;
use futures::future::join_all;
use host::{
    Counters, MemberHealth, MemberReport, MemberState, RaftRole,
    problem::{Area, Problem, ProblemCode, Subject},
};
use serde::Serialize;

pub(super) use self::peers::Own;
pub use self::remedy::advice;
use self::{
    links::DownLinks,
    members::{member_problems, not_checked},
    remedy::remedy,
    sample::{Sample, Window},
};
use crate::{
    doctor::Diagnosis,
    endpoints::{EndpointOptions, answer::MemberAnswer, view::ClusterView},
    outcome::Failure,
};

/// Automatic compaction first runs after its retention period, which the API does not report.
const COMPACTION_WAIT: Duration = Duration::from_secs(24 * 3600);

/// The document of `status --endpoints`.
#[derive(Debug, Default, Serialize)]
pub struct UnmanagedStatus {
    schema: u32,
    pub cluster_id: String,
    /// 0 if the member list cannot be read, as behind a grpc-proxy.
    pub voters: usize,
    pub healthy_voters: usize,
    /// The voters that were not asked.
    pub unknown_voters: usize,
    /// The unknown voters that have no URL of their own, but are connected to a healthy member.
    pub connected_voters: usize,
    /// How many more voters may fail; `None` if that is unknown, or there is no quorum.
    pub tolerance: Option<usize>,
    pub members: Vec<MemberReport>,
    /// The most serious first.
    pub problems: Vec<Problem>,
    pub not_checked: Vec<Finding>,
}

/// Spends at most a quarter of `limit` on sampling a disk, and another on confirming a failed link.
pub async fn status(
    options: &EndpointOptions,
    metrics_urls: &[String],
    limit: Duration,
    now: SystemTime,
) -> Result<UnmanagedStatus, Failure> {
    let view = match Box::pin(ClusterView::survey(options)).await {
        Ok(view) => view,
        Err(failure) => {
            return Box::pin(unanswered::leaderless(options, metrics_urls)).await.ok_or(failure);
        }
    };
    let window = Window::AtMost(rules::WINDOW.min(limit / 4));
    Ok(Box::pin(observe(&view, options, metrics_urls, window, now)).await.0)
}

/// Adds the checks that cost more, or that etcd logs as rejected connections.
pub async fn diagnose(
    options: &EndpointOptions,
    metrics_urls: &[String],
    now: SystemTime,
) -> Result<Diagnosis, Failure> {
    Box::pin(diagnose_from(options, metrics_urls, None, now)).await.map(|it| it.0)
}

/// `own` is the member on this host. Also returns whether that is healthy.
pub(super) async fn diagnose_from(
    options: &EndpointOptions,
    metrics_urls: &[String],
    own: Option<&Own>,
    now: SystemTime,
) -> Result<(Diagnosis, bool), Failure> {
    let view = match Box::pin(ClusterView::survey(options)).await {
        Ok(view) => view,
        Err(failure) => {
            let status = Box::pin(unanswered::leaderless(options, metrics_urls)).await;
            let waiting = Box::pin(peers::without_quorum(options, own)).await;
            let empty = || UnmanagedStatus { schema: 1, ..UnmanagedStatus::default() };
            let mut status = status.or_else(|| (!waiting.is_empty()).then(empty)).ok_or(failure)?;
            let is_known = |it: &Problem| status.problems.iter().any(|known| known.code == it.code);
            let new = Vec::from_iter(waiting.into_iter().filter(|it| !is_known(it)));
            status.extend(new);
            return Ok((conclude(status, Vec::new(), Vec::new()), false));
        }
    };
    let (mut status, mut findings, mut notes) =
        Box::pin(observe(&view, options, metrics_urls, Window::Whole(rules::WINDOW), now)).await;
    notes.extend(rules::of_members(&status.members));
    notes.extend(Box::pin(clients::notes(&view, options)).await);
    let mut problems = rules::of_versions(status.members.iter());
    if options.discovers_members {
        for found in Box::pin(peers::compare(&view, options, own)).await {
            if found.is_failure() { &mut problems } else { &mut notes }.push(found);
        }
    }
    if status.voters > 1 && view.healthy_voters().count() > 1 {
        match Box::pin(hashes::compare(&view)).await {
            Ok(finding) => findings.push(finding),
            Err(found) => found.into_iter().for_each(|it| status.add(it)),
        }
    }
    let of_peers = certificates::of_peers(&view, options, now).await;
    for outcome in certificates::of_files(options, now).into_iter().chain(of_peers) {
        match outcome {
            Ok(finding) => findings.push(finding),
            Err(problem) => problems.push(*problem),
        }
    }
    let has_failure = status.problems.iter().chain(&problems).any(Problem::is_failure);
    if status.healthy_voters == status.voters && !has_failure {
        findings.push(Finding::passed(Check::Cluster, status.summary()));
    }
    let exposed = view.members.iter().filter(|member| {
        member.client_urls.iter().chain(&member.peer_urls).any(|it| spec::is_exposed_plaintext(it))
    });
    let exposed = Vec::from_iter(exposed.map(|member| view.name_of(member.id)));
    let remedy = "configure TLS for clients and peers, or adopt the cluster and turn it on there (docs/access/tls.md)";
    findings.extend(crate::doctor::exposure::plaintext(&exposed, remedy));
    let mut open = Vec::new();
    for MemberAnswer { reader, .. } in view.healthy_voters() {
        let url = reader.url.as_str();
        match Box::pin(reader.admits_anonymous(options)).await {
            Some(true) => open.push(url),
            Some(false) => findings
                .push(Finding::passed(Check::Cluster, format!("{url} rejects anonymous clients"))),
            None => {
                let text = format!("{url} gave no clear answer to an anonymous client");
                findings.push(Finding::not_checked(Check::Cluster, text, "run `doctor` again"));
            }
        }
    }
    if !open.is_empty() {
        let text = format!("clients need no certificate or password at {}", open.join(", "));
        status.add(Problem::of_cluster(ProblemCode::AuthenticationOff, text));
    }
    status.extend(problems);
    let serves = |it: &MemberAnswer| it.fault.is_none() && options.urls.contains(&it.reader.url);
    Ok((conclude(status, findings, notes), view.answers.iter().any(serves)))
}

/// Adds the problems of `status`, and the checks that could not run.
fn conclude(status: UnmanagedStatus, mut findings: Vec<Finding>, notes: Vec<Problem>) -> Diagnosis {
    findings.extend(status.problems.iter().map(finding));
    findings.extend(status.not_checked);
    let on_host = crate::doctor::ON_HOST.into_iter().chain([Check::Settings]);
    let text = "a full check of the hosts needs an agent on each";
    let remedy = "check them on each host, or adopt the cluster (docs/start/adopt.md)";
    let has_certificate = findings
        .iter()
        .any(|it| it.check == Check::Certificates && it.result != CheckStatus::NotChecked);
    let partly = "other clients' certificates, and the CA files on the hosts";
    findings.extend(on_host.map(|check| {
        let is_partial = has_certificate && check == Check::Certificates;
        Finding::not_checked(check, if is_partial { partly } else { text }, remedy)
    }));
    Diagnosis::of_unmanaged(findings, status.problems, notes)
}

pub(super) fn finding(problem: &Problem) -> Finding {
    let check = match problem.code.area() {
        _ if problem.code == ProblemCode::CertificateRejected => Check::Certificates,
        Area::Disks => Check::Disks,
        Area::Certificates => Check::Certificates,
        _ => Check::Cluster,
    };
    let finding = if problem.is_failure() { Finding::problem } else { Finding::warning };
    let remedy = problem.remedy.as_ref().map_or_default(ToString::to_string);
    finding(check, format!("{} [{}]", problem.text, problem.code), remedy)
}

/// Also returns the checks that passed, and the notes from the metrics.
async fn observe(
    view: &ClusterView,
    options: &EndpointOptions,
    metrics_urls: &[String],
    window: Window,
    now: SystemTime,
) -> (UnmanagedStatus, Vec<Finding>, Vec<Problem>) {
    let (samples, certificates, others) = tokio::join!(
        join_all(view.answers.iter().map(|it| Sample::take(view, it, metrics_urls, window))),
        join_all(view.answers.iter().map(|it| it.reader.certificate())),
        unanswered::metrics(view, options, metrics_urls),
    );
    let (mut status, mut passed, mut notes) =
        (evaluate(view, &samples, &others), Vec::new(), Vec::new());
    let is_unused = |url: &&String| samples.iter().flatten().all(|it| it.url != **url);
    for url in metrics_urls.iter().filter(is_unused).filter(|_| samples.iter().any(Option::is_none))
    {
        let text = format!("{url} did not return the metrics of a member that answered");
        let remedy = "compare --metrics-urls with etcd's --listen-metrics-urls, and check that this machine can reach that port";
        status.not_checked.insert(0, Finding::not_checked(Check::Cluster, text, remedy));
    }
    let (Window::AtMost(pause) | Window::Whole(pause)) = window;
    let down = DownLinks::confirmed(view, &samples, pause, now).await;
    down.problems(view).for_each(|it| status.add(it));
    if let Some(bound) = down.tolerance(view) {
        status.tolerance = status.tolerance.min(Some(bound));
    }
    if samples.iter().flatten().all(|it| it.last.is_younger_than(COMPACTION_WAIT, now)) {
        status.problems.retain(|it| it.code != ProblemCode::NoCompaction);
    }
    for (answer, sample) in view.answers.iter().zip(&samples) {
        let name = view.name_of(answer.status.member);
        notes.extend(sample.iter().flat_map(|it| {
            rules::of_metrics(&name, &it.first, &it.last, |id| view.name_of(id), now)
        }));
    }
    for (url, cause) in &view.unreachable {
        if !view.members.iter().any(|it| it.client_urls.contains(url)) {
            status.add(Problem::of_cluster(ProblemCode::MemberUnhealthy, cause));
        }
    }
    for (answer, certificate) in view.answers.iter().zip(certificates) {
        let name = view.name_of(answer.status.member);
        if let Some(certificate) = certificate {
            let text = format!("its server certificate expires at {}", certificate.expires());
            if certificate.is_near_expiry(now) {
                status.add(Problem::of_node(ProblemCode::CertificateWarning, &name, text));
            } else {
                passed.push(Finding::passed(Check::Certificates, format!("{name}: {text}")));
            }
        } else if answer.reader.has_tls() {
            let text = format!("{name}: its server certificate could not be read");
            status.not_checked.push(Finding::not_checked(
                Check::Certificates,
                text,
                "inspect the file in etcd's --cert-file",
            ));
        }
    }
    (status, passed, notes)
}

/// `samples` has one item for each answer. `others` are the metrics of members without one.
fn evaluate(view: &ClusterView, samples: &[Option<Sample>], others: &[Metrics]) -> UnmanagedStatus {
    let behind_proxy = view.answers.iter().filter(|_| view.members.is_empty()).map(|it| Member {
        id: it.status.member,
        name: String::new(),
        peer_urls: Vec::new(),
        client_urls: Vec::new(),
        is_learner: it.status.is_learner,
    });
    let listed = view.members.iter().cloned().chain(behind_proxy);
    let mut members = Vec::from_iter(listed.map(|it| member_report(view, &it, samples)));
    for member in &mut members {
        let mut pages = samples.iter().flatten().map(|it| &it.last).chain(others);
        let links =
            pages.find(|it| it.member == member.id).and_then(|it| links::describe(view, it));
        if let (Some(reason), Some(links)) = (&mut member.reason, links) {
            *reason = if links.starts_with(reason.as_str()) {
                links
            } else {
                format!("{reason}; {links}")
            };
        }
    }
    agent::clear_stale_leaders(&mut members);
    let mut status = UnmanagedStatus::new(view.id.to_string(), members);
    view.disagreements().into_iter().for_each(|it| status.add(it));
    let unknown =
        view.members.iter().zip(&status.members).filter(|it| it.1.health == MemberHealth::Unknown);
    let (hidden, unasked): (Vec<&Member>, Vec<&Member>) =
        unknown.map(|it| it.0).partition(|it| view.hidden.contains(&it.id));
    status.connected_voters = hidden
        .iter()
        .filter(|it| !it.is_learner && is_connected(view, it, samples) == Some(true))
        .count();
    for (members, text, remedy) in [
        (unasked, "not asked", "pass --cluster, or every member's URL to --endpoints"),
        (
            hidden,
            "not asked, because their client URL is a loopback address or leads to another member",
            "run this command on each member's host, or pass URLs that reach each member",
        ),
    ] {
        let names = Vec::from_iter(members.iter().map(|it| view.name_of(it.id))).join(", ");
        if !names.is_empty() {
            status.not_checked.insert(
                0,
                Finding::not_checked(Check::Cluster, format!("{names}: {text}"), remedy),
            );
        }
    }
    if view.members.is_empty() {
        (status.voters, status.healthy_voters, status.tolerance) = (0, 0, None);
        let (text, remedy) =
            ("a grpc-proxy hides the member list", "pass the members' own URLs to --endpoints");
        status.not_checked.insert(0, Finding::not_checked(Check::Cluster, text, remedy));
    }
    status
}

/// Whether a healthy member has a peer connection with a member that cannot be asked.
fn is_connected(view: &ClusterView, member: &Member, samples: &[Option<Sample>]) -> Option<bool> {
    let witnesses = view.answers.iter().zip(samples).filter(|it| it.0.fault.is_none());
    let lists = witnesses.flat_map(|it| it.1).map(|it| &it.last.peers).filter(|it| !it.is_empty());
    let seen = lists.map(|peers| peers.get(&member.id.to_string()) == Some(&true)).max();
    seen.filter(|_| view.hidden.contains(&member.id))
}

/// The smaller distance from the others' commit index at the two scrapes.
fn lag(own: &Sample, all: &[Option<Sample>]) -> Option<u64> {
    let behind = |at: fn(&Sample) -> Counters| {
        let furthest = all.iter().flatten().filter_map(|it| at(it).committed).max()?;
        Some(furthest.saturating_sub(at(own).applied?))
    };
    behind(|it| it.first.counters).min(behind(|it| it.last.counters))
}

fn member_report(view: &ClusterView, member: &Member, samples: &[Option<Sample>]) -> MemberReport {
    let listed = MemberReport {
        name: view.name_of(member.id),
        id: Some(member.id.to_string()),
        client_urls: member.client_urls.clone(),
        peer_urls: member.peer_urls.clone(),
        state: MemberState::Unknown,
        role: member.is_learner.then_some(RaftRole::Learner),
        ..MemberReport::default()
    };
    let found = view.answers.iter().zip(samples).find(|it| it.0.status.member == member.id);
    let Some((MemberAnswer { status, fault, .. }, sample)) = found else {
        let failed = view.unreachable.iter().find(|(url, _)| member.client_urls.contains(url));
        let (health, reason) = match failed {
            Some((_, cause)) => (MemberHealth::Unreachable, Some(cause.clone())),
            None if member.name.is_empty() => {
                (MemberHealth::Unreachable, Some("it has never started".to_owned()))
            }
            None if is_connected(view, member, samples) == Some(false) => (
                MemberHealth::Unreachable,
                Some("no member that answered is connected to it".to_owned()),
            ),
            None => (MemberHealth::Unknown, None),
        };
        return MemberReport { health, reason, ..listed };
    };
    let counters = sample.as_ref().map_or_default(|it| it.last.counters);
    let role = if status.leader == Some(member.id) { RaftRole::Leader } else { RaftRole::Follower };
    let is_outvoted = view.suspects.are_outvoted && view.suspects.members.contains(&member.id);
    MemberReport {
        state: MemberState::Running,
        health: if fault.is_some() || is_outvoted {
            MemberHealth::Unhealthy
        } else {
            MemberHealth::Healthy
        },
        reason: fault.clone(),
        role: listed.role.or(Some(role)),
        term: Some(status.term.get()),
        index: Some(status.commit.get()),
        applied: Some(status.applied.get()),
        revision: Some(status.revision.get()),
        db_bytes: Some(status.db_bytes),
        db_in_use_bytes: Some(status.db_in_use_bytes),
        quota_bytes: counters.quota_bytes.or(status.quota_bytes),
        lag: sample.as_ref().and_then(|it| lag(it, samples)),
        compact_revision: counters.compacted,
        fsync_ms: sample.as_ref().and_then(Sample::fsync).map(base::millis),
        version: Some(printable(&status.version)),
        errors: status.errors.iter().map(|it| printable(it)).collect(),
        ..listed
    }
}

impl UnmanagedStatus {
    fn new(cluster_id: String, mut members: Vec<MemberReport>) -> Self {
        let voting = || members.iter().filter(|it| !it.is_learner());
        let count = |health: MemberHealth| voting().filter(|it| it.health == health).count();
        let (voters, healthy_voters, unknown_voters) =
            (voting().count(), count(MemberHealth::Healthy), count(MemberHealth::Unknown));
        let majority = voters / 2 + 1;
        let mut status = Self {
            schema: 1,
            cluster_id,
            voters,
            healthy_voters,
            unknown_voters,
            tolerance: healthy_voters.checked_sub(majority).filter(|_| unknown_voters == 0),
            not_checked: members.iter().filter_map(not_checked).collect(),
            members: members.clone(),
            ..Self::default()
        };
        let corrupt = members.iter().flat_map(|it| &it.errors).find(|it| it.contains("CORRUPT"));
        if let Some(alarm) = corrupt {
            let text = format!("etcd has found that the members' data differs ({alarm})");
            status.add(Problem::of_cluster(ProblemCode::CorruptAlarm, text));
        } else if healthy_voters == 0 {
            // Voters that this machine cannot reach may have a quorum among themselves.
            let may_serve = voters - count(MemberHealth::Unhealthy) >= majority;
            let code = if may_serve { ProblemCode::QuorumUnknown } else { ProblemCode::NoQuorum };
            status.add(Problem::of_cluster(code, "no voter that answered has a quorum"));
        } else if voters >= 3 && healthy_voters + unknown_voters <= majority {
            status.add(Problem::of_cluster(
                ProblemCode::NoRedundancy,
                "the cluster may not survive another failure",
            ));
        }
        member_problems(&members).into_iter().for_each(|it| status.add(it));
        // As in etcd's `/health`, a member that rejects writes is unhealthy, although it votes.
        let is_full =
            |it: &&mut MemberReport| it.is_healthy() && host::reports_full_quota(&it.errors);
        for member in members.iter_mut().filter(is_full) {
            member.health = MemberHealth::Unhealthy;
            status.healthy_voters -= usize::from(!member.is_learner());
        }
        Self { members, ..status }
    }

    /// Whether some voter's health is unknown.
    pub const fn is_incomplete(&self) -> bool {
        self.voters == 0 || self.unknown_voters > self.connected_voters
    }

    fn add(&mut self, problem: Problem) {
        let is_subject = |it: &&MemberReport| problem.subject == Subject::Node(it.name.clone());
        let remedy = remedy(&problem.code, self.members.iter().find(is_subject));
        self.extend([problem.advising(remedy)]);
    }

    fn extend(&mut self, advised: impl IntoIterator<Item = Problem>) {
        self.problems.extend(advised);
        self.problems.sort_by_key(|it| std::cmp::Reverse((it.severity, it.is_failure())));
    }

    pub fn summary(&self) -> String {
        let Self { cluster_id, voters, healthy_voters, .. } = self;
        if self.members.is_empty() {
            return "the cluster cannot be read".to_owned();
        }
        if *voters == 0 {
            let verb = if self.members.iter().any(|it| it.reason.is_none()) {
                "serves"
            } else {
                "serves no"
            };
            return format!("cluster {cluster_id}: {verb} reads through a proxy");
        }
        let has = |code: ProblemCode| self.problems.iter().any(|it| it.code == code);
        let rest = match (self.tolerance, self.unknown_voters) {
            _ if has(ProblemCode::ClusterSplit) => ", SPLIT".to_owned(),
            _ if has(ProblemCode::MemberDivergent) || has(ProblemCode::DataDisputed) => {
                ", DATA DIFFERS".to_owned()
            }
            _ if has(ProblemCode::CorruptAlarm) => ", NO WRITES (CORRUPT alarm)".to_owned(),
            (Some(_), _) if has(ProblemCode::QuotaFull) => {
                ", NO WRITES (space quota full)".to_owned()
            }
            (Some(0), _) => ", survives no further failure".to_owned(),
            (Some(1), _) => ", survives 1 failure".to_owned(),
            (Some(more), _) => format!(", survives {more} failures"),
            (None, 0) => String::new(),
            (None, unknown) if unknown == self.connected_voters => {
                format!(", {unknown} more connected")
            }
            (None, unknown) => format!(", {unknown} not asked"),
        };
        format!("cluster {cluster_id}: {healthy_voters} of {voters} voters healthy{rest}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(health: MemberHealth) -> MemberReport {
        MemberReport { health, ..MemberReport::default() }
    }

    fn codes(status: &UnmanagedStatus) -> String {
        Vec::from_iter(status.problems.iter().map(|it| it.code.as_str())).join(" ")
    }

    #[test]
    fn the_quorum_is_rated_by_the_members_that_answered() {
        for (health, tolerance, expected) in [
            ([MemberHealth::Healthy, MemberHealth::Healthy, MemberHealth::Healthy], Some(1), ""),
            ([MemberHealth::Healthy, MemberHealth::Healthy, MemberHealth::Unknown], None, ""),
            (
                [MemberHealth::Healthy, MemberHealth::Healthy, MemberHealth::Unreachable],
                Some(0),
                "no-redundancy",
            ),
            (
                [MemberHealth::Unhealthy, MemberHealth::Unknown, MemberHealth::Unreachable],
                None,
                "quorum-unknown",
            ),
            (
                [MemberHealth::Unhealthy, MemberHealth::Unhealthy, MemberHealth::Unknown],
                None,
                "no-quorum",
            ),
        ] {
            let status = UnmanagedStatus::new(String::new(), health.map(member).into());
            assert_eq!((status.tolerance, codes(&status).as_str()), (tolerance, expected));
        }
    }

    #[test]
    fn no_remedy_needs_an_agent() {
        let neglected = MemberReport {
            version: Some("3.5.1".to_owned()),
            db_bytes: Some(900 << 20),
            db_in_use_bytes: Some(1 << 20),
            quota_bytes: Some(1 << 30),
            revision: Some(members::REVISIONS_MIN),
            compact_revision: Some(0),
            fsync_ms: Some(500),
            errors: vec!["memberID:1 alarm:CORRUPT".to_owned()],
            ..member(MemberHealth::Healthy)
        };
        let other =
            MemberReport { version: Some("3.5.9".to_owned()), ..member(MemberHealth::Healthy) };
        let status = UnmanagedStatus::new(String::new(), vec![neglected, other]);
        assert_eq!(
            codes(&status),
            "corrupt-alarm quota-nearly-full slow-disk unsound-version fragmented no-compaction mixed-versions"
        );
        assert!(status.problems.iter().all(|it| !it.to_string().contains("etcd-manager")));
        assert!(status.summary().ends_with("(CORRUPT alarm)"));
        assert_eq!(status.not_checked.len(), 1, "the second member has no metrics");
    }
}
