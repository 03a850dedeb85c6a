//! Sets of revisions. Pure.

/// Higher than any revision or index that is accepted, and safe to add to.
pub(crate) const END: i64 = 1 << 61;

/// Sorted inclusive ranges that do not touch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Ranges(Vec<(i64, i64)>);

impl Ranges {
    /// Leaves out revision 1, which no write creates.
    pub(crate) fn new(ranges: impl IntoIterator<Item = (i64, i64)>) -> Self {
        let ranges = ranges.into_iter().map(|(first, last)| (first.max(2), last.min(END)));
        let mut ranges: Vec<_> = ranges.filter(|(first, last)| first <= last).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1 + 1;
            if touches {
                kept.1 = kept.1.max(next.1);
            }
            touches
        });
        Self(ranges)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (i64, i64)> {
        self.0.iter().copied()
    }

    /// The lowest member between `first` and `last`.
    pub(crate) fn first_in(&self, first: i64, last: i64) -> Option<i64> {
        let range = self.0.get(self.0.partition_point(|it| it.1 < first))?;
        Some(range.0.max(first)).filter(|it| *it <= last)
    }

    pub(crate) fn contains(&self, revision: i64) -> bool {
        self.first_in(revision, revision).is_some()
    }

    pub(crate) fn inverse(&self) -> Self {
        let firsts = [0].into_iter().chain(self.iter().map(|it| it.1 + 1));
        Self::new(firsts.zip(self.iter().map(|it| it.0 - 1).chain([END])))
    }

    pub(crate) fn with(&self, more: impl IntoIterator<Item = (i64, i64)>) -> Self {
        Self::new(self.iter().chain(more))
    }

    pub(crate) fn without(&self, less: impl IntoIterator<Item = (i64, i64)>) -> Self {
        self.inverse().with(less).inverse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_merge_and_split() {
        let ranges = Ranges::new([(9, 12), (0, 3), (4, 5), (10, 11), (8, 7)]);
        assert_eq!(ranges.0, [(2, 5), (9, 12)]);
        assert_eq!(ranges.inverse().0, [(6, 8), (13, END)]);
        assert_eq!(ranges.without([(3, 9)]).0, [(2, 2), (10, 12)]);
        assert_eq!([ranges.first_in(6, 8), ranges.first_in(6, 9)], [None, Some(9)]);
    }
}
