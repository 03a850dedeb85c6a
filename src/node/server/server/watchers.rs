//! The watch delivery thread, and the signals that close client streams on shutdown or loss of the
//! leader.

use std::{sync::Arc, time::Duration};

use base::limits;
use crossbeam_channel::Select;
use state::Machine;
use tokio::sync::watch;

use super::{Server, stop::StopReason};
use crate::watch::Hub;

/// How often the thread checks for shutdown.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// As in etcd, streams that require a leader are closed after this many election timeouts without
/// one.
const POLLS_WITHOUT_LEADER: u32 = 3;

/// A member's watch hub, and the signals that close its streams.
#[derive(Debug)]
pub(super) struct Watches {
    pub(super) hub: Hub,
    /// Set when the member stops.
    member_stops: watch::Sender<bool>,
    /// True while the leader has been missing long enough to close streams that require one.
    leader_lost: watch::Sender<bool>,
}

impl Watches {
    pub(super) fn new(machine: &Machine) -> Self {
        Self {
            hub: Hub::new(
                Arc::clone(&machine.kv),
                Arc::clone(&machine.auth),
                limits::WATCH_OUTBOX_BYTES,
            ),
            member_stops: watch::Sender::new(false),
            leader_lost: watch::Sender::new(false),
        }
    }
}

/// The delivery thread.
pub(super) fn run(server: &Arc<Server>) {
    // A selection sleeps at once. `recv` first spins, while the client workers need the core.
    let (mut select, wakes) = (Select::new(), server.watches().wakes());
    select.recv(wakes);
    while server.stop.borrow().is_none() {
        match server.watches().run_round() {
            Ok(true) => {}
            // A timeout is harmless, because an idle round is cheap.
            Ok(false) => {
                if let Ok(ready) = select.select_timeout(CHECK_INTERVAL) {
                    ready.recv(wakes).unwrap_or_default();
                }
            }
            // The store is closed during shutdown, so errors are expected.
            Err(_) if server.stop.borrow().is_some() => {}
            Err(error) => {
                let text = base::ErrorChain(&error).to_string();
                StopReason::failed(
                    &server.stop,
                    format!("cannot read events for watchers: {text}"),
                );
            }
        }
    }
}

/// Detects a prolonged absence of a leader.
pub(super) async fn watch_for_leader(server: Arc<Server>) {
    let mut without = 0;
    let mut looks = tokio::time::interval(server.settings.election);
    looks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut stop = server.stop.subscribe();
    loop {
        tokio::select! {
            _ = looks.tick() => {}
            _ = stop.wait_for(Option::is_some) => return,
        }
        let known = server.raft_status.borrow().leader.is_some();
        without = if known { 0 } else { without + 1 };
        server.watches.leader_lost.send_replace(without >= POLLS_WITHOUT_LEADER);
    }
}

impl Server {
    /// Closes all client streams, so that clients resume on other members.
    pub fn end_streams(&self) {
        self.watches.member_stops.send_replace(true);
    }

    /// Whether streams are being closed. New streams are then rejected.
    pub(crate) fn is_ending(&self) -> bool {
        *self.watches.member_stops.borrow()
    }

    /// Resolves when streams must close.
    pub(crate) async fn streams_end(&self) {
        let mut end = self.watches.member_stops.subscribe();
        // The sender lives as long as the server.
        drop(end.wait_for(|end| *end).await);
    }

    /// Resolves once no leader has been known for three election timeouts.
    pub(crate) async fn leader_lost(&self) {
        let mut lost = self.watches.leader_lost.subscribe();
        // The sender lives as long as the server.
        drop(lost.wait_for(|lost| *lost).await);
    }
}
