//! The v3 side of `migrate-v2`: compares the keys with their copies, and writes the missing copies.

use std::collections::{BTreeMap, BTreeSet};

use backup::Spool;
use client::ClientError;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::{
    etcdserverpb::{
        RangeRequest, RequestOp, TxnRequest, request_op::Request, response_op::Response,
    },
    mvccpb::KeyValue,
};

use super::plan::{self, Action, Existing, Pair, Policy};
use crate::{
    catalog::key_text::key_count,
    environment::Environment,
    outcome::Failure,
    restore::prefix::{
        self,
        cluster::{Cluster, ClusterError},
        member::Member,
        report::Report,
        write::Writer,
    },
    scratch,
    session::Session,
};

/// The keys that one request reads. This bounds the response, whose values may be large.
const READ_KEYS_MAX: usize = 64;
const CONCURRENT_LEASE_CALLS: usize = 16;
/// The leases that are granted together, and granted again after an error.
const GRANTS_PER_ROUND: usize = 256;

/// Decides the action for each pair from the present state of v3.
pub(super) async fn compare(
    cluster: &mut Cluster,
    pairs: &[Pair],
    policy: Policy,
    session: &mut Session,
) -> Result<Vec<Action>, Failure> {
    let mut actions = Vec::with_capacity(pairs.len());
    for chunk in pairs.chunks(cluster.connection.limits.operations.min(READ_KEYS_MAX)) {
        let existing = existing(cluster, chunk).await.map_err(|error| {
            Failure::failed(format!(
                "cannot read the v3 keys: {error}. Check `etcd-manager status`, then run the command again"
            ))
        })?;
        let now_ms = base::unix_ms(session.environment.clock.wall());
        let decided = chunk.iter().zip(existing);
        actions
            .extend(decided.map(|(pair, existing)| plan::decide(pair, existing, policy, now_ms)));
        session.update(&|| format!("{} of {} keys", actions.len(), pairs.len()));
    }
    Ok(actions)
}

async fn existing(
    cluster: &mut Cluster,
    pairs: &[Pair],
) -> Result<Vec<Option<Existing>>, ClusterError> {
    let read = |pair: &Pair| {
        let range = RangeRequest { key: pair.key.clone(), ..RangeRequest::default() };
        RequestOp { request: Some(Request::RequestRange(range)) }
    };
    let request = TxnRequest { success: pairs.iter().map(read).collect(), ..TxnRequest::default() };
    let answer = cluster.connection.read(async |member| member.txn(request.clone()).await).await?;
    let found = answer.responses.into_iter().filter_map(|it| match it.response? {
        Response::ResponseRange(mut range) => Some(range.kvs.pop()),
        _ => None,
    });
    let found: Vec<Option<KeyValue>> = found.collect();
    if found.len() != pairs.len() {
        return Err(ClusterError::Inconsistent);
    }
    let leases = found.iter().flatten().map(|it| it.lease).filter(|id| *id != 0).collect();
    let ttls = for_each(cluster, &leases, async |member, id| {
        Ok(member.lease_remaining(id).await?.unwrap_or(0))
    });
    let ttls = ttls.await?;
    let existing = pairs.iter().zip(found).map(|(pair, found)| {
        found.map(|it| Existing {
            has_same_value: it.value == pair.value,
            mod_revision: it.mod_revision,
            ttl: ttls.get(&it.lease).copied(),
        })
    });
    Ok(existing.collect())
}

/// Makes a lease call for each input concurrently. All calls are repeated after a transient error.
async fn for_each<T: Copy + Ord>(
    cluster: &mut Cluster,
    inputs: &BTreeSet<T>,
    call: impl AsyncFn(&Member, T) -> Result<i64, ClientError>,
) -> Result<BTreeMap<T, i64>, ClusterError> {
    let call = &call;
    cluster
        .connection
        .read(async |member| {
            let calls = stream::iter(inputs)
                .map(|input| async move { Ok((*input, call(member, *input).await?)) });
            calls.buffer_unordered(CONCURRENT_LEASE_CALLS).try_collect().await
        })
        .await
}

/// Creates and overwrites keys as planned. A key that a client has written meanwhile is skipped.
pub(super) async fn write(
    cluster: &mut Cluster,
    pairs: &[Pair],
    actions: &[Action],
    session: &mut Session,
) -> Result<(), Failure> {
    let guarded = pairs.iter().zip(actions).filter_map(|(pair, action)| match action {
        Action::Create => Some((pair, 0)),
        Action::Overwrite { mod_revision } => Some((pair, *mod_revision)),
        _ => None,
    });
    let guarded: Vec<(&Pair, i64)> = guarded.collect();
    if guarded.is_empty() {
        return Ok(());
    }
    session.step("Copying".to_owned());
    let leases = grant(cluster, guarded.iter().map(|(pair, _)| *pair), &session.environment).await;
    let leases = leases.map_err(|error| stopped(&format!("cannot grant a lease: {error}")))?;
    let bytes = guarded.iter().map(|(pair, _)| (pair.key.len() + pair.value.len()) as u64).sum();
    let scratch = scratch::choose(Some(&cluster.spec), bytes, &session.environment)?;
    let failed = |error: std::io::Error| scratch::failed(&scratch, &error);
    let (mut writes, mut planned) =
        (Spool::new(&scratch).map_err(failed)?, prefix::plan::Summary::default());
    for (pair, mod_revision) in guarded {
        let lease = pair.expires_ms.and_then(|at| leases.get(&at).copied()).unwrap_or(0);
        let (key, value) = (pair.key.clone(), pair.value.clone());
        planned.add(prefix::plan::Action::Create, &key);
        let write = KeyValue { key, value, lease, mod_revision, ..KeyValue::default() };
        writes.push(write).map_err(failed)?;
    }
    let mut writes = writes.into_reader().map_err(failed)?;
    let mut writer = Writer::new(cluster.connection.clone(), Report::new(&planned));
    while writer.report().remaining > 0 {
        writer.write_batch(&mut writes).await.map_err(|error| stopped(&error.to_string()))?;
        session.update(&|| format!("{} left", key_count(writer.report().remaining)));
    }
    let too_large = &writer.report().too_large;
    if too_large.count > 0 {
        return Err(stopped(&format!(
            "the cluster rejected {} as too large. Raise `max-request-bytes` in the spec and apply it",
            plan::listed(too_large)
        )));
    }
    Ok(())
}

/// Grants one lease per expiry time, so the keys of an expiring directory share theirs.
async fn grant<'a>(
    cluster: &mut Cluster,
    pairs: impl Iterator<Item = &'a Pair>,
    environment: &Environment,
) -> Result<BTreeMap<u64, i64>, ClusterError> {
    let expiries: BTreeSet<u64> = pairs.filter_map(|pair| pair.expires_ms).collect();
    let mut leases = BTreeMap::new();
    for round in expiries.into_iter().collect::<Vec<_>>().chunks(GRANTS_PER_ROUND) {
        let round = round.iter().copied().collect();
        let granted = for_each(cluster, &round, async |member, expires_ms| {
            let ttl = plan::seconds_until(expires_ms, base::unix_ms(environment.clock.wall()));
            member.grant_lease(ttl.max(1)).await
        });
        leases.extend(granted.await?);
    }
    Ok(leases)
}

fn stopped(cause: &str) -> Failure {
    Failure::failed(format!("{cause}. No v2 key was deleted. Run the same command to resume"))
}
