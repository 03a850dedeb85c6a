//! Changes etcd's membership, then records the change in the control log. Each action can be
//! repeated after a crash at any point.

use std::{path::Path, time::Duration};

use base::{ErrorChain, MemberId};
use client::{ClientError, ClientOptions, Member};
use control::{Entry, Task};
use host::MembershipClient;
use plan::{Fact, NodeObservation, Process};
use spec::INCARNATION_FIRST;
use tokio::time::Instant;

use crate::{
    execute::{Step, error::StepError},
    hosts,
};

/// Request timeout for one membership change.
const CHANGE_MAX: Duration = Duration::from_secs(10);
/// A learner is in sync while it is at most this many entries behind the most advanced member.
const LAG_STEADY: u64 = 500;
/// How long to wait for etcd to consider all members connected.
const SETTLED_MAX: Duration = Duration::from_secs(20);
/// etcd's error texts until then.
const UNSETTLED: [&str; 2] =
    ["unhealthy cluster", "re-configuration failed due to not enough started members"];
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Step<'_> {
    /// Adds a learner, or reuses the one that a previous leader agent added without recording it.
    pub(crate) async fn add_learner(
        &self,
        node: &str,
        peer_urls: &[String],
    ) -> Result<String, StepError> {
        let client = self.voters_without("").await?;
        let before = client.member_list().await?;
        let waiting =
            before.iter().find(|it| it.client_urls.is_empty() && it.peer_urls == peer_urls);
        let (id, members) = match waiting {
            Some(member) => (member.id, before.clone()),
            None => self.retry_while_settling(|| client.member_add_learner(peer_urls)).await?,
        };
        let initial_cluster = initial_cluster(&members, id, node)?;
        let incarnation = self.spec.node(node).map_or(INCARNATION_FIRST, |node| node.incarnation);
        let node = node.to_owned();
        self.commit(Entry::Joined { node, member: id, incarnation, initial_cluster }).await?;
        self.cluster.learners.since(id, Instant::now());
        Ok(format!("member {id}"))
    }

    /// Whether the node has joined and has not been promoted yet.
    pub(super) fn is_learner(&self, node: &str) -> bool {
        let state = self.cluster.control.state();
        state.lineage().and_then(|lineage| lineage.joined.get(node)).is_some_and(|it| !it.votes)
    }

    /// Starts a learner. While a downgrade is pending, it joins on the cluster's release.
    pub(super) async fn start_learner(&self, node: &str) -> Result<String, StepError> {
        let state = self.cluster.control.state();
        let mut launch = None;
        if let Some(lineage) = state.lineage().filter(|_| state.has_pending_spec()) {
            let observation = hosts::observe(self.cluster, self.spec).await;
            launch = plan::spec_for_learner(self.spec, &observation, node).and_then(|spec| {
                Some(spec::launch(&spec, spec.node(node)?, lineage, &observation.manager))
            });
            // Otherwise its supervisor could get in first, with the settings that failed.
            if let Some(
                Process::Starting(_) | Process::BackingOff { .. } | Process::CrashLoop { .. },
            ) = observation.node(node).and_then(|it| it.process.known())
            {
                self.run_task(node, Task::Stop { for_good: false }).await?;
            }
        }
        self.start(node, None, launch).await
    }

    /// Waits until a learner is healthy. It must first receive the whole database, so
    /// `learner-limit` applies if that ends after `ready-timeout`.
    pub(super) async fn await_learner(
        &self,
        node: &str,
        leave: &(dyn Fn() -> bool + Send + Sync),
    ) -> Result<String, StepError> {
        let (id, now) = (self.recorded(node)?, Instant::now());
        let limit = self.cluster.learners.since(id, now) + self.spec.update.learner_limit;
        let limit = limit.max(now + self.spec.supervise.ready_timeout);
        match self.await_healthy_until(&[node.to_owned()], limit, leave).await {
            // The plan continues with the promotion, which removes a learner that is out of time.
            Err(StepError::Unhealthy { reasons, .. }) if Instant::now() >= limit => {
                Ok(format!("still not healthy: {reasons}"))
            }
            Err(StepError::Unhealthy { reasons: reason, .. }) => {
                let left = Duration::from_secs((limit - Instant::now()).as_secs());
                Err(StepError::NotPromotedYet { reason, left })
            }
            result => result,
        }
    }

    /// Promotes a learner once it has been in sync for `learner-steady`; etcd also checks. Removes
    /// it if it is behind, or etcd refuses, after `learner-limit`.
    pub(crate) async fn promote(&self, node: &str) -> Result<String, StepError> {
        let id = self.recorded(node)?;
        let mut client = self.voters_without("").await?;
        let limit =
            self.cluster.learners.since(id, Instant::now()) + self.spec.update.learner_limit;
        let mut steady_since = None;
        loop {
            let now = Instant::now();
            let mut why = match self.lag(node).await {
                Ok(lag) if lag <= LAG_STEADY => None,
                Ok(lag) => Some(format!("{lag} entries behind")),
                Err(error) => Some(error.to_string()),
            };
            let since = *steady_since.get_or_insert(now);
            if why.is_some() {
                steady_since = None;
            } else if now.duration_since(since) >= self.spec.update.learner_steady {
                let requested = client.member_promote(id).await;
                if requested.is_ok() || votes(&*client, id).await {
                    self.commit(Entry::Promoted { node: node.to_owned() }).await?;
                    self.cluster.learners.forget(id);
                    return Ok(format!("member {id} is now a voter"));
                }
                why = requested.err().map(|error| ErrorChain(&error).to_string());
                // etcd's leader may have changed. If no voter is available, keep the previous
                // client.
                client = self.voters_without("").await.unwrap_or(client);
            }
            // A learner that is in sync may complete `learner-steady`, however late it is.
            let is_overdue = now >= limit && why.is_some();
            if is_overdue || now >= self.deadline || self.should_leave() {
                let reason = why.unwrap_or_else(|| {
                    "the learner has not been in sync for long enough".to_owned()
                });
                if !is_overdue {
                    let left = Duration::from_secs(limit.saturating_duration_since(now).as_secs());
                    return Err(StepError::NotPromotedYet { reason, left });
                }
                return Err(self.evict(node, id, reason).await);
            }
            self.progress.waiting(why.unwrap_or_else(|| format!("{node} is in sync")));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes a learner that does not catch up, because it would block all other changes.
    async fn evict(&self, node: &str, id: MemberId, reason: String) -> StepError {
        let limit = self.spec.update.learner_limit;

        let out = async {
            self.remove_member(node, &id.to_string()).await?;
            self.archive(node).await
        };
        match out.await {
            Ok(_) => StepError::LearnerRemoved { limit, reason },
            Err(error) => StepError::LearnerNotRemoved { limit, reason, source: Box::new(error) },
        }
    }

    pub(crate) async fn remove_member(
        &self,
        node: &str,
        member: &str,
    ) -> Result<String, StepError> {
        let id = parse(member)?;
        let client = self.voters_without(node).await?;
        if let Err(error) = self.retry_while_settling(|| client.member_remove(id)).await {
            let members = client.member_list().await?;
            if members.iter().any(|member| member.id == id) {
                return Err(error);
            }
        }
        self.cluster.learners.forget(id);
        Ok(format!("member {id} was removed"))
    }

    pub(crate) async fn update_member(
        &self,
        member: &str,
        peer_urls: &[String],
    ) -> Result<String, StepError> {
        let id = parse(member)?;
        let client = self.voters_without("").await?;
        self.retry_while_settling(|| client.member_update(id, peer_urls)).await?;
        Ok(format!("member {id} now has the peer URLs {}", peer_urls.join(",")))
    }

    /// Stops a removed member, archives its directories and clears its record (R4, R10, R12).
    pub(crate) async fn archive(&self, node: &str) -> Result<String, StepError> {
        let (archived, reported) = self.put_in_archive(node).await?;
        self.commit(Entry::Left { node: node.to_owned(), archived }).await?;
        Ok(reported)
    }

    /// Archives the data of a node whose cluster is being destroyed (R4).
    pub(crate) async fn archived(&self, node: &str) -> Result<String, StepError> {
        let (archived, reported) = self.put_in_archive(node).await?;
        self.commit(Entry::Archived { node: node.to_owned(), archived }).await?;
        Ok(reported)
    }

    async fn put_in_archive(&self, node: &str) -> Result<(Option<String>, String), StepError> {
        let label = self.archive_label(node);
        let record = self.cluster.control.state().node(node).cloned().unwrap_or_default();
        // Finish an interrupted move first, so that all data ends up in one archive.
        if let Some((relocation, _)) = &record.moving {
            self.carry(node, relocation).await?;
        }
        let record = self.cluster.control.state().node(node).cloned().unwrap_or_default();
        let spec = self.spec.node(node);
        let text = |dir: &Path| dir.to_string_lossy().into_owned();
        let data_dir = record.data_dir.or_else(|| Some(text(&spec?.data_dir)));
        let wal_dir = record.wal_dir.or_else(|| Some(text(spec?.wal_dir.as_deref()?)));
        let path = match (&data_dir, &record.host) {
            (None, None) => String::new(),
            _ => self.run_task(node, Task::Archive { data_dir, wal_dir, label }).await?,
        };
        let archived = Some(path).filter(|path| !path.is_empty());
        let reported = archived.clone().unwrap_or_else(|| "no data to archive".to_owned());
        Ok((archived, reported))
    }

    /// Retries a membership change while etcd's strict reconfiguration check rejects it. etcd
    /// requires all members to have been connected for five seconds.
    async fn retry_while_settling<T, F>(&self, ask: impl Fn() -> F) -> Result<T, StepError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let deadline = self.deadline.min(Instant::now() + SETTLED_MAX);
        loop {
            let error = match ask().await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            if !is_settling(&error) || Instant::now() >= deadline || self.should_leave() {
                return Err(error.into());
            }
            self.progress.waiting("waiting until etcd considers all members connected".to_owned());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The name under which a node's data is archived.
    pub(crate) fn archive_label(&self, node: &str) -> String {
        let id = self.recorded(node).map_or_else(|_| "unknown".to_owned(), |id| id.to_string());
        format!("{node}-{id}")
    }

    fn recorded(&self, node: &str) -> Result<MemberId, StepError> {
        let state = self.cluster.control.state();
        let observed = state.node(node).and_then(control::NodeRecord::member);
        let member = observed.or_else(|| state.lineage()?.member(node));
        member.map(|(_, id)| id).ok_or_else(|| StepError::NoRecordedMember(node.to_owned()))
    }

    /// How many entries a node is behind the most advanced member.
    async fn lag(&self, node: &str) -> Result<u64, StepError> {
        let observation = hosts::observe(self.cluster, self.spec).await;
        let positions = |node: &NodeObservation| match &node.status {
            Fact::Known(status) => Ok((status.index.get(), status.applied.get())),
            Fact::Unknown(reason) => Err(StepError::StatusUnknown(reason.clone())),
        };
        let own = observation.node(node).ok_or(StepError::NotObserved)?;
        let (_, own) = positions(own)?;
        let furthest = observation.nodes.iter().filter_map(|node| Some(positions(node).ok()?.0));
        Ok(furthest.max().unwrap_or(0).saturating_sub(own))
    }

    /// A client for the voters other than `node`.
    async fn voters_without(&self, node: &str) -> Result<Box<dyn MembershipClient>, StepError> {
        let observation = hosts::observe(self.cluster, self.spec).await;
        let voters = host::voter_launches(&observation, node);
        let options = ClientOptions { request_timeout: CHANGE_MAX, ..ClientOptions::default() };
        host::membership_client(&self.cluster.host, &voters, options).map_err(StepError::Connect)
    }
}

/// The `initial-cluster` of a joining member: all members by name, including its own future name.
fn initial_cluster(
    members: &[Member],
    own: MemberId,
    node: &str,
) -> Result<Vec<(String, Vec<String>)>, StepError> {
    let named = |member: &Member| match (member.id == own, member.name.as_str()) {
        (true, _) => Ok((node.to_owned(), member.peer_urls.clone())),
        (false, "") => Err(StepError::MemberNeverStarted(member.id)),
        (false, name) => Ok((name.to_owned(), member.peer_urls.clone())),
    };
    members.iter().map(named).collect()
}

async fn votes(client: &dyn MembershipClient, id: MemberId) -> bool {
    let members = client.member_list().await.unwrap_or_default();
    members.iter().any(|member| member.id == id && !member.is_learner)
}

fn parse(member: &str) -> Result<MemberId, StepError> {
    member.parse::<MemberId>().map_err(|error| StepError::BadMemberId {
        member: member.to_owned(),
        reason: error.to_string(),
    })
}

/// Whether etcd rejected a membership change only because not all members are connected yet.
fn is_settling(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { message, .. }
        if UNSETTLED.iter().any(|text| message.contains(text)))
}
