//! The probe task of one node, which polls a linearizable read, the member's status and the
//! manager's permissions. It polls fast during a start or a change, and otherwise once a second.
//!
//! The submodules examine the node's metrics, its binary and, after a failed start, its files.

pub(crate) mod alarms;
pub(crate) mod failed_start;
mod growth;
pub(crate) mod key_space;
pub(crate) mod measures;
pub(crate) mod programs;
mod shared_port;
pub(crate) mod stock_directories;

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use base::versions::{Capability, Release};
use client::{Client, ClientError, ClientOptions, Credential, MemberStatus};
use futures::future::join_all;
use plan::{Fact, NodeObservation, Process};
use supervise::{NodeState, RunRecord};
use tokio::{sync::watch, time::Instant};

use crate::{
    committed_spec::CommittedSpec,
    member_client::{self, ConnectError, advertised_url, client_url},
    probe::{measures::Measures, shared_port::SharedPort},
};

/// Poll interval while a newly started node is not ready.
const PAUSE_STARTING: Duration = Duration::from_millis(15);
/// The interval after `FAST_POLLS` such polls, while a change is in progress.
const PAUSE_SLOW_START: Duration = Duration::from_millis(100);
const FAST_POLLS: u32 = 200;
/// Poll interval while a change is in progress.
const PAUSE_HOT: Duration = Duration::from_millis(100);
const PAUSE_IDLE: Duration = Duration::from_millis(1000);
/// TLS connections are renewed at this age, to test that new handshakes still succeed.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(20);
/// Request timeout.
const ANSWER_MAX: Duration = Duration::from_secs(3);
const OPTIONS: ClientOptions =
    ClientOptions { connect_timeout: Duration::from_secs(1), request_timeout: ANSWER_MAX };
/// Consecutive failures after which a healthy node counts as unhealthy. One lost packet is
/// tolerated.
const FAILURES_MAX: u32 = 2;
/// Interval between permission checks. It is long because refused requests count as errors in the
/// member's metrics.
const RIGHTS_PAUSE: Duration = Duration::from_secs(600);
/// The interval while a permission is missing or unknown.
const RIGHTS_PAUSE_MISSING: Duration = Duration::from_secs(5);
/// The interval during a change, because the operator may have just granted the permission.
const RIGHTS_PAUSE_HOT: Duration = Duration::from_secs(1);
const NOT_ASKED: &str = "the user's permissions have not been checked yet";

/// Whether a change to the cluster is in progress, which calls for fresher results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProbeSchedule {
    Idle,
    Hot,
}

/// The manager's permissions in etcd, as of the last check.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rights {
    /// Why membership changes would be refused.
    missing: Option<String>,
    /// The time of the last check, and how long its result is valid.
    requested: Option<(Instant, Duration)>,
    /// The user that was checked; `None` if the manager is anonymous or identified by its
    /// certificate.
    credential: Option<Arc<Credential>>,
}

impl Rights {
    /// Checks the permissions again if the last result is outdated. `refusal` is the error, if any,
    /// with which a healthy member refused the probe's read.
    async fn observe(
        &self,
        client: &Client,
        credential: Option<Arc<Credential>>,
        refusal: Option<ClientError>,
        run: &RunRecord,
        schedule: ProbeSchedule,
    ) -> Self {
        let is_same = self.is_of(credential.as_ref());
        let is_recent = |(at, holds): (Instant, Duration)| {
            at.elapsed()
                < if schedule == ProbeSchedule::Hot { holds.min(RIGHTS_PAUSE_HOT) } else { holds }
        };
        if refusal.is_none() && is_same && self.requested.is_some_and(is_recent) {
            return self.clone();
        }
        let explain = |refusal| member_client::explain_refusal(&refusal, &run.launch);
        let (missing, holds) = match refusal {
            Some(refusal) => (Some(explain(refusal)), Duration::ZERO),
            None if credential.is_none() && !is_secure(run) => (None, RIGHTS_PAUSE),
            None => match client.missing_rights().await {
                Ok(None) => (None, RIGHTS_PAUSE),
                Ok(Some(missing)) => (Some(explain(missing)), RIGHTS_PAUSE_MISSING),
                Err(_) if is_same => (self.missing.clone(), RIGHTS_PAUSE_MISSING),
                Err(_) => return self.clone(),
            },
        };
        Self { missing, requested: Some((Instant::now(), holds)), credential }
    }

    /// The permissions that `credential` lacks; `None` if it lacks none, or before the first check.
    pub(crate) fn fact(&self, credential: Option<&Arc<Credential>>) -> Option<Fact<String>> {
        self.requested?;
        if self.is_of(credential) {
            return self.missing.clone().map(Fact::Known);
        }
        Some(Fact::Unknown(NOT_ASKED.to_owned()))
    }

    /// Whether a permission is missing, which implies that authentication is on.
    pub(crate) fn is_refused(&self) -> bool {
        self.missing.is_some()
    }

    /// Whether the difference matters for planning.
    fn differ(&self, other: &Self) -> bool {
        self.missing != other.missing || !self.is_of(other.credential.as_ref())
    }

    fn is_of(&self, credential: Option<&Arc<Credential>>) -> bool {
        self.credential.as_ref().map(Arc::as_ptr) == credential.map(Arc::as_ptr)
    }
}

/// The latest results of probing a node.
#[derive(Debug, Clone)]
pub struct Probe {
    /// The run that was probed; `None` while no process is running.
    pub(crate) run: Option<u64>,
    /// Whether this run has ever answered a linearizable read.
    pub(crate) was_ready: bool,
    /// When it first did.
    pub(crate) ready_at: Option<Instant>,
    /// The ends of the first and the latest of the consecutive status requests that timed out.
    silence: Option<(Instant, Instant)>,
    /// The result of the linearizable read.
    pub(crate) read: Fact<Result<(), String>>,
    /// The start time of the latest successful linearizable read.
    pub(crate) read_at: Option<Instant>,
    pub(crate) status: Fact<MemberStatus>,
    pub(crate) rights: Rights,
    pub(crate) measures: Measures,
    /// The connection that has just answered. `None` during a change, which must also test new ones.
    pub(crate) client: Option<Client>,
}

impl Probe {
    /// The node's term, and the leader that it reports.
    #[must_use]
    pub fn leader(&self) -> Option<(base::Term, base::MemberId)> {
        let status = self.status.known()?;
        Some((status.term, status.leader?))
    }

    /// For how long every status request has timed out.
    #[must_use]
    pub fn silent_for(&self) -> Duration {
        self.silence.map_or(Duration::ZERO, |(first, last)| last - first)
    }

    fn none(reason: &str) -> Self {
        Self {
            run: None,
            was_ready: false,
            ready_at: None,
            silence: None,
            read: Fact::Unknown(reason.to_owned()),
            read_at: None,
            status: Fact::Unknown(reason.to_owned()),
            rights: Rights::default(),
            measures: Measures::default(),
            client: None,
        }
    }

    /// Whether the difference matters for planning.
    fn differs(&self, other: &Self) -> bool {
        let leader = |probe: &Self| probe.status.known().and_then(|status| status.leader);
        self.run != other.run
            || self.was_ready != other.was_ready
            || self.read != other.read
            || leader(self) != leader(other)
            || self.rights.differ(&other.rights)
    }
}

/// The inputs of a probe task.
#[derive(Debug)]
pub(crate) struct Subject {
    pub(crate) node: watch::Receiver<NodeState>,
    /// Whether a change is in progress.
    pub(crate) hot: watch::Receiver<bool>,
    /// Incremented when a result that matters for planning changes.
    pub(crate) changes: Arc<watch::Sender<u64>>,
    /// Supplies the manager's etcd user.
    pub(crate) desired: Weak<CommittedSpec>,
}

impl Subject {
    /// The other nodes' client URLs, for logging in. Empty if the spec has no `[auth]`.
    fn others(&self, run: &RunRecord) -> Vec<String> {
        let spec = self.desired.upgrade().and_then(|desired| desired.spec().ok().flatten());
        let Some(spec) = spec.filter(|spec| spec.auth.is_some()) else { return Vec::new() };
        let own = advertised_url(&run.launch);
        let urls = spec.nodes.iter().filter_map(|node| node.advertise_client_urls.first());
        urls.filter(|url| Some(*url) != own.as_ref() && url.starts_with("http")).cloned().collect()
    }
}

/// Spawns the probe task. It exits when the node's supervisor does, or when all receivers are
/// dropped.
pub(crate) fn begin(subject: Subject) -> watch::Receiver<Probe> {
    let (publish, probe) = watch::channel(Probe::none("not checked yet"));
    tokio::spawn(run(subject, publish));
    probe
}

async fn run(mut subject: Subject, publish: watch::Sender<Probe>) {
    let mut connection: Option<(u64, Client)> = None;
    let mut warning = String::new();
    let (mut observed, mut probes) = (0, 0u32);
    let mut failures = 0u32;
    let mut alarms = alarms::QuotaAlarms::default();
    let mut port = SharedPort::default();
    let mut connected_at = Instant::now();
    let measures = measures::begin(subject.node.clone());
    while !publish.is_closed() {
        let running = subject.node.borrow_and_update().phase.running().cloned();
        let Some(run) = running else {
            connection = None;
            announce(&subject, &publish, Probe::none("the process is not running"));
            if subject.node.changed().await.is_err() {
                return;
            }
            continue;
        };
        if connection.as_ref().is_none_or(|(number, _)| *number != run.run) {
            match connect(&run, &subject.others(&run)) {
                Ok(connected) => {
                    (connection, connected_at) = (Some(connected), Instant::now());
                }
                // Retried at the next poll, because the files may still be on their way.
                Err(reason) => (connection, warning) = (None, reason.to_string()),
            }
            if run.run != observed {
                (observed, probes, failures) = (run.run, 0, 0);
                port.begin_run();
                announce(&subject, &publish, first_probe(&run));
            }
        }
        if is_secure(&run) && connected_at.elapsed() > CONNECTION_AGE_MAX {
            connected_at = Instant::now();
            connection = connect(&run, &subject.others(&run)).ok().or(connection);
        }
        let last = publish.borrow().clone();
        let probe = match &connection {
            Some((_, client)) => {
                let credential = subject.desired.upgrade().and_then(|it| it.credential());
                let schedule =
                    if *subject.hot.borrow() { ProbeSchedule::Hot } else { ProbeSchedule::Idle };
                let client = client.clone().with_credential(credential.clone());
                let mut probe =
                    probe_once(&client, credential, &run, schedule, &last, &mut failures).await;
                if let Fact::Known(status) = &mut probe.status {
                    alarms.add_to(status, &client).await;
                }
                Box::pin(port.check(&mut probe, &run)).await;
                probe
            }
            None => Probe { run: Some(run.run), ..Probe::none(&warning) },
        };
        let probe = Probe { measures: *measures.borrow(), ..probe };
        let pause = pause(&probe, probes, *subject.hot.borrow());
        probes = probes.saturating_add(1);
        announce(&subject, &publish, probe);
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            changed = subject.node.changed() => if changed.is_err() { return },
            _ = subject.hot.changed() => {}
        }
    }
}

/// Probes once, for planning without an agent.
pub(crate) async fn once(run: Option<&RunRecord>, credential: Option<Arc<Credential>>) -> Probe {
    let Some(run) = run else { return Probe::none("the process is not running") };
    match connect(run, &[]) {
        Ok((_, client)) => {
            probe_once(&client, credential, run, ProbeSchedule::Hot, &first_probe(run), &mut 0)
                .await
        }
        Err(reason) => Probe { run: Some(run.run), ..Probe::none(&reason.to_string()) },
    }
}

fn first_probe(run: &RunRecord) -> Probe {
    Probe { run: Some(run.run), ..Probe::none("the process has just started") }
}

fn connect(run: &RunRecord, others: &[String]) -> Result<(u64, Client), ConnectError> {
    if client_url(&run.launch).is_none() {
        return Err(ConnectError::NoTcpUrl);
    }
    Ok((run.run, member_client::probe_client(&run.launch, others, OPTIONS)?))
}

async fn probe_once(
    client: &Client,
    credential: Option<Arc<Credential>>,
    run: &RunRecord,
    schedule: ProbeSchedule,
    last: &Probe,
    failures: &mut u32,
) -> Probe {
    let client = client.clone().with_credential(credential.clone());
    let (started, mut read_at) = (Instant::now(), last.read_at);
    let timed_status = async { (client.status().await, Instant::now()) };
    let (read, (status, ended)) = futures::join!(client.health(), timed_status);
    let is_silent = status.as_ref().is_err_and(|error| is_timeout(error, ended - started));
    // A learner serves no linearizable read: it is ready when it follows a leader.
    let follows = status.as_ref().is_ok_and(|status| status.is_learner && status.leader.is_some());
    let mut rights = last.rights.clone();
    let read = match read {
        Err(_) if follows => {
            *failures = 0;
            Ok(())
        }
        Ok(health) => {
            *failures = 0;
            read_at = Some(started);

            rights = rights.observe(&client, credential, health.refusal, run, schedule).await;
            Ok(())
        }
        Err(error) => {
            *failures = failures.saturating_add(1);
            Err(error.to_string())
        }
    };
    let spared = *failures > 0 && *failures < FAILURES_MAX && last.read == Fact::Known(Ok(()));
    Probe {
        run: Some(run.run),
        was_ready: last.was_ready || read.is_ok(),
        ready_at: last.ready_at.or_else(|| read.is_ok().then_some(ended)),
        silence: is_silent.then(|| (last.silence.map_or(ended, |(first, _)| first), ended)),
        read: Fact::Known(if spared { Ok(()) } else { read }),
        read_at,
        status: match status {
            Ok(status) => Fact::Known(status),
            Err(error) => Fact::Unknown(error.to_string()),
        },
        rights,
        measures: Measures::default(),
        client: (*failures == 0 && schedule == ProbeSchedule::Idle).then_some(client),
    }
}

/// Whether the process ignored a status request. A TLS error ends a connection attempt before its
/// time limit, and a login follows an answer.
fn is_timeout(error: &ClientError, took: Duration) -> bool {
    match error {
        ClientError::Deadline { call: "status", .. } => true,
        ClientError::Unreachable { .. } | ClientError::Lost { .. } => {
            took >= OPTIONS.connect_timeout
        }
        _ => false,
    }
}

fn is_secure(run: &RunRecord) -> bool {
    client_url(&run.launch).is_some_and(|url| url.starts_with("https://"))
}

fn pause(probe: &Probe, probes: u32, hot: bool) -> Duration {
    match (probe.was_ready, hot) {
        (false, _) if probes < FAST_POLLS => PAUSE_STARTING,
        (false, true) => PAUSE_SLOW_START,
        (false, false) => PAUSE_IDLE,
        (true, true) => PAUSE_HOT,
        (true, false) => PAUSE_IDLE,
    }
}

fn announce(subject: &Subject, publish: &watch::Sender<Probe>, probe: Probe) {
    let changed = publish.borrow().differs(&probe);
    publish.send_replace(probe);
    if changed {
        subject.changes.send_modify(|count| *count = count.wrapping_add(1));
    }
}

/// Asks whether authentication is on, before an upgrade from 3.4 or earlier, a switch to `etcd-node`,
/// or a change that leaves the manager without a user.
/// Nothing else reveals this when the manager is identified by its certificate, or after the operator
/// has disabled authentication for the upgrade.
pub(crate) async fn ask_for_auth(nodes: &mut [NodeObservation], spec: &spec::ClusterSpec) {
    let matters = |node: &&mut NodeObservation| {
        let release = node.status.known().and_then(|status| Release::parse(&status.version));
        // With authentication, `etcd-node` would no longer serve the member's v2 keys.
        let switches = node.is_program_ours && node.changes_format();
        node.loses_manager_user(spec)
            || release.is_some_and(|it| {
                !it.can(Capability::AuthStatus) || switches && it.can(Capability::V2Keys)
            })
    };
    let requested = nodes.iter_mut().filter(matters).map(|node| async {
        let Fact::Known(Process::Running(run)) = &node.process else { return };
        let Ok(client) = member_client::probe_client(&run.launch, &[], OPTIONS) else { return };
        // The request fails during an election, so retry.
        let answer = async {
            loop {
                match client.has_auth().await {
                    Ok(has_auth) => return has_auth,
                    Err(_) => tokio::time::sleep(PAUSE_HOT).await,
                }
            }
        };
        node.has_auth = tokio::time::timeout(ANSWER_MAX, answer).await.unwrap_or(node.has_auth);
    });
    join_all(requested).await;
}

/// Marks missing permissions as unknown, for a draft that names a different user.
pub(crate) fn forget_rights(nodes: &mut [NodeObservation]) {
    for missing in nodes.iter_mut().filter_map(|node| node.missing_rights.as_mut()) {
        *missing = Fact::Unknown(NOT_ASKED.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_and_authentication_errors_are_not_timeouts() {
        let late =
            |call| ClientError::Deadline { call, endpoint: String::new(), limit: ANSWER_MAX };
        assert!(is_timeout(&late("status"), ANSWER_MAX));
        assert!(!is_timeout(&late("authenticate"), ANSWER_MAX));
        assert!(!is_timeout(&ClientError::NoUser, ANSWER_MAX));
        let failed = ClientError::Unreachable {
            call: "status",
            endpoint: String::new(),
            reason: String::new(),
        };
        assert!(is_timeout(&failed, ANSWER_MAX) && !is_timeout(&failed, PAUSE_HOT));
    }

    #[test]
    fn a_node_is_polled_fast_only_while_starting_or_changing() {
        let fresh = Probe::none("x");
        assert_eq!(pause(&fresh, 0, false), PAUSE_STARTING);
        assert_eq!(pause(&fresh, FAST_POLLS, false), PAUSE_IDLE);
        let ready = Probe { was_ready: true, ..fresh };
        assert_eq!(pause(&ready, 0, false), PAUSE_IDLE);
        assert_eq!(pause(&ready, 0, true), PAUSE_HOT);
    }
}
