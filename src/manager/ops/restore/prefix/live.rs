//! Reads an earlier state from the running cluster's own history, which reaches back to its last compaction.

use backup::{Scratch, Spool, SpoolReader};
use client::{HEALTH_KEY, Rejection};
use wire::etcdserverpb::RangeRequest;

use super::{
    cluster::{ClusterError, Connection},
    pages::Pager,
    selection::KeySelection,
};
use crate::{
    outcome::{Failure, USAGE},
    scratch,
    session::Session,
};

/// etcd counts the rest of a range for every page, so small pages are expensive.
const PAGE_KEYS_MAX: usize = 10_000;

/// The revisions at which the cluster could be read a moment ago.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retained {
    pub oldest: i64,
    pub current: i64,
}

impl Retained {
    /// Bisects with reads. A watch would report the compacted revision, but makes a stock etcd scan its history if there is none.
    pub(crate) async fn find(cluster: &mut Connection) -> Result<Self, ClusterError> {
        let current = current_revision(cluster).await?;
        let (mut compacted, mut oldest) = (0, current);
        while compacted + 1 < oldest {
            let revision = compacted + (oldest - compacted) / 2;
            let range = RangeRequest {
                key: HEALTH_KEY.into(),
                revision,
                count_only: true,
                ..Default::default()
            };
            let read =
                cluster.read(async |member| member.range_within(range.clone(), usize::MAX).await);
            match read.await {
                Ok(_) => oldest = revision,
                Err(error) if error.is(Rejection::Compacted) => compacted = revision,
                Err(error) => return Err(error),
            }
        }
        Ok(Self { oldest, current })
    }

    /// Explains why `revision` cannot be read, if it is out of range.
    pub(crate) fn refusal(self, revision: i64) -> Option<String> {
        let Self { oldest, current } = self;
        if revision < 1 || revision > current {
            return Some(format!(
                "revision {revision} does not exist: the cluster is at revision {current}"
            ));
        }
        (revision < oldest).then(|| {
            format!(
                "revision {revision} has been compacted: the oldest readable revision is {oldest}"
            )
        })
    }
}

/// Copies the selected keys to disk, so that a later compaction cannot affect the restore.
pub(super) async fn spool(
    cluster: &mut Connection,
    selection: &KeySelection,
    revision: i64,
    scratch: &Scratch,
    session: &mut Session,
) -> Result<SpoolReader, Failure> {
    // etcd would read the current state for revision 0.
    let current = current_revision(cluster).await.map_err(|error| cluster.unreadable(&error))?;
    if let Some(refusal) = (Retained { oldest: 1, current }).refusal(revision) {
        return Err(Failure::new(USAGE, format!("{refusal}. Nothing was written.")));
    }
    session.step(format!("Reading revision {revision} from etcd's history"));
    let failed = |error| scratch::failed(scratch, &error);
    let mut spool = Spool::new(scratch).map_err(failed)?;
    let (mut pager, mut count) = (Pager::new(PAGE_KEYS_MAX), 0);
    for prefix in selection.disjoint_prefixes() {
        let mut range = RangeRequest { revision, ..under(prefix) };
        loop {
            let page = match pager.read(cluster, &range).await {
                Ok(page) => page,
                Err(error) => return Err(explain(cluster, revision, &error).await),
            };
            let next = page.kvs.last().filter(|_| page.more).map(|it| [&it.key[..], &[0]].concat());
            count += page.kvs.len();
            page.kvs.into_iter().try_for_each(|pair| spool.push(pair)).map_err(failed)?;
            session.update(&|| format!("{count} keys"));
            let Some(next) = next else { break };
            range.key = next.into();
        }
    }
    spool.into_reader().map_err(failed)
}

/// A request for all keys that start with `prefix`.
fn under(prefix: &[u8]) -> RangeRequest {
    // For etcd, the end `\0` is unbounded. No key is empty.
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
    let end = last.map_or_else(|| vec![0], |at| [&prefix[..at], &[prefix[at] + 1]].concat());
    let key = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
    RangeRequest { key: key.into(), range_end: end.into(), ..RangeRequest::default() }
}

async fn current_revision(cluster: &mut Connection) -> Result<i64, ClusterError> {
    let response = cluster.read(async |member| member.get(HEALTH_KEY).await).await?;
    response.header.map(|header| header.revision).ok_or(ClusterError::Inconsistent)
}

async fn explain(cluster: &mut Connection, revision: i64, error: &ClusterError) -> Failure {
    if error.is(Rejection::Compacted)
        && let Ok(retained) = Retained::find(cluster).await
        && let Some(refusal) = retained.refusal(revision)
    {
        let next =
            "Only a backup (--from) or a snapshot (--from-snapshot) can have an earlier state";
        return Failure::new(USAGE, format!("{refusal}. Nothing was written. {next}."));
    }
    cluster.unreadable(error)
}
