//! Records the responses that clients get, and checks the combined history. Across a recovery, only
//! writes that it declares as lost may be lost. The clients in `crash` instead check as they go,
//! and allow no loss.

mod checker;
mod clients;
mod leases;
mod watches;

use std::collections::BTreeMap;

pub(crate) use self::{clients::Clients, leases::Leases, watches::Watches};

/// The result of checking a history. The error describes a violated guarantee.
pub(crate) type Verdict = Result<(), String>;

/// A completed call. `started` and `ended` are logical times from a counter that all clients share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Call {
    started: u64,
    ended: u64,
    /// The cluster ID in the response. A recovery changes it.
    cluster: u64,
    /// The revision in the response.
    revision: i64,
    what: What,
}

/// The operation of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum What {
    /// Wrote a unique key, which is never overwritten.
    Added(Key),
    /// Wrote the next number to the register, which has one writer.
    Set,
    /// Read the register. `written` is its modification revision, and `started` the highest number
    /// whose write had started by the time of the response. An unacknowledged write may apply late,
    /// so numbers may decrease but revisions may not.
    Got { written: i64, number: u64, started: u64 },
}

/// A writer and its sequence number.
type Key = (u8, u32);

/// The loss that a recovery declares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Declared {
    Nothing,
    AtMost(u64),
    Unknown,
    Itemized(Account),
}

/// The three parts of a recovery's report, and the reach of the backups and deltas in its evidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Account {
    /// Every write up to this revision is kept.
    recovered: i64,
    /// The revisions after that, up to this one, are lost.
    known_lost_until: i64,
    /// The maximum number of further writes that may be lost.
    possibly_lost: Option<u64>,
    /// The highest revision that a single source could restore.
    restorable: i64,
}

impl Declared {
    /// From the JSON of `etcd-manager report`.
    pub(crate) fn of_report(report: &serde_json::Value) -> Self {
        let outcome = &report["outcome"];
        let recovered = outcome["recovered_revision"].as_i64().unwrap_or_default();
        let sources = report["salvage"]["sources"].as_array().into_iter().flatten();
        Self::Itemized(Account {
            recovered,
            known_lost_until: outcome["known_lost"]["last"].as_i64().unwrap_or(recovered),
            possibly_lost: outcome["possibly_lost_entries"].as_u64(),
            restorable: sources.filter_map(|it| it["reach"].as_i64()).max().unwrap_or_default(),
        })
    }
}

/// Everything that the clients observed.
#[derive(Debug, Default)]
pub(crate) struct History {
    calls: Vec<Call>,
    /// Each member's final keys, with their modification revisions.
    found: Vec<BTreeMap<Key, i64>>,
}

/// Summary of a checked history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// Acknowledged writes.
    pub(crate) written: usize,
    /// Acknowledged writes that were lost.
    pub(crate) lost: usize,
    /// Number of cluster ID changes.
    pub(crate) recoveries: usize,
}
