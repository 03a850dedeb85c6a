//! Moves the keys, users and roles of API v2 from one cluster's store to another's, whose membership
//! differs.

use base::v2::{V2Keys, V2Node};

use super::{
    Store,
    event::History,
    node::{Content, Node, join, names},
    request::DEPTH_MAX,
};
use crate::error::StateError;

/// The directories below the root that hold the keys, and the users and roles.
const KEYS: &str = "1";
const AUTH: &str = "2";

/// Returns the keys, users and roles in the data of a snapshot at `raft_index`.
///
/// # Errors
/// Fails if the snapshot does not hold a v2 store.
pub fn v2_keys(snapshot: &[u8], raft_index: u64) -> Result<V2Keys, StateError> {
    let store = Store::recover(snapshot)?;
    let below = |name: &str| {
        let mut nodes = Vec::new();
        if let Some(directory) = store.root.children().and_then(|children| children.get(name)) {
            flatten(directory, "/", &mut nodes);
        }
        nodes
    };
    let has_accounts = ["/2/users", "/2/roles"].iter().any(|path| !store.list(path).is_empty());
    let auth = if has_accounts { below(AUTH) } else { Vec::new() };
    Ok(V2Keys { index: store.index, raft_index, nodes: below(KEYS), auth })
}

/// Adds `keys` to the data of a new cluster's snapshot, and raises the store's index to `index`.
/// The event history starts after that index, so a client that waits for an earlier event is told
/// to read again.
///
/// # Errors
/// Fails if the snapshot does not hold a v2 store, or if `keys` is not a tree.
pub fn with_v2_keys(snapshot: &[u8], keys: &V2Keys, index: u64) -> Result<Vec<u8>, StateError> {
    let mut store = Store::recover(snapshot)?;
    for (name, nodes) in [(KEYS, &keys.nodes), (AUTH, &keys.auth)] {
        if let Some(children) = store.root.children_mut().filter(|_| !nodes.is_empty()) {
            children.insert(name.to_owned(), tree(nodes)?);
        }
    }
    let last_index = store.index.max(keys.index).max(index);
    store.index = last_index;
    store.history =
        History { start_index: last_index.saturating_add(1), last_index, ..History::default() };
    store.save()
}

fn flatten(directory: &Node, path: &str, nodes: &mut Vec<V2Node>) {
    for (name, child) in directory.children().into_iter().flatten() {
        let key = join(path, name);
        nodes.push(V2Node {
            key: key.clone(),
            value: (!child.is_dir()).then(|| child.value().to_owned()),
            created_index: child.created,
            modified_index: child.modified,
            expires_ns: child.expires,
        });
        flatten(child, &key, nodes);
    }
}

fn tree(nodes: &[V2Node]) -> Result<Node, StateError> {
    let mut root = Node::dir(0);
    for node in nodes {
        insert(&mut root, node).ok_or_else(|| {
            StateError::Snapshot(format!("v2 key {:?} has no directory, or is too deep", node.key))
        })?;
    }
    Ok(root)
}

fn insert(root: &mut Node, node: &V2Node) -> Option<()> {
    let path: Vec<&str> = names(&node.key).collect();
    let (name, above) = path.split_last().filter(|_| path.len() <= DEPTH_MAX)?;
    let parent =
        above.iter().try_fold(root, |parent, name| parent.children_mut()?.get_mut(*name))?;
    let content = node.value.clone().map_or_else(|| Node::dir(0).content, Content::File);
    let (created, modified) = (node.created_index, node.modified_index);
    let child = Node { created, modified, expires: node.expires_ns, content };
    parent.children_mut()?.insert((*name).to_owned(), child);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys_of(paths: &[(&str, Option<&str>, Option<i64>)]) -> V2Keys {
        let mut store = Store::default();
        for (path, value, expires) in paths {
            store.create(path, *value, *expires).unwrap();
        }
        v2_keys(&store.save().unwrap(), 9).unwrap()
    }

    #[test]
    fn keys_and_users_move_without_the_membership() {
        let keys = keys_of(&[
            ("/0/version", Some("3.4.0"), None),
            ("/1/a/_hidden", Some(""), Some(1_700_000_000_000_000_001)),
            ("/1/empty", None, None),
            ("/2/users/app", Some("{}"), None),
        ]);
        let names: Vec<_> = keys.nodes.iter().chain(&keys.auth).map(|it| &it.key).collect();
        assert_eq!(names, ["/a", "/a/_hidden", "/empty", "/users", "/users/app"]);
        let moved = with_v2_keys(&Store::default().save().unwrap(), &keys, 500).unwrap();
        assert_eq!(v2_keys(&moved, 9).unwrap(), V2Keys { index: 500, ..keys });
        let mut store = Store::recover(&moved).unwrap();
        assert_eq!(store.value("/0/version"), None);
        store.expire(i64::MAX);
        assert_eq!(store.value("/1/a/_hidden"), None, "the TTL is kept");
    }

    #[test]
    fn empty_auth_directories_are_no_content_and_orphans_are_refused() {
        assert!(
            keys_of(&[("/2/users", None, None), ("/2/enabled", Some("false"), None)]).is_empty()
        );
        let mut keys = keys_of(&[("/1/a/b", Some("x"), None)]);
        keys.nodes.remove(0);
        assert!(with_v2_keys(&Store::default().save().unwrap(), &keys, 0).is_err());
    }
}
