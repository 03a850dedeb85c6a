//! An interval tree that finds all ranges containing a key. It is a treap ordered by range start,
//! in which each node stores the maximum range end of its subtree. A lookup costs O(log n) plus the
//! number of matches.

use std::{
    cmp::Ordering,
    hash::{BuildHasher, RandomState},
    mem,
};

use super::span::{End, Span};

/// A map from key ranges to values. Equal ranges share one value.
#[derive(Debug)]
pub(super) struct Intervals<V> {
    root: Link<V>,
    /// Randomly seeded, so that clients cannot choose ranges that unbalance the tree.
    priorities: RandomState,
}

type Link<V> = Option<Box<Node<V>>>;

#[derive(Debug)]
struct Node<V> {
    span: Span,
    value: V,
    /// The maximum range end in this subtree.
    farthest: End,
    priority: u64,
    left: Link<V>,
    right: Link<V>,
}

impl<V> Default for Intervals<V> {
    fn default() -> Self {
        Self { root: None, priorities: RandomState::new() }
    }
}

impl<V: Default> Intervals<V> {
    /// Returns the value of a range, inserting a default if it is absent.
    pub(super) fn entry(&mut self, span: &Span) -> &mut V {
        if self.get_mut(span).is_none() {
            let node = Box::new(Node {
                span: span.clone(),
                value: V::default(),
                farthest: span.end.clone(),
                priority: self.priorities.hash_one(span),
                left: None,
                right: None,
            });
            insert(&mut self.root, node);
        }
        self.get_mut(span).expect("it was put there if it was not")
    }

    /// The value of exactly this range.
    pub(super) fn get_mut(&mut self, span: &Span) -> Option<&mut V> {
        let mut link = &mut self.root;
        while let Some(node) = link {
            match span.cmp(&node.span) {
                Ordering::Less => link = &mut node.left,
                Ordering::Greater => link = &mut node.right,
                Ordering::Equal => return Some(&mut node.value),
            }
        }
        None
    }

    pub(super) fn remove(&mut self, span: &Span) {
        remove(&mut self.root, span);
    }

    /// Calls `visit` with the value of each range that contains the key.
    pub(super) fn stab<'m>(&'m self, key: &[u8], visit: &mut dyn FnMut(&'m V)) {
        stab(&self.root, key, visit);
    }

    #[cfg(test)]
    fn depth(&self) -> usize {
        fn depth<V>(link: &Link<V>) -> usize {
            link.as_ref().map_or(0, |node| 1 + depth(&node.left).max(depth(&node.right)))
        }
        depth(&self.root)
    }
}

impl<V> Node<V> {
    fn refresh(&mut self) {
        let mut farthest = &self.span.end;
        for child in [&self.left, &self.right].into_iter().flatten() {
            farthest = farthest.max(&child.farthest);
        }
        if *farthest != self.farthest {
            self.farthest = farthest.clone();
        }
    }
}

fn insert<V>(link: &mut Link<V>, mut new: Box<Node<V>>) {
    match link {
        Some(node) if node.priority >= new.priority => {
            let left = new.span < node.span;
            insert(if left { &mut node.left } else { &mut node.right }, new);
            node.refresh();
        }
        _ => {
            (new.left, new.right) = split(link.take(), &new.span);
            new.refresh();
            *link = Some(new);
        }
    }
}

/// Splits a tree into the ranges ordered before `span` and the rest.
fn split<V>(link: Link<V>, span: &Span) -> (Link<V>, Link<V>) {
    let Some(mut node) = link else { return (None, None) };
    if node.span < *span {
        let (left, right) = split(node.right.take(), span);
        node.right = left;
        node.refresh();
        (Some(node), right)
    } else {
        let (left, right) = split(node.left.take(), span);
        node.left = right;
        node.refresh();
        (left, Some(node))
    }
}

fn merge<V>(left: Link<V>, right: Link<V>) -> Link<V> {
    match (left, right) {
        (None, one) | (one, None) => one,
        (Some(mut left), Some(mut right)) => {
            if left.priority >= right.priority {
                left.right = merge(left.right.take(), Some(right));
                left.refresh();
                Some(left)
            } else {
                right.left = merge(Some(left), right.left.take());
                right.refresh();
                Some(right)
            }
        }
    }
}

fn remove<V>(link: &mut Link<V>, span: &Span) {
    let Some(node) = link else { return };
    match span.cmp(&node.span) {
        Ordering::Less => remove(&mut node.left, span),
        Ordering::Greater => remove(&mut node.right, span),
        Ordering::Equal => {
            let (left, right) = (mem::take(&mut node.left), mem::take(&mut node.right));
            *link = merge(left, right);
            return;
        }
    }
    node.refresh();
}

fn stab<'m, V>(link: &'m Link<V>, key: &[u8], visit: &mut dyn FnMut(&'m V)) {
    let Some(node) = link else { return };
    if node.farthest.is_before(key) {
        return;
    }
    stab(&node.left, key, visit);
    if *node.span.from > *key {
        return;
    }
    if !node.span.end.is_before(key) {
        visit(&node.value);
    }
    stab(&node.right, key, visit);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn span(from: u8, to: u8) -> Option<Span> {
        if to == u8::MAX { Span::new(&[from], &[0]) } else { Span::new(&[from], &[to]) }
    }

    proptest! {
        #[test]
        fn lookup_matches_a_linear_scan(
            steps in prop::collection::vec((any::<bool>(), 1_u8..40, 2_u8..=41), 1..200),
        ) {
            let mut map = Intervals::<u32>::default();
            let mut all: BTreeMap<(u8, u8), u32> = BTreeMap::new();
            for (number, (add, from, to)) in (1_u32..).zip(steps) {
                let to = if to == 41 { u8::MAX } else { to };
                let Some(span) = span(from, to) else { continue };
                if add {
                    *map.entry(&span) = number;
                    all.insert((from, to), number);
                } else {
                    map.remove(&span);
                    all.remove(&(from, to));
                }
                for probe in 0..45_u8 {
                    let mut found = Vec::new();
                    map.stab(&[probe], &mut |value| found.push(*value));
                    found.sort_unstable();
                    let mut expected: Vec<u32> = all
                        .iter()
                        .filter(|((from, to), _)| {
                            *from <= probe && (probe < *to || *to == u8::MAX)
                        })
                        .map(|(_, value)| *value)
                        .collect();
                    expected.sort_unstable();
                    prop_assert_eq!(found, expected);
                }
            }
        }
    }

    #[test]
    fn sorted_insertion_keeps_the_tree_balanced() {
        let mut map = Intervals::<()>::default();
        for at in 0..10_000_u32 {
            let span = Span::new(&at.to_be_bytes(), &(at + 1).to_be_bytes()).unwrap();
            map.entry(&span);
        }
        assert!(map.depth() < 100, "{}", map.depth());
    }
}
