//! The directory tree of the simulated disk, with its visible and durable entries.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    path::{Component, Path},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use nix::errno::Errno;

use super::{content::Content, random::Random};
use crate::{Attributes, DirItem};

/// Identifies a file or directory independently of its name, like an inode number.
pub(super) type NodeId = u64;

const ROOT: NodeId = 0;

/// All directories and files.
#[derive(Debug)]
pub(super) struct Tree {
    nodes: BTreeMap<NodeId, Node>,
    next: NodeId,
    /// Unsynced changes to directory entries, in order.
    pending: Vec<NameChange>,
    /// The number of writes to each file, which stands for its modification time.
    writes: BTreeMap<NodeId, u64>,
}

#[derive(Debug)]
enum Node {
    File(Content),
    Directory { now: BTreeMap<String, NodeId>, durable: BTreeMap<String, NodeId> },
}

/// A creation (`to` only), removal (`from` only) or rename (both).
#[derive(Debug, Clone)]
struct NameChange {
    node: NodeId,
    from: Option<(NodeId, String)>,
    to: Option<(NodeId, String)>,
}

impl NameChange {
    fn names(&self) -> impl Iterator<Item = &(NodeId, String)> {
        self.from.iter().chain(&self.to)
    }
}

impl Default for Tree {
    fn default() -> Self {
        let nodes = BTreeMap::from([(ROOT, new_dir())]);
        Self { nodes, next: ROOT + 1, pending: Vec::new(), writes: BTreeMap::new() }
    }
}

fn new_dir() -> Node {
    Node::Directory { now: BTreeMap::new(), durable: BTreeMap::new() }
}

/// Returns the parent directory, or the root if there is none.
pub(super) fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or_else(|| Path::new("/"))
}

impl Tree {
    pub(super) fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.find(path)?.is_some())
    }

    pub(super) fn file(&self, path: &Path) -> io::Result<NodeId> {
        let id = self.find(path)?.ok_or(ErrorKind::NotFound)?;
        match self.nodes[&id] {
            Node::File(_) => Ok(id),
            Node::Directory { .. } => Err(Errno::EISDIR.into()),
        }
    }

    pub(super) fn dir(&self, path: &Path) -> io::Result<NodeId> {
        let id = self.find(path)?.ok_or(ErrorKind::NotFound)?;
        match self.nodes[&id] {
            Node::Directory { .. } => Ok(id),
            Node::File(_) => Err(Errno::ENOTDIR.into()),
        }
    }

    pub(super) fn content(&self, file: NodeId) -> &Content {
        match &self.nodes[&file] {
            Node::File(content) => content,
            Node::Directory { .. } => {
                unreachable!("ids of files come from file() and create_file()")
            }
        }
    }

    pub(super) fn content_mut(&mut self, file: NodeId) -> &mut Content {
        match self.nodes.get_mut(&file) {
            Some(Node::File(content)) => content,
            _ => unreachable!("ids of files come from file() and create_file()"),
        }
    }

    /// Returns the total length of all files that have a name.
    pub(super) fn bytes(&self) -> u64 {
        self.reachable().iter().map(|id| self.len_of(*id)).sum()
    }

    pub(super) fn touch(&mut self, file: NodeId) {
        *self.writes.entry(file).or_default() += 1;
    }

    fn modified(&self, id: NodeId) -> Option<SystemTime> {
        self.writes
            .get(&id)
            .map(|count| UNIX_EPOCH + Duration::from_secs(id) + Duration::from_nanos(*count))
    }

    pub(super) fn attributes(&self, path: &Path) -> io::Result<Attributes> {
        let id = self.find(path)?.ok_or(ErrorKind::NotFound)?;
        let is_dir = matches!(self.nodes[&id], Node::Directory { .. });
        Ok(Attributes { device: 0, is_dir, len: self.len_of(id), modified: self.modified(id) })
    }

    pub(super) fn list(&self, path: &Path) -> io::Result<Vec<DirItem>> {
        let dir = self.dir(path)?;
        Ok(self
            .names(dir)
            .iter()
            .map(|(name, id)| DirItem {
                path: path.join(name),
                name: name.clone(),
                is_dir: matches!(self.nodes[id], Node::Directory { .. }),
                is_link: false,
                len: self.len_of(*id),
                modified: self.modified(*id),
            })
            .collect())
    }

    pub(super) fn create_file(&mut self, path: &Path) -> io::Result<NodeId> {
        self.create(path, Node::File(Content::default()))
    }

    pub(super) fn create_dir(&mut self, path: &Path) -> io::Result<NodeId> {
        self.create(path, new_dir())
    }

    pub(super) fn link(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let node = self.file(from)?;
        if self.exists(to)? {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let to = Some(self.locate(to)?);
        self.change(NameChange { node, from: None, to });
        Ok(())
    }

    pub(super) fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        let node = self.file(path)?;
        let from = Some(self.locate(path)?);
        self.change(NameChange { node, from, to: None });
        Ok(())
    }

    pub(super) fn remove_empty_dir(&mut self, path: &Path) -> io::Result<()> {
        let node = self.dir(path)?;
        if !self.names(node).is_empty() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        let from = Some(self.locate(path)?);
        self.change(NameChange { node, from, to: None });
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let node = self.find(from)?.ok_or(ErrorKind::NotFound)?;
        let there = self.find(to)?;
        if there == Some(node) {
            return Ok(());
        }
        if there.is_some_and(|id| matches!(self.nodes[&id], Node::Directory { .. })) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let (from, to) = (self.locate(from)?, self.locate(to)?);
        self.change(NameChange { node, from: Some(from), to: Some(to) });
        Ok(())
    }

    /// Makes a directory's entries durable, along with those of directories linked to it by pending
    /// renames.
    pub(super) fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        let mut dirs = BTreeSet::from([self.dir(path)?]);
        loop {
            let before = dirs.len();
            for change in &self.pending {
                if change.names().any(|(dir, _)| dirs.contains(dir)) {
                    dirs.extend(change.names().map(|(dir, _)| *dir));
                }
            }
            if dirs.len() == before {
                break;
            }
        }
        let pending = std::mem::take(&mut self.pending);
        for change in pending {
            if change.names().any(|(dir, _)| dirs.contains(dir)) {
                self.keep(&change);
            } else {
                self.pending.push(change);
            }
        }
        Ok(())
    }

    /// Simulates a power failure, with the guarantees described in the `sim` module.
    pub(super) fn crash(&mut self, random: &mut Random) {
        let mut lost: BTreeSet<(NodeId, String)> = BTreeSet::new();
        for change in std::mem::take(&mut self.pending) {
            if random.coin() && !change.names().any(|name| lost.contains(name)) {
                self.keep(&change);
            } else {
                lost.extend(change.names().cloned());
            }
        }
        for node in self.nodes.values_mut() {
            match node {
                Node::File(content) => content.crash(random),
                Node::Directory { now, durable } => now.clone_from(durable),
            }
        }
        let reachable = self.reachable();
        self.nodes.retain(|id, _| reachable.contains(id));
    }

    fn reachable(&self) -> BTreeSet<NodeId> {
        let mut reachable = BTreeSet::new();
        let mut next = vec![ROOT];
        while let Some(id) = next.pop() {
            if reachable.insert(id)
                && let Node::Directory { now, .. } = &self.nodes[&id]
            {
                next.extend(now.values());
            }
        }
        reachable
    }

    fn create(&mut self, path: &Path, node: Node) -> io::Result<NodeId> {
        let to = self.locate(path)?;
        let id = self.next;
        self.next += 1;
        self.nodes.insert(id, node);
        self.change(NameChange { node: id, from: None, to: Some(to) });
        Ok(id)
    }

    fn change(&mut self, change: NameChange) {
        if let Some((dir, name)) = &change.from {
            self.names_mut(*dir).0.remove(name);
        }
        if let Some((dir, name)) = &change.to {
            self.names_mut(*dir).0.insert(name.clone(), change.node);
        }
        self.pending.push(change);
    }

    fn keep(&mut self, change: &NameChange) {
        if let Some((dir, name)) = &change.from {
            self.names_mut(*dir).1.remove(name);
        }
        if let Some((dir, name)) = &change.to {
            self.names_mut(*dir).1.insert(name.clone(), change.node);
        }
    }

    fn len_of(&self, id: NodeId) -> u64 {
        match &self.nodes[&id] {
            Node::File(content) => u64::try_from(content.len()).expect("lengths fit in 64 bits"),
            Node::Directory { .. } => 0,
        }
    }

    fn names(&self, dir: NodeId) -> &BTreeMap<String, NodeId> {
        match &self.nodes[&dir] {
            Node::Directory { now, .. } => now,
            Node::File(_) => unreachable!("directory IDs come from folder() and place()"),
        }
    }

    /// Returns a directory's visible and durable entries.
    fn names_mut(
        &mut self,
        dir: NodeId,
    ) -> (&mut BTreeMap<String, NodeId>, &mut BTreeMap<String, NodeId>) {
        match self.nodes.get_mut(&dir) {
            Some(Node::Directory { now, durable }) => (now, durable),
            _ => unreachable!("directory IDs come from folder() and place()"),
        }
    }

    /// Splits a path into its parent directory, which must exist, and its file name.
    fn locate(&self, path: &Path) -> io::Result<(NodeId, String)> {
        let name =
            path.file_name().and_then(|name| name.to_str()).ok_or(ErrorKind::InvalidInput)?;
        Ok((self.dir(parent(path))?, name.to_owned()))
    }

    fn find(&self, path: &Path) -> io::Result<Option<NodeId>> {
        let mut at = ROOT;
        for component in path.components() {
            let name = match component {
                Component::RootDir | Component::CurDir => continue,
                Component::Normal(name) => name.to_str().ok_or(ErrorKind::InvalidInput)?,
                Component::ParentDir | Component::Prefix(_) => {
                    return Err(ErrorKind::InvalidInput.into());
                }
            };
            let Node::Directory { now, .. } = &self.nodes[&at] else {
                return Err(Errno::ENOTDIR.into());
            };
            match now.get(name) {
                Some(id) => at = *id,
                None => return Ok(None),
            }
        }
        Ok(Some(at))
    }
}
