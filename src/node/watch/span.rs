//! What a watcher watches: a key, a range, or all keys from one on. Facts: docs/etcd-behaviour.md, "Watch".

use std::sync::Arc;

/// The end of a watched range; the order is that of how far it reaches.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum End {
    /// The one key.
    Point,
    /// Keys before this one.
    Before(Arc<[u8]>),
    /// All keys that follow.
    Unbounded,
}

/// A watched part of the key space. Never empty. Ordered by where it begins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Span {
    pub(super) from: Arc<[u8]>,
    pub(super) end: End,
}

impl Span {
    /// Reads a request's key and range end as etcd does; none if no key can lie between.
    pub(super) fn new(key: &[u8], range_end: &[u8]) -> Option<Self> {
        // The smallest key there is.
        let key = if key.is_empty() { &[0] } else { key };
        let end = match range_end {
            [] => End::Point,
            [0] => End::Unbounded,
            end if key < end => End::Before(Arc::from(end)),
            _ => return None,
        };
        Some(Self { from: Arc::from(key), end })
    }

    /// The length of its keys.
    pub(super) fn bytes(&self) -> usize {
        match &self.end {
            End::Before(end) => self.from.len() + end.len(),
            End::Point | End::Unbounded => self.from.len(),
        }
    }

    /// Whether a key lies in it.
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
    /// Whether keys from `key` on lie behind it.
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
