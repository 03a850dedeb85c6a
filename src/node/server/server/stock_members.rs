//! Asks the other members whether they run stock etcd, and which version. The state machine needs
//! this only for two rare kinds of entry.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use base::{MemberId, versions::Version};
use state::{Member, StockMembers};

use super::Server;

/// Timeout for one response. The apply thread waits meanwhile.
const RESPONSE_MAX: Duration = Duration::from_secs(2);
/// The members are asked at most this often.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
enum Implementation {
    Stock(Version),
    EtcdNode,
}

/// The last response of each member.
#[derive(Debug)]
pub(super) struct Survey {
    server: Arc<Server>,
    requested: Option<Instant>,
    responses: BTreeMap<MemberId, Option<Implementation>>,
}

impl Survey {
    pub(super) fn new(server: &Arc<Server>) -> Self {
        Self { server: Arc::clone(server), requested: None, responses: BTreeMap::new() }
    }

    fn refresh(&mut self, members: &[Member]) {
        let server = &self.server;
        let spawn = |it: &Member| server.runtime.spawn(ask(Arc::clone(server), it.clone()));
        let requests: Vec<_> = members.iter().map(spawn).collect();
        for (member, request) in members.iter().zip(requests) {
            let known = self.responses.entry(member.id).or_default();
            *known = server.runtime.block_on(request).ok().flatten().or(*known);
            if known.is_none() {
                tracing::warn!(
                    member = %member.id,
                    "applying an entry that depends on the etcd release without this member's version; if it runs stock etcd, compare the members' keys and member lists"
                );
            }
        }
        self.requested = Some(server.now());
    }
}

impl StockMembers for Survey {
    fn versions(&mut self) -> Vec<Version> {
        let members = self.server.others();
        let has_new_member = members.iter().any(|it| !self.responses.contains_key(&it.id));
        if has_new_member || self.requested.is_none_or(|at| self.server.since(at) > INTERVAL) {
            self.refresh(&members);
        }
        let stock_version = |member: &Member| match self.responses.get(&member.id)? {
            Some(Implementation::Stock(version)) => Some(*version),
            Some(Implementation::EtcdNode) | None => None,
        };
        members.iter().filter_map(stock_version).collect()
    }
}

async fn ask(server: Arc<Server>, member: Member) -> Option<Implementation> {
    for url in &member.peer_urls {
        let is_ours = server.fetcher.serves_lease_batches(url, RESPONSE_MAX);
        match tokio::join!(is_ours, server.fetcher.version(url, RESPONSE_MAX)) {
            (Ok(true), _) => return Some(Implementation::EtcdNode),
            (Ok(false), Ok(reported)) => {
                return Version::parse(&reported.server).map(Implementation::Stock);
            }
            (Err(error), _) | (_, Err(error)) => {
                tracing::debug!(%error, url, "failed to get a member's version");
            }
        }
    }
    None
}
