//! The keys that a watcher covers: one key, a range, or all keys from a start key. See
//! docs/internals/etcd-behaviour.md, "Watch".

use std::sync::Arc;

/// The end of a watched range. A larger value extends further.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum End {
    /// Only the start key.
    Point,
    /// An exclusive upper bound.
    Before(Arc<[u8]>),
    /// No upper bound.
    Unbounded,
}

/// A non-empty part of the key space, ordered by start key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Span {
    pub(super) from: Arc<[u8]>,
    pub(super) end: End,
}

impl Span {
    /// Interprets a request's key and range end as etcd does. Returns `None` if the range is empty.
    pub(super) fn new(key: &[u8], range_end: &[u8]) -> Option<Self> {
        // An empty key means the smallest possible key.
        let key = if key.is_empty() { &[0] } else { key };
        let end = match range_end {
            [] => End::Point,
            [0] => End::Unbounded,
            end if key < end => End::Before(Arc::from(end)),
            _ => return None,
        };
        Some(Self { from: Arc::from(key), end })
    }

    /// The range end in the form of a request.
    pub(super) fn range_end(&self) -> &[u8] {
        match &self.end {
            End::Point => &[],
            End::Before(end) => end,
            End::Unbounded => &[0],
        }
    }

    /// The total length of the bounds.
    pub(super) fn bytes(&self) -> usize {
        match &self.end {
            End::Before(end) => self.from.len() + end.len(),
            End::Point | End::Unbounded => self.from.len(),
        }
    }

    #[cfg(test)]
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            End::Point => *self.from == *key,
            End::Before(end) => *self.from <= *key && *key < **end,
            End::Unbounded => *self.from <= *key,
        }
    }
}

impl End {
    /// Whether the range ends at or before `key`.
    pub(super) fn is_before(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => **end <= *key,
            Self::Point | Self::Unbounded => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_ends_are_read_as_etcd_does() {
        let holds = |key: &[u8], end: &[u8], probe: &[u8]| {
            Span::new(key, end).is_some_and(|span| span.contains(probe))
        };
        assert!(holds(b"", b"", b"\0") && !holds(b"", b"", b"a"));
        assert!(holds(b"a", b"c", b"b") && !holds(b"a", b"c", b"c") && holds(b"a", b"c", b"a"));
        assert!(holds(b"b", b"\0", b"zz") && !holds(b"b", b"\0", b"a"));
        assert!(holds(b"", b"\0", b"a"));
        assert_eq!(Span::new(b"b", b"a"), None);
        assert_eq!(Span::new(b"b", b"b"), None);
    }
}
