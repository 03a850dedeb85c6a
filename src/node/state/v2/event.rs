//! v2 events, in the form used by watchers and snapshots, and the history of the last thousand.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{size, time};

/// The capacity of the history.
pub(super) const HISTORY_EVENTS: usize = 1000;
/// The history's share of a snapshot. Large values make it hold fewer events than etcd's.
pub(super) const HISTORY_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The kind of a v2 event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Read; never in the history.
    Get,
    /// Created at a new path.
    Create,
    /// Created or replaced.
    Set,
    /// Changed in place.
    Update,
    Delete,
    /// Changed in place after a comparison.
    CompareAndSwap,
    /// Removed after a comparison.
    CompareAndDelete,
    /// Removed because its TTL expired.
    Expire,
}

/// One change, or the answer to a read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub action: Action,
    /// The node after the event.
    pub node: NodeView,
    /// The node before the event, if it existed.
    #[serde(rename = "prevNode", skip_serializing_if = "Option::is_none", default)]
    pub prev_node: Option<NodeView>,
    /// Whether only the TTL was renewed, in which case watchers are not notified.
    #[serde(skip_serializing_if = "is_false", default)]
    pub refresh: bool,
    /// The store's index when it happened; not part of the JSON.
    #[serde(skip)]
    pub store_index: u64,
}

impl Event {
    /// An upper bound for the size of a change in JSON.
    pub(super) fn bytes(&self) -> usize {
        let of_view = |it: &NodeView| size::of_node(&it.key, it.value.as_deref().unwrap_or(""));
        of_view(&self.node) + self.prev_node.as_ref().map_or(0, of_view)
    }

    /// Computes the remaining TTLs at `now`, in nanoseconds since 1970.
    pub(super) fn set_ttls(&mut self, now: Option<i64>) {
        let Some(now) = now else { return };
        self.prev_node.iter_mut().chain([&mut self.node]).for_each(|node| node.set_ttls(now));
    }

    pub(super) fn removes_directory(&self) -> bool {
        matches!(self.action, Action::Delete | Action::Expire) && self.node.dir
    }
}

/// A node as clients see it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeView {
    /// Full path in the store.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// `None` for a directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    #[serde(skip_serializing_if = "is_false")]
    pub dir: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiration: Option<Expiration>,
    /// The seconds remaining at the time of the event, rounded up.
    #[serde(skip_serializing_if = "is_no_ttl")]
    pub ttl: i64,
    /// The directory's children.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<Self>,
    /// Store index of its last change.
    #[serde(rename = "modifiedIndex", skip_serializing_if = "is_zero")]
    pub modified_index: u64,
    /// Store index of its creation.
    #[serde(rename = "createdIndex", skip_serializing_if = "is_zero")]
    pub created_index: u64,
}

impl NodeView {
    fn set_ttls(&mut self, now: i64) {
        if let Some(Expiration(at)) = self.expiration {
            let left = at.saturating_sub(now);
            self.ttl = left / time::NANOS + i64::from(left % time::NANOS > 0);
        }
        self.nodes.iter_mut().for_each(|node| node.set_ttls(now));
    }
}

/// Nanoseconds since 1970; RFC 3339 in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Expiration(pub i64);

impl From<Expiration> for String {
    fn from(expiration: Expiration) -> Self {
        time::format(expiration.0)
    }
}

impl TryFrom<String> for Expiration {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        time::parse(&text).flatten().map(Self).ok_or_else(|| format!("bad time {text:?}"))
    }
}

/// A ring buffer of recent events. Its fields are part of the snapshot.
#[derive(Debug, Clone)]
pub(super) struct History {
    pub(super) slots: Vec<Option<Arc<Event>>>,
    pub(super) size: usize,
    pub(super) front: usize,
    pub(super) back: usize,
    pub(super) start_index: u64,
    pub(super) last_index: u64,
    /// The size of the events. Not part of the snapshot.
    pub(super) bytes: usize,
}

impl Default for History {
    fn default() -> Self {
        let slots = vec![None; HISTORY_EVENTS];
        Self { slots, size: 0, front: 0, back: 0, start_index: 0, last_index: 0, bytes: 0 }
    }
}

impl History {
    /// The events with at least this index, oldest first.
    pub(super) fn since(&self, index: u64) -> impl Iterator<Item = &Arc<Event>> {
        let count = if index > self.last_index { 0 } else { self.size };
        let slots = (0..count).map(|at| &self.slots[(self.front + at) % self.slots.len()]);
        slots.flatten().filter(move |event| event.node.modified_index >= index)
    }

    pub(super) fn push(&mut self, event: Arc<Event>) {
        let capacity = self.slots.len();
        self.bytes += event.bytes();
        while self.size == capacity || self.size > 0 && self.bytes > HISTORY_BYTES_MAX {
            self.bytes -= self.slots[self.front].take().as_deref().map_or(0, Event::bytes);
            self.front = (self.front + 1) % capacity;
            self.size -= 1;
        }
        self.last_index = event.node.modified_index;
        self.slots[self.back] = Some(event);
        self.back = (self.back + 1) % capacity;
        self.size += 1;
        self.start_index =
            self.slots[self.front].as_ref().map_or(0, |event| event.node.modified_index);
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_false(flag: &bool) -> bool {
    !*flag
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_no_ttl(seconds: &i64) -> bool {
    *seconds == 0
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}
