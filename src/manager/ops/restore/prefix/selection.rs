//! The keys that `--prefix` and `--namespace` select. Pure.

use std::fmt;

use crate::catalog::key_text::Prefix;

/// The default of kube-apiserver's `--etcd-prefix`.
pub(super) const REGISTRY: &str = "/registry/";

/// A key is selected if it has one of the prefixes or belongs to the namespace.
#[derive(Debug, Clone)]
pub struct KeySelection {
    pub prefixes: Vec<Prefix>,
    /// Whether each prefix selects only the key of that name.
    pub is_exact: bool,
    pub namespace: Option<String>,
    /// Whether the plan lists every key that differs from the cluster's.
    pub lists_keys: bool,
}

impl KeySelection {
    /// The longest prefix that all selected keys have.
    pub(super) fn common_prefix(&self) -> &[u8] {
        self.all_prefixes()
            .reduce(|one, other| &one[..one.iter().zip(other).take_while(|(a, b)| a == b).count()])
            .unwrap_or_default()
    }

    /// The fewest prefixes that cover all selected keys, in key order.
    pub(super) fn disjoint_prefixes(&self) -> Vec<&[u8]> {
        let mut all = Vec::from_iter(self.all_prefixes());
        all.sort_unstable();
        all.dedup_by(|later, earlier| later.starts_with(earlier));
        all
    }

    fn all_prefixes(&self) -> impl Iterator<Item = &[u8]> {
        let registry = self.namespace.iter().map(|_| REGISTRY.as_bytes());
        self.prefixes.iter().map(|it| it.0.as_slice()).chain(registry)
    }

    pub(super) fn matches(&self, prefix: &Prefix, key: &[u8]) -> bool {
        if self.is_exact { key == prefix.0 } else { key.starts_with(&prefix.0) }
    }

    /// What a prefix is called in messages.
    pub(super) const fn noun(&self) -> &'static str {
        if self.is_exact { "name" } else { "prefix" }
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|it| self.matches(it, key))
            || self.namespace.as_deref().is_some_and(|name| namespace_of(key) == Some(name))
    }
}

impl fmt::Display for KeySelection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let namespace = self.namespace.iter().map(|it| format!("namespace {it}"));
        let prefixes = self.prefixes.iter().map(|it| format!("{} {it}", self.noun()));
        f.write_str(&Vec::from_iter(namespace.chain(prefixes)).join(" or "))
    }
}

/// The parts of a Kubernetes key after [`REGISTRY`]; empty for any other key.
pub(super) fn segments(key: &[u8]) -> Vec<&str> {
    let path = str::from_utf8(key).ok().and_then(|it| it.strip_prefix(REGISTRY));
    path.into_iter().flat_map(|it| it.split('/')).collect()
}

/// No name has a slash. A custom resource's key starts with its API group, which must have a dot.
pub(super) fn namespace_of(key: &[u8]) -> Option<&str> {
    match segments(key)[..] {
        ["namespaces", name] | ["services", _, name, _] => Some(name),
        [group, _, name, _] if group.contains('.') => Some(name),
        [resource, name, _] if !resource.contains('.') => Some(name),
        _ => None,
    }
}

/// The name of the Kubernetes namespace whose own object has this key.
pub fn namespace_named_by(key: &[u8]) -> Option<&str> {
    let is_legal = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-';
    let name = str::from_utf8(key).ok()?.strip_prefix(REGISTRY)?.strip_prefix("namespaces/")?;
    (name.starts_with(|it| it != '-') && name.chars().all(is_legal)).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_has_only_its_own_objects() {
        for (path, expected) in [
            ("namespaces/shop-old", Some("shop-old")),
            ("secrets/shop/db", Some("shop")),
            ("services/specs/other/shop", Some("other")),
            ("example.com/widgets/shop/a", Some("shop")),
            ("example.com/shop/shop", None),
            ("clusterroles/shop", None),
        ] {
            assert_eq!(namespace_of(format!("{REGISTRY}{path}").as_bytes()), expected, "{path}");
        }
    }
}
