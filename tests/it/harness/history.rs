//! Clients that note each answer they get, and what must be true of all of them together: across the loss of a quorum too, where
//! the product may lose what it declares as lost, and nothing else. (The clients of `crash` check as they go, and know of no loss.)

mod checker;
mod clients;

use std::collections::BTreeMap;

pub(crate) use clients::Clients;

/// A call that was answered. Its times count the calls of all clients, in the order in which they began and ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Call {
    begun: u64,
    ended: u64,
    /// The cluster id in the answer: a recovery begins another one.
    cluster: u64,
    /// The revision in the answer.
    revision: i64,
    what: What,
}

/// What a call did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum What {
    /// Wrote a key of its own, which nobody writes again.
    Added(Key),
    /// Wrote the next number to the register, which has one writer.
    Set,
    /// Read the register: the revision that wrote it. When the answer came, `begun` was the greatest number that a write was
    /// begun with. A write without an answer may take effect later, so numbers may go back, and revisions may not.
    Got { written: i64, number: u64, begun: u64 },
}

/// A writer and its count.
type Key = (u8, u32);

/// What a recovery declares as lost.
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
    /// The most writes that are lost besides.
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

/// All that clients saw.
#[derive(Debug, Default)]
pub(crate) struct History {
    calls: Vec<Call>,
    /// What each member had in the end: keys with the revision that wrote them.
    found: Vec<BTreeMap<Key, i64>>,
}

/// What it came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// Acknowledged writes.
    pub(crate) written: usize,
    /// Of these, what is gone.
    pub(crate) lost: usize,
    /// How often another cluster id took over.
    pub(crate) recoveries: usize,
}
