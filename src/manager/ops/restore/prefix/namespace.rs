//! Checks that a Kubernetes namespace can return, and finds the objects outside it that it needs.

use std::collections::BTreeSet;

use bytes::Bytes;
use wire::mvccpb::KeyValue;

use super::{
    cluster::Connection,
    selection::{KeySelection, REGISTRY, namespace_of, segments},
};
use crate::{
    catalog::key_text::escape,
    outcome::{Failure, REFUSED, USAGE},
};

const OUTSIDE: &str = "Objects outside the namespace do not return: PersistentVolumes, CustomResourceDefinitions, cluster roles and their bindings, and webhooks. Neither does the data of a deleted volume.";

/// Observes every key of the earlier state.
pub(super) struct NamespaceSurvey<'a> {
    name: &'a str,
    selection: &'a KeySelection,
    /// The value of the Namespace object.
    object: Option<Bytes>,
    related: BTreeSet<Bytes>,
    /// All keys of the kinds that can be related.
    candidates: BTreeSet<Bytes>,
}

impl<'a> NamespaceSurvey<'a> {
    /// `None` if no namespace is selected.
    pub(super) fn new(selection: &'a KeySelection) -> Option<Self> {
        Some(Self {
            name: selection.namespace.as_deref()?,
            selection,
            object: None,
            related: BTreeSet::new(),
            candidates: BTreeSet::new(),
        })
    }

    pub(super) fn observe(&mut self, pair: &KeyValue) {
        let segments = segments(&pair.key);
        if let ["persistentvolumes" | "clusterrolebindings", _]
        | [_, "customresourcedefinitions", _] = segments[..]
        {
            // A copy does not keep the buffer with the value alive.
            self.candidates.insert(Bytes::copy_from_slice(&pair.key));
        }
        match segments[..] {
            ["namespaces", name] if name == self.name => self.object = Some(pair.value.clone()),
            ["persistentvolumes" | "clusterrolebindings", _]
                if has_field(&pair.value, self.name) =>
            {
                self.related.insert(pair.key.clone());
            }
            [group, plural, ..]
                if group.contains('.') && namespace_of(&pair.key) == Some(self.name) =>
            {
                let definition = format!(
                    "{REGISTRY}apiextensions.k8s.io/customresourcedefinitions/{plural}.{group}"
                );
                self.related.insert(definition.into());
            }
            _ => {}
        }
    }

    /// Returns the notes for the plan. Refuses a namespace that Kubernetes would empty again.
    pub(super) async fn conclude(self, cluster: &mut Connection) -> Result<Vec<String>, Failure> {
        let name = self.name;
        if self.object.is_none_or(|it| is_terminating(&it)) {
            return Err(Failure::new(
                USAGE,
                format!(
                    "the selected state has no active namespace {name} under {REGISTRY}; nothing was written. Check the name, or select a state before the deletion with --id or --revision. `etcd-manager backup list` shows the backups; give it the same --from, if any. Without a backup, `etcd-manager history {REGISTRY}namespaces/NAME` finds the revision"
                ),
            ));
        }
        let key = Bytes::from(format!("{REGISTRY}namespaces/{name}"));
        if current(cluster, &key).await?.is_some_and(|it| is_terminating(&it)) {
            return Err(Failure::new(
                REFUSED,
                format!(
                    "namespace {name} is still terminating, so Kubernetes would delete the restored objects; nothing was written. Wait with `kubectl wait --for=delete namespace/{name}`"
                ),
            ));
        }
        let mut notes = vec![OUTSIDE.to_owned()];
        for key in
            self.related.intersection(&self.candidates).filter(|it| !self.selection.contains(it))
        {
            if current(cluster, key).await?.is_none() {
                let prefix = base::shell::word(&escape(key));
                let mut others = self.candidates.range(key.clone()..).skip(1);
                let caution = others.next().filter(|it| it.starts_with(key)).map(|other| {
                    format!(
                        ". That also selects other keys, such as {}, so check the plan with --keys",
                        escape(other)
                    )
                });
                notes.push(format!(
                    "A related object is gone too. To restore it, add `--prefix {prefix}`{}",
                    caution.unwrap_or_default()
                ));
            }
        }
        Ok(notes)
    }
}

async fn current(cluster: &mut Connection, key: &Bytes) -> Result<Option<Bytes>, Failure> {
    let found = cluster.read(async |member| member.get(key.clone()).await).await;
    Ok(found.map_err(|error| cluster.unreadable(&error))?.kvs.pop().map(|it| it.value))
}

pub(crate) fn is_terminating(namespace: &[u8]) -> bool {
    has_field(namespace, "Terminating")
}

/// Whether a protobuf value has this short string after its length. An encrypted value never does.
fn has_field(value: &[u8], text: &str) -> bool {
    value
        .windows(text.len() + 1)
        .any(|it| usize::from(it[0]) == text.len() && it.ends_with(text.as_bytes()))
}
