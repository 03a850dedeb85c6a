//! Reads all sources once, and combines what they show.

use std::{
    cell::Cell,
    path::{Path, PathBuf},
};

use backend::Bucket;
use datadir::stock::{NEWEST_KNOWN, STORAGE_VERSION, major_minor};
use disk::Open;

use crate::{
    anchors::{Anchors, Puts},
    buckets::TERM,
    database::{self, Condition, Tree},
    effects::Effect,
    error::RescueError,
    history::{self, File, Files},
    log::{Log, MemberLog, effects},
    placement,
    report::{Damage, DamageKind},
    rows::{Pool, Proof, Rev, Row},
    sources::{self, Source},
    workspace::Workspace,
};

pub(crate) struct Evidence<'a> {
    pub(crate) workspace: &'a Workspace<'a>,
    pub(crate) sources: Vec<Source>,
    pub(crate) pool: Pool,
    pub(crate) files: Files,
    /// Newest first.
    pub(crate) trees: Vec<Tree>,
    /// The best copy of every row, in order.
    pub(crate) rows: Vec<Row>,
    pub(crate) log: Log,
    pub(crate) anchors: Anchors,
    pub(crate) damage: Vec<Damage>,
    /// Open intervals whose rows have been compacted. Both ends ascend.
    emptied: Vec<(Rev, Rev)>,
}

impl<'a> Evidence<'a> {
    pub(crate) fn gather(
        paths: &[PathBuf],
        workspace: &'a Workspace<'a>,
    ) -> Result<Self, RescueError> {
        let disk = &*workspace.disk;
        let sources = paths.iter().map(|path| sources::locate(disk, path));
        let sources = sources.collect::<Result<Vec<_>, _>>()?;
        let mut it = Self {
            workspace,
            sources: Vec::new(),
            pool: Pool::new(disk.open(&workspace.scratch.join("rows"), Open::Create)?),
            files: Files::new(),
            trees: Vec::new(),
            rows: Vec::new(),
            log: Log::default(),
            anchors: Anchors::default(),
            damage: Vec::new(),
            emptied: Vec::new(),
        };
        let mut logs = Vec::new();
        for source in &sources {
            let read = |dir: &PathBuf| it.log.read_member(dir, &it.pool, workspace, &mut it.damage);
            let log = source.wal.as_ref().map(read).transpose()?;
            for (position, path) in source.databases.iter().enumerate() {
                let known = it.trees.len();
                it.add_database(path, log.as_ref())?;
                if let (0, Some(log), Some(tree)) = (position, &log, it.trees.get(known)) {
                    it.damage.extend(mismatch(path, tree, log));
                }
            }
            for path in &source.leftovers {
                it.add_leftover(path, log.as_ref())?;
            }
            logs.extend(log);
        }
        if sources.iter().any(|it| it.databases.is_empty()) {
            // The member had a `--wal-dir`, which is among the sources.
            it.damage.retain(|it| it.kind != DamageKind::LogMissing);
        }
        require_one_cluster(&logs)?;
        it.sources = sources;
        it.log.merge(logs)?;
        it.merge_rows()?;
        placement::place_trees(&mut it.trees, &it.files, &it.log, &it.anchors, &mut it.damage);
        Ok(it)
    }

    /// An unfinished copy is no damage. It has no tree, but its rows count.
    fn add_leftover(&mut self, path: &Path, log: Option<&MemberLog>) -> Result<(), RescueError> {
        let (number, known) = (self.pool.files.len(), self.damage.len());
        self.add_database(path, log)?;
        if self.trees.iter().all(|it| it.file != number) {
            self.damage.truncate(known);
            self.files.get(&number).into_iter().for_each(|it| it.condition.set(Condition::Holed));
        }
        Ok(())
    }

    fn add_database(&mut self, path: &Path, log: Option<&MemberLog>) -> Result<(), RescueError> {
        let (workspace, number) = (self.workspace, self.pool.files.len());
        let copy = workspace.scratch.join(format!("source-{number}.db"));
        let Some(opened) = sources::open(path, &copy, workspace, &mut self.damage)? else {
            return Ok(());
        };
        let total = opened.file.len()?;
        self.pool.files.push(opened.file);
        let progress = |done| (workspace.progress)("reading a database", done, total);
        let mut found = database::examine(&self.pool, number, opened.is_checksummed, &progress)?;
        // etcd creates a database in the place of a lost one, before it notices the loss.
        let is_replacement = log.is_some_and(|it| it.snapshot > 0)
            && found.rows.is_empty()
            && found.trees.first().is_some_and(Tree::is_new);
        if is_replacement || found.damage == [DamageKind::DatabaseUnused] {
            self.damage.push(DamageKind::DatabaseUnused.at(path));
            return Ok(());
        }
        if self.damage.contains(&DamageKind::Checksum.at(path)) {
            // Something has changed, and it can be any byte.
            found.condition = found.condition.max(Condition::Holed);
            found.rows.iter_mut().for_each(|it| it.proof = it.proof.min(Proof::Spanning));
        }
        let tables = found.trees.first().map(|it| &it.buckets.tables);
        let version = tables.and_then(|it| major_minor(it[Bucket::Meta].get(STORAGE_VERSION)?));
        if let Some(version) = version.filter(|it| *it > NEWEST_KNOWN) {
            return Err(RescueError::TooNew { path: path.to_owned(), version });
        }
        let revisions = found.rows.iter().map(|it| it.rev.main);
        let file = File {
            path: path.to_owned(),
            plain: opened.plain,
            identity: log.and_then(|it| it.identity),
            members: tables.iter().flat_map(|it| it[Bucket::Members].keys().cloned()).collect(),
            revision: revisions.chain(found.trees.iter().map(Tree::compacted)).max().unwrap_or(0),
            condition: Cell::new(found.condition),
        };
        self.files.insert(number, file);
        self.damage.extend(found.damage.iter().map(|it| it.at(path)));
        self.trees
            .extend(found.trees.into_iter().map(|it| Tree { matches_log: log.is_some(), ..it }));
        self.rows.append(&mut found.rows);
        self.emptied.append(&mut found.neighbours);
        Ok(())
    }

    fn merge_rows(&mut self) -> Result<(), RescueError> {
        // Entries that a later leader replaced can survive in a log that lost its end.
        for tree in self.trees.iter().filter(|it| it.matches_log) {
            let (term, commit) = (tree.buckets.tables.number(TERM), self.log.commit);
            if self.log.entries.last().is_some_and(|it| it.term < term) {
                self.log.entries.retain(|it| it.index <= commit);
            }
        }
        self.rows.sort_unstable_by_key(|it| (it.rev, it.file, it.offset));
        history::require_one(&self.rows, &self.files)?;
        let puts = Puts::of(&self.log);
        history::require_link(&self.rows, &self.files, &self.trees, &self.log, &puts)?;
        let copies = self.rows.chunk_by(|a, b| a.rev == b.rev);
        self.rows = copies.map(|it| history::best(it, &self.files, &puts)).collect();
        self.anchors = Anchors::find(&self.rows, &puts);
        placement::drop_repetitions(&mut self.anchors, &self.trees, &self.files, &self.log);
        for row in &mut self.rows {
            let Row { file, is_reachable, .. } = *row;
            if !self.anchors.confirm(row, &puts, &self.log, &self.pool)? && is_reachable {
                self.files[&file].expose();
            }
        }
        self.emptied.sort_unstable();
        self.emptied.dedup_by(|next, kept| next.1 <= kept.1);
        Ok(())
    }

    /// A tree without a file was not read, and so has no damage.
    pub(crate) fn condition(&self, tree: &Tree) -> Condition {
        if tree.is_abandoned {
            return Condition::Mixed;
        }
        self.files.get(&tree.file).map_or(Condition::Checksummed, |it| it.condition.get())
    }

    pub(crate) fn is_sound(&self, tree: &Tree) -> bool {
        self.condition(tree) <= Condition::Sound
    }

    /// Whether a later commit may have overwritten a tree's pages. A subtree that it wrote in the
    /// place of the root looks sound.
    pub(crate) fn may_have_reused(&self, tree: &Tree) -> bool {
        let is_outdated = |file: &File| !tree.is_latest || Some(file.revision) > tree.revision;
        match self.condition(tree) {
            Condition::Checksummed => false,
            Condition::Sound => self.files.get(&tree.file).is_some_and(is_outdated),
            Condition::Holed | Condition::Mixed => true,
        }
    }

    /// Whether the log has writes, and a file's tree has no known place among them.
    pub(crate) fn is_unlinked(&self, tree: &Tree) -> bool {
        !tree.matches_log && self.files.contains_key(&tree.file) && self.log.has_writes()
    }

    /// Whether an outdated page of a small bucket is unlikely, or would be noticed. In a damaged
    /// file, that takes a second source, or the log up to the tree's index.
    pub(crate) fn can_check(&self, tree: &Tree, bucket: Bucket) -> bool {
        let agrees = |it: &Tree| {
            it.file != tree.file
                && it.index >= tree.index
                && it.buckets.tables[bucket] == tree.buckets.tables[bucket]
        };
        let logged = self.log.between(0, tree.index).len();
        self.is_sound(tree)
            || self.trees.iter().any(agrees)
            || self.log.run_until(tree.index).len() == logged.max(1)
    }

    /// Whether the log has every entry between a tree and `index`.
    pub(crate) fn leads(&self, tree: &Tree, index: u64) -> bool {
        (tree.matches_log || index <= tree.index) && self.log.is_whole(tree.index, index)
    }

    pub(crate) fn expose(&self, file: usize) {
        self.files.get(&file).into_iter().for_each(File::expose);
    }

    pub(crate) fn suspects(&self) -> usize {
        self.files.values().filter(|it| !it.is_sound()).count()
    }

    /// Whether some page has no row at `rev`, but rows on both sides of it.
    pub(crate) fn was_removed(&self, rev: Rev) -> bool {
        let earlier = &self.emptied[..self.emptied.partition_point(|it| it.0 < rev)];
        earlier.last().is_some_and(|it| rev < it.1)
    }

    /// The latest compaction that the log shows before the last surviving row.
    pub(crate) fn logged_compaction(&self) -> i64 {
        let last = self.anchors.0.last().map_or(0, |it| it.index);
        let revisions = effects(self.log.between(0, last)).map(|(entry, effect)| match effect {
            Effect::Compact(it) if *it <= self.anchors.bounds(entry.index).1 => *it,
            _ => 0,
        });
        revisions.max().unwrap_or(0).max(0)
    }
}

fn mismatch(database: &Path, tree: &Tree, log: &MemberLog) -> Option<Damage> {
    let (index, end) = (tree.index, log.end().1);
    if index < log.snapshot {
        return Some(DamageKind::DatabaseOld { index, expected: log.snapshot }.at(database));
    }
    (end > 0 && end < index)
        .then(|| DamageKind::LogShort { index: end, expected: index }.at(&log.dir))
}

fn require_one_cluster(logs: &[MemberLog]) -> Result<(), RescueError> {
    let mut known = logs.iter().filter_map(|it| Some((it.identity?.cluster_id, it.dir.clone())));
    let Some((id, one)) = known.next() else { return Ok(()) };
    known.find(|it| it.0 != id).map_or(Ok(()), |(other_id, other)| {
        let why = format!("their cluster IDs are {id:x} and {other_id:x}");
        Err(RescueError::Unrelated { one, other, why })
    })
}
