//! Checks that no lease ends before its last acknowledged renewal runs out. The TTL counts from the
//! moment when the request was sent.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use wire::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest};

use super::Verdict;
use crate::harness::api::Api;

const PAUSE: Duration = Duration::from_millis(300);
const CALL_LIMIT: Duration = Duration::from_millis(1500);
const TTL: i64 = 3;
/// The holder then lets its lease expire, and takes a new one.
const RENEWALS: usize = 12;

#[derive(Debug)]
struct Lifetime {
    promised_until: Instant,
    /// When a response first showed that the lease had ended.
    gone: Option<Instant>,
}

/// Makes lease requests and records their responses.
#[derive(Debug, Clone, Default)]
pub(crate) struct Recorder(Arc<Mutex<BTreeMap<i64, Lifetime>>>);

impl Recorder {
    /// Returns the ID of a new lease.
    pub(crate) async fn grant(&self, api: &mut Api, ttl: i64) -> Result<i64> {
        let promised_until = Instant::now() + Duration::from_secs(ttl.try_into()?);
        let id = api.lease.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?.into_inner().id;
        self.0.lock().insert(id, Lifetime { promised_until, gone: None });
        Ok(id)
    }

    /// Returns whether the lease still exists.
    pub(crate) async fn renew(&self, api: &mut Api, id: i64) -> Result<bool> {
        let sent = Instant::now();
        let request = tokio_stream::once(LeaseKeepAliveRequest { id });
        let mut responses = api.lease.lease_keep_alive(request).await?.into_inner();
        let ttl = timeout(CALL_LIMIT, responses.message()).await??.context("no response")?.ttl;
        let mut leases = self.0.lock();
        let lease = leases.get_mut(&id).context("an unknown lease")?;
        if ttl > 0 {
            lease.promised_until = sent + Duration::from_secs(ttl.try_into()?);
        } else {
            lease.gone.get_or_insert_with(Instant::now);
        }
        Ok(ttl > 0)
    }

    /// Returns the IDs of all leases.
    pub(crate) async fn list(&self, api: &mut Api) -> Result<Vec<i64>> {
        let granted: Vec<i64> = self.0.lock().keys().copied().collect();
        // After a linearizable read, the member has applied those grants.
        api.get("health").await?;
        let listed = api.lease.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases;
        let listed: Vec<i64> = listed.iter().map(|lease| lease.id).collect();
        let mut leases = self.0.lock();
        for id in granted.iter().filter(|id| !listed.contains(id)) {
            leases.get_mut(id).context("an unknown lease")?.gone.get_or_insert_with(Instant::now);
        }
        Ok(listed)
    }
}

/// A running lease holder and an observer. Dropping this stops them.
#[derive(Debug)]
pub(crate) struct Leases {
    pub(crate) recorder: Recorder,
    /// Locked during each call of the holder.
    holder: Arc<tokio::sync::Mutex<()>>,
    _tasks: JoinSet<()>,
}

impl Leases {
    pub(crate) fn start(urls: &[String]) -> Result<Self> {
        let apis: Vec<Api> =
            urls.iter().map(|url| Api::with_timeout(url, CALL_LIMIT)).collect::<Result<_>>()?;
        let (recorder, mut tasks) = (Recorder::default(), JoinSet::new());
        let holder = Arc::default();
        tasks.spawn(hold(recorder.clone(), apis.clone(), Arc::clone(&holder)));
        tasks.spawn(observe(recorder.clone(), apis));
        Ok(Self { recorder, holder, _tasks: tasks })
    }

    /// Pauses the holder until the guard is dropped.
    pub(crate) async fn pause(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.holder.lock().await
    }

    /// Stops the clients and checks their history.
    ///
    /// # Errors
    /// If no lease has ended.
    pub(crate) fn end(self) -> Result<Verdict> {
        let leases = self.recorder.0.lock();
        let margins = leases.iter().filter_map(|(id, it)| Some((it.promised_until - it.gone?, id)));
        let (early, id) = margins.max().context("no lease has ended")?;
        Ok(if early.is_zero() {
            Ok(())
        } else {
            Err(format!("lease {id:x} ended {early:?} early"))
        })
    }
}

async fn hold(recorder: Recorder, apis: Vec<Api>, pause: Arc<tokio::sync::Mutex<()>>) {
    let mut held = None;
    for (turn, mut api) in apis.into_iter().cycle().enumerate() {
        let unpaused = pause.lock().await;
        match held.filter(|_| turn % (RENEWALS + 1) != 0) {
            Some(id) => drop(recorder.renew(&mut api, id).await),
            None => held = recorder.grant(&mut api, TTL).await.ok(),
        }
        drop(unpaused);
        sleep(PAUSE).await;
    }
}

async fn observe(recorder: Recorder, apis: Vec<Api>) {
    for mut api in apis.into_iter().cycle() {
        drop(recorder.list(&mut api).await);
        sleep(PAUSE).await;
    }
}
