//! Asks one URL for its member's identity and health, and compares several such members.

use std::{collections::BTreeSet, time::Duration};

use base::layout::printable;
use client::{ClientError, Member, MemberStatus};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Endpoints, agreement::Replies, describe, reader::MemberReader};

const STATUS_CALLS: usize = 4;
/// The pause before a difference is observed again.
const PAUSE: Duration = Duration::from_millis(500);
const ROUND_MAX: Duration = Duration::from_secs(3);

pub(crate) struct MemberAnswer {
    pub(crate) reader: MemberReader,
    pub(crate) status: MemberStatus,
    /// Why the member is unhealthy.
    pub(crate) fault: Option<String>,
    pub(super) members: Result<Vec<Member>, ClientError>,
}

impl MemberAnswer {
    pub(super) async fn ask(endpoints: &Endpoints, url: &str) -> Result<Self, ClientError> {
        let reader = MemberReader::new(endpoints, url)?;
        let status = reader.status().await?;
        let (read, members) = tokio::join!(
            // A learner serves no linearizable reads.
            async { if status.is_learner { Ok(()) } else { reader.catch_up().await } },
            reader.members()
        );
        let fault = match read {
            Err(error @ ClientError::WrongUser { .. }) => return Err(error),
            Err(error) => Some(describe(&error)),
            Ok(()) => (status.is_learner && status.leader.is_none())
                .then(|| "it has no leader".to_owned()),
        };
        Ok(Self { reader, status, fault, members })
    }

    pub(super) fn listed(&self) -> &[Member] {
        self.members.as_deref().unwrap_or_default()
    }

    /// etcd's grpc-proxy lists only proxies, which have no ID.
    pub(super) fn is_proxy(&self) -> bool {
        self.listed().iter().any(|it| it.id.get() == 0)
    }

    pub(crate) const fn is_healthy_voter(&self) -> bool {
        self.fault.is_none() && !self.status.is_learner
    }

    /// The evidence of a split.
    pub(super) fn identity(&self) -> String {
        let MemberStatus { cluster, leader, revision, .. } = &self.status;
        let leader = leader.map_or_else(|| "none".to_owned(), |it| it.to_string());
        let names = Vec::from_iter(self.listed().iter().map(|it| printable(&it.name))).join(" ");
        format!("cluster {cluster}, leader {leader}, revision {revision}, members {names}")
    }

    async fn replies(&self, all: &[Self], is_repeat: bool) -> Replies {
        let (reader, first) = (&self.reader, self.status.clone());
        let id = first.member;
        let mut replies = Replies { first, later: Vec::new(), members: None, started_s: None };
        let collect = async {
            for _ in 0..STATUS_CALLS {
                // A balancer may pass each call to another member.
                replies.later.extend(reader.status().await.ok().filter(|it| it.member == id));
            }
            if self.is_healthy_voter() && !self.is_proxy() {
                if !is_repeat {
                    replies.members = self.members.as_ref().ok().cloned();
                } else if reader.catch_up().await.is_ok() {
                    replies.members = reader.members().await.ok();
                }
            }
            if all.iter().filter(|it| it.status.member == id).count() > 1 {
                replies.started_s =
                    reader.metrics(&reader.url, id).await.and_then(|it| it.started_s);
            }
        };
        timeout(ROUND_MAX, Box::pin(collect)).await.unwrap_or_default();
        if is_repeat && !replies.later.is_empty() {
            replies.first = replies.later.remove(0);
        }
        replies
    }
}

/// Pairs of positions in a list of answers, each in both orders.
#[derive(Debug, Default)]
pub(super) struct Conflicts {
    pub(super) split: BTreeSet<(usize, usize)>,
    pub(super) diverged: BTreeSet<(usize, usize)>,
}

impl Conflicts {
    /// The conflicts that a second observation confirms.
    pub(super) async fn among(answers: &[MemberAnswer]) -> Self {
        if answers.len() < 2 {
            return Self::default();
        }
        let first = Self::observe(answers, false).await;
        if first.split.is_empty() && first.diverged.is_empty() {
            return first;
        }
        sleep(PAUSE).await;
        let second = Self::observe(answers, true).await;
        Self { split: &first.split & &second.split, diverged: &first.diverged & &second.diverged }
    }

    async fn observe(answers: &[MemberAnswer], is_repeat: bool) -> Self {
        let all = join_all(answers.iter().map(|it| it.replies(answers, is_repeat))).await;
        let mut found = Self::default();
        for (a, b) in (0..all.len()).flat_map(|a| (0..a).map(move |b| (a, b))) {
            if all[a].is_split_from(&all[b]) {
                found.split.extend([(a, b), (b, a)]);
            } else if all[a].diverges_from(&all[b]) {
                found.diverged.extend([(a, b), (b, a)]);
            }
        }
        found
    }
}
