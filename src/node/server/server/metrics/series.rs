//! The series of a metric that every request updates. Finding one takes no lock.

use std::sync::OnceLock;

/// Up to `N` values by their labels, in the order of their first use.
#[derive(Debug)]
pub(super) struct Series<L, V, const N: usize>([OnceLock<Box<(L, V)>>; N]);

impl<L, V, const N: usize> Default for Series<L, V, N> {
    fn default() -> Self {
        Self([const { OnceLock::new() }; N])
    }
}

impl<L: Ord, V, const N: usize> Series<L, V, N> {
    /// The value whose labels match, which `new` creates if needed. `None` if there is no room.
    pub(super) fn get(&self, matches: impl Fn(&L) -> bool, new: impl Fn() -> (L, V)) -> Option<&V> {
        let mut slots = self.0.iter().map(|slot| &**slot.get_or_init(|| Box::new(new())));
        slots.find(|(labels, _)| matches(labels)).map(|(_, value)| value)
    }

    pub(super) fn sorted(&self) -> Vec<&(L, V)> {
        let mut all: Vec<_> = self.0.iter().filter_map(|slot| Some(&**slot.get()?)).collect();
        all.sort_by_key(|(labels, _)| labels);
        all
    }
}

#[cfg(test)]
mod tests {
    use base::metrics::Counter;

    use super::*;

    #[test]
    fn concurrent_users_share_each_series_until_there_is_no_room() {
        let series = Series::<u8, Counter, 3>::default();
        let get = |label| series.get(|it| *it == label, || (label, Counter::default()));
        std::thread::scope(|threads| {
            for label in [3, 1, 2, 1, 3, 3] {
                threads.spawn(move || get(label).unwrap().add(1));
            }
        });
        assert!(get(4).is_none());
        let counts = series.sorted().into_iter().map(|(label, count)| (*label, count.get()));
        assert_eq!(Vec::from_iter(counts), [(1, 2), (2, 1), (3, 3)]);
    }
}
