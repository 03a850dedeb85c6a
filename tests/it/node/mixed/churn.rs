//! Seeded background traffic of every kind that changes a member's state. Calls may fail; the
//! members must agree on the result afterwards.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    sync::{Mutex, MutexGuard},
    task::JoinHandle,
};
use tonic::Status;
use wire::{
    authpb::Permission,
    etcdserverpb::{
        AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
        AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest, CompactionRequest,
        Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
        PutRequest, RequestOp, TxnRequest, request_op::Request,
    },
};

use crate::harness::api::Api;

const PAUSE: Duration = Duration::from_millis(15);
const CALL_LIMIT: Duration = Duration::from_millis(1500);

/// A kind of traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Traffic {
    Kv,
    Lease,
    Auth,
    Compaction,
}

/// The number of successful calls of each kind.
type Counts = BTreeMap<Traffic, usize>;

/// Running traffic. Dropping this stops it.
#[derive(Debug)]
pub(super) struct Churn {
    /// Locked during each call.
    counts: Arc<Mutex<Counts>>,
    task: JoinHandle<()>,
}

impl Churn {
    pub(super) fn start(urls: &[String], seed: u64) -> Result<Self> {
        let apis = urls.iter().map(|url| Api::with_timeout(url, CALL_LIMIT));
        let apis = apis.collect::<Result<Vec<_>>>()?;
        let counts = Arc::new(Mutex::new(Counts::new()));
        let task = tokio::spawn(run(apis, StdRng::seed_from_u64(seed), Arc::clone(&counts)));
        Ok(Self { counts, task })
    }

    /// Pauses the traffic until the guard is dropped.
    pub(super) async fn pause(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().await
    }

    /// Checks that calls of every kind have succeeded, and returns their numbers.
    pub(super) async fn counts(&self) -> Result<Counts> {
        let counts = self.pause().await.clone();
        ensure!(counts.len() == 4, "a kind of traffic never succeeded: {counts:?}");
        Ok(counts)
    }
}

impl Drop for Churn {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run(mut apis: Vec<Api>, mut random: StdRng, counts: Arc<Mutex<Counts>>) {
    loop {
        let member = random.random_range(0..apis.len());
        let (api, random) = (&mut apis[member], &mut random);
        let mut counts = counts.lock().await;
        let (traffic, result) = match random.random_range(0..20_u8) {
            0 => (Traffic::Compaction, compact(api, random).await),
            1..=4 => (Traffic::Auth, auth(api, random).await),
            5..=11 => (Traffic::Lease, lease(api, random).await),
            _ => (Traffic::Kv, kv(api, random).await),
        };
        if result.is_ok() {
            *counts.entry(traffic).or_default() += 1;
        }
        drop(counts);
        tokio::time::sleep(PAUSE).await;
    }
}

fn key(random: &mut StdRng) -> String {
    format!("k/{}", random.random_range(0..30))
}

fn put(random: &mut StdRng) -> PutRequest {
    let value = vec![random.random::<u8>(); random.random_range(0..300)];
    PutRequest { key: key(random).into(), value: value.into(), ..Default::default() }
}

async fn kv(api: &mut Api, random: &mut StdRng) -> Result<(), Status> {
    let start = key(random);
    let delete = DeleteRangeRequest {
        range_end: format!("{start}5").into(),
        key: start.into(),
        prev_kv: random.random(),
    };
    match random.random_range(0..5) {
        0 => api.kv.delete_range(delete).await.map(drop),
        1 => {
            let operation = |request| RequestOp { request: Some(request) };
            let txn = TxnRequest {
                compare: vec![Compare { key: key(random).into(), ..Default::default() }],
                success: [put(random), put(random)].map(Request::RequestPut).map(operation).into(),
                failure: vec![operation(Request::RequestDeleteRange(delete))],
            };
            api.kv.txn(txn).await.map(drop)
        }
        2 => api.kv.put(PutRequest { ignore_lease: true, ..put(random) }).await.map(drop),
        _ => api.kv.put(put(random)).await.map(drop),
    }
}

/// Most leases are revoked, and those with the shortest TTLs expire.
async fn lease(api: &mut Api, random: &mut StdRng) -> Result<(), Status> {
    let id = random.random_range(1..30);
    match random.random_range(0..8_u8) {
        0 => api.lease.lease_revoke(LeaseRevokeRequest { id }).await.map(drop),
        1 => {
            let renewal = tokio_stream::once(LeaseKeepAliveRequest { id });
            let mut responses = api.lease.lease_keep_alive(renewal).await?.into_inner();
            let response = tokio::time::timeout(CALL_LIMIT, responses.message()).await;
            response.map_err(|elapsed| Status::deadline_exceeded(elapsed.to_string()))?.map(drop)
        }
        2..=4 => api.kv.put(PutRequest { lease: id, ..put(random) }).await.map(drop),
        _ => {
            let ttl = if random.random() { 2 } else { 600 };
            api.lease.lease_grant(LeaseGrantRequest { ttl, id }).await.map(drop)
        }
    }
}

async fn auth(api: &mut Api, random: &mut StdRng) -> Result<(), Status> {
    let user = format!("user{}", random.random_range(0..4));
    let role = format!("role{}", random.random_range(0..4));
    match random.random_range(0..10_u8) {
        0 => api.auth.user_delete(AuthUserDeleteRequest { name: user }).await.map(drop),
        1 => api.auth.role_delete(AuthRoleDeleteRequest { role }).await.map(drop),
        2 | 3 => {
            let add = AuthUserAddRequest { name: user, password: role, ..Default::default() };
            api.auth.user_add(add).await.map(drop)
        }
        4 | 5 => api.auth.role_add(AuthRoleAddRequest { name: role }).await.map(drop),
        6 | 7 => api.auth.user_grant_role(AuthUserGrantRoleRequest { user, role }).await.map(drop),
        _ => {
            let (perm_type, key) = (random.random_range(0..3), key(random).into());
            let perm = Some(Permission { perm_type, key, ..Default::default() });
            let grant = AuthRoleGrantPermissionRequest { name: role, perm };
            api.auth.role_grant_permission(grant).await.map(drop)
        }
    }
}

async fn compact(api: &mut Api, random: &mut StdRng) -> Result<(), Status> {
    let (behind, physical) = (random.random_range(0..200_i64), random.random());
    let newest = api.get("health").await?.header.map_or(0, |header| header.revision);
    let revision = i64::max(newest - behind, 1);
    api.kv.compact(CompactionRequest { revision, physical }).await.map(drop)
}
