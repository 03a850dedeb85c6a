//! Sets of keys as merged ranges, for checking that a requested range lies entirely within a user's
//! permissions. See docs/internals/etcd-behaviour.md, "Users and roles".

use bytes::Bytes;

/// The end of a range. The variant order makes `Never` the greatest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Never,
}

impl End {
    /// Decodes a `range_end`, in which a single zero byte means unbounded. The caller handles the
    /// empty value, which means a single key.
    fn of(range_end: &[u8]) -> Self {
        if range_end == [0] { Self::Never } else { Self::Before(Bytes::copy_from_slice(range_end)) }
    }

    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < end.as_ref(),
            Self::Never => true,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Range {
    begin: Bytes,
    end: End,
}

/// Sorted ranges that neither overlap nor touch.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct KeyRanges {
    ranges: Vec<Range>,
}

impl KeyRanges {
    /// Builds the union of `(key, range_end)` pairs. Empty ranges, which old etcd versions could
    /// grant, are ignored.
    pub(super) fn unify<'a>(granted: impl IntoIterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let mut all: Vec<Range> =
            granted.into_iter().filter_map(|(key, end)| range(key, end)).collect();
        all.sort_by(|one, other| one.begin.cmp(&other.begin));
        let mut ranges: Vec<Range> = Vec::new();
        for next in all {
            match ranges.last_mut() {
                Some(last) if End::Before(next.begin.clone()) <= last.end => {
                    last.end = std::cmp::max(last.end.clone(), next.end);
                }
                _ => ranges.push(next),
            }
        }
        Self { ranges }
    }

    /// Whether the set contains the whole range, or only `key` if `range_end` is empty.
    pub(super) fn contain(&self, key: &[u8], range_end: &[u8]) -> bool {
        let Some(range) = self.around(key) else { return false };
        // An inverted range is empty, so check only its start key.
        let end = Some(End::of(range_end)).filter(|end| !range_end.is_empty() && end.is_after(key));
        end.map_or_else(|| range.end.is_after(key), |end| end <= range.end)
    }

    /// Whether the set contains all keys of `other`.
    pub(super) fn include(&self, other: &Self) -> bool {
        other.ranges.iter().all(|it| self.around(&it.begin).is_some_and(|own| it.end <= own.end))
    }

    /// Returns the last range that starts at or before `key`.
    fn around(&self, key: &[u8]) -> Option<&Range> {
        let after = self.ranges.partition_point(|range| range.begin <= key);
        self.ranges.get(after.checked_sub(1)?)
    }
}

fn range(key: &[u8], range_end: &[u8]) -> Option<Range> {
    if key.is_empty() {
        return None;
    }
    let end = if range_end.is_empty() {
        let next: Vec<u8> = key.iter().copied().chain([0]).collect();
        End::Before(next.into())
    } else {
        End::of(range_end)
    };
    end.is_after(key).then(|| Range { begin: Bytes::copy_from_slice(key), end })
}

/// Whether a permission may be granted on this range (etcd ≥ 3.5.3).
pub(super) fn is_grantable(key: &[u8], range_end: &[u8]) -> bool {
    range(key, range_end).is_some()
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select};

    use super::*;

    type Granted = (Vec<u8>, Vec<u8>);

    fn set(granted: &[(&[u8], &[u8])]) -> KeyRanges {
        KeyRanges::unify(granted.iter().copied())
    }

    #[test]
    fn ranges_that_touch_are_one_and_those_with_a_gap_are_not() {
        let touching = set(&[(b"a", b"c"), (b"c", b"e")]);
        assert!(touching.contain(b"a", b"e") && touching.contain(b"b", b"d"));
        let gap = set(&[(b"a", b"c"), (b"c\0", b"e")]);
        assert!(!gap.contain(b"a", b"e") && !gap.contain(b"c", b"") && gap.contain(b"c\0", b"e"));
        let closed = set(&[(b"a", b"c"), (b"c\0", b"e"), (b"c", b"")]);
        assert!(closed.contain(b"a", b"e"), "a single key closes the gap");
    }

    #[test]
    fn one_zero_byte_is_no_end() {
        let from = set(&[(b"k", b"\0")]);
        assert!(
            from.contain(b"k", b"\0") && from.contain(b"\xff\xff", b"") && from.contain(b"l", b"m")
        );
        assert!(!from.contain(b"j", b"\0") && !from.contain(b"j", b""));
        assert!(!set(&[(b"k", b"\xff\xff")]).contain(b"k", b"\0"));
        assert!(set(&[(b"\0", b"\0")]).contain(b"\0", b"\0"), "all keys");
    }

    #[test]
    fn an_empty_range_cannot_be_granted() {
        for (key, end) in
            [(&b""[..], &b""[..]), (b"", b"\0"), (b"", b"z"), (b"b", b"a"), (b"b", b"b")]
        {
            assert!(!is_grantable(key, end), "{key:?} {end:?}");
            assert_eq!(set(&[(key, end)]), KeyRanges::default());
        }
        assert!(is_grantable(b"b", b"") && is_grantable(b"b", b"c") && is_grantable(b"b", b"\0"));
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        select(vec![&b"a"[..], b"a\0", b"ab", b"b", b"b\0", b"c", b"c\0\0", b"d", b"\xff"])
            .prop_map(<[u8]>::to_vec)
    }

    fn end() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![2 => Just(Vec::new()), 1 => Just(vec![0]), 5 => key()]
    }

    fn holds(granted: &[Granted], key: &[u8]) -> bool {
        granted.iter().any(|(begin, end)| match end.as_slice() {
            [] => key == begin,
            [0] => key >= begin.as_slice(),
            end => key >= begin.as_slice() && key < end,
        })
    }

    /// A gap can start only at the start of the range or at the end of a granted range.
    fn all_inside(granted: &[Granted], key: &[u8], range_end: &[u8]) -> bool {
        let in_range = |point: &[u8]| point >= key && (range_end == [0] || point < range_end);
        let ends = granted.iter().map(|(begin, end)| match end.as_slice() {
            [] => [begin.as_slice(), &[0]].concat(),
            end => end.to_vec(),
        });
        let bounded = range_end != [0] || granted.iter().any(|(_, end)| end.as_slice() == [0]);
        bounded
            && holds(granted, key)
            && ends.filter(|end| in_range(end)).all(|end| holds(granted, &end))
    }

    proptest! {
        #[test]
        fn unified_ranges_answer_as_the_list_they_came_from(
            granted in prop::collection::vec((key(), end()), 0..8),
            requested in key(),
            asked_end in end(),
        ) {
            let unified = KeyRanges::unify(granted.iter().map(|(key, end)| (key.as_slice(), end.as_slice())));
            let inverted = asked_end != [0] && asked_end <= requested;
            let expected = if inverted {
                holds(&granted, &requested)
            } else {
                all_inside(&granted, &requested, &asked_end)
            };
            prop_assert_eq!(unified.contain(&requested, &asked_end), expected);
            for pair in unified.ranges.windows(2) {
                prop_assert!(pair[0].end < End::Before(pair[1].begin.clone()), "apart and in order");
            }
        }
    }
}
