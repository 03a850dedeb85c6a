//! Finds the version that undoes the last change of a key. Pure.
//!
//! Kubernetes marks a namespace as terminating, deletes its objects, and deletes its key last. The state to restore is therefore the
//! one before the mark.

use wire::agentpb::KeyChange;

use crate::restore::prefix::{namespace::is_terminating, selection::namespace_named_by};

/// A version that was replaced or deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EarlierVersion {
    /// The revision that wrote it.
    pub written: i64,
    /// The last revision at which the key had it.
    pub revision: i64,
    /// Whether the deletion of a Kubernetes namespace started after it.
    pub ends_namespace: bool,
}

/// Observes the changes of one key. For a namespace, they must have their values.
#[derive(Debug, Default)]
pub struct VersionTracker {
    /// The revision that wrote the present version, if that is worth restoring.
    present: Option<i64>,
    pub earlier: Option<EarlierVersion>,
}

impl VersionTracker {
    pub fn observe(&mut self, change: &KeyChange) {
        let ends_namespace = namespace_named_by(&change.key).is_some()
            && (change.is_deletion || is_terminating(&change.value));
        if let Some(written) = self.present
            && (ends_namespace || self.earlier.is_none_or(|it| !it.ends_namespace))
        {
            let revision = change.revision - 1;
            self.earlier = Some(EarlierVersion { written, revision, ends_namespace });
        }
        self.present = (!change.is_deletion && !ends_namespace).then_some(change.revision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The changes are at revisions 10, 20 and so on. An empty value stands for a deletion.
    fn earlier(key: &'static str, values: &[&'static str]) -> Option<(i64, i64, bool)> {
        let mut tracker = VersionTracker::default();
        for (number, value) in (1..).zip(values) {
            tracker.observe(&KeyChange {
                revision: 10 * number,
                key: key.into(),
                is_deletion: value.is_empty(),
                value: (*value).into(),
                ..KeyChange::default()
            });
        }
        tracker.earlier.map(|it| (it.written, it.revision, it.ends_namespace))
    }

    #[test]
    fn the_last_replaced_version_is_found_even_if_the_key_was_created_again() {
        assert_eq!(earlier("k", &["a"]), None);
        assert_eq!(earlier("k", &["a", "b", "c"]), Some((20, 29, false)));
        assert_eq!(earlier("k", &["a", "b", "", "c"]), Some((20, 29, false)));
    }

    #[test]
    fn a_namespace_returns_from_before_it_started_to_terminate() {
        let (key, ending) = ("/registry/namespaces/shop", "\x0bTerminating");
        assert_eq!(earlier(key, &["a", "b"]), Some((10, 19, false)));
        assert_eq!(earlier(key, &["a", ending, ending, "", "b", "c"]), Some((10, 19, true)));
        assert_eq!(earlier(key, &[ending, ending, ""]), None);
    }
}
