//! Reads the earlier keys of a prefix restore from a snapshot file, from the backups, or from the cluster's own history.

use std::{io, path::Path};

use backup::{KeyQuery, Scratch};
use disk::Open;

use super::{
    Target, live,
    report::{Origin, SourceKind},
    selection::KeySelection,
};
use crate::{
    catalog::{
        discover::{self, ClusterBackups},
        key_text::escape,
        latest, loss,
        net_change::PairStream,
        read_keys::{self, ExactState},
        restore_point::missing_key,
    },
    environment::Environment,
    outcome::{Failure, USAGE},
    restore::RestoreRequest,
    scratch,
    session::Session,
};

/// A state whose keys are all on this machine's disk.
pub(super) struct EarlierState {
    pub(super) keys: Box<PairStream<'static>>,
    pub(super) scratch: Scratch,
    pub(super) origin: Origin,
}

pub(super) struct StateReader<'a> {
    pub(super) target: &'a mut Target,
    pub(super) selection: &'a KeySelection,
    pub(super) arguments: &'a RestoreRequest,
    pub(super) environment: &'a Environment,
}

impl StateReader<'_> {
    /// The cluster's history is the source if only a revision is given, and no backup supplies it.
    pub(super) async fn read(&mut self, session: &mut Session) -> Result<EarlierState, Failure> {
        let RestoreRequest { from_snapshot, selector, source, .. } = self.arguments;
        if let Some(path) = from_snapshot {
            return self.read_file(path, session);
        }
        let live = selector.revision.filter(|_| source.from.is_none());
        if let Some(revision) = live.filter(|_| self.target.managed.is_none()) {
            return Box::pin(self.read_live(revision, session)).await;
        }
        // The history must not hide that a key or credentials on the command line are wrong.
        let has_key = source.key_file.is_some();
        let listing = Box::pin(discover::list_cluster_backups(source, session));
        let (failure, is_final) = match listing.await {
            Ok(backups) => match self.read_backup(&backups, session) {
                Ok(state) => return Ok(state),
                Err(failure) => (failure, has_key && live.is_some_and(|it| may_have(&backups, it))),
            },
            Err(failure) => (failure, has_key || source.credentials_file.is_some()),
        };
        match live.filter(|_| !is_final) {
            Some(revision) => Box::pin(self.fall_back(revision, failure, session)).await,
            None => Err(failure),
        }
    }

    /// Reads from the cluster, and reports why the backups failed if it is meant to have any.
    async fn fall_back(
        &mut self,
        revision: i64,
        of_backups: Failure,
        session: &mut Session,
    ) -> Result<EarlierState, Failure> {
        let mut result = self.read_live(revision, session).await;
        if self.spec().is_some_and(|it| it.backup.is_some()) {
            let cause = format!("The backups cannot supply this revision: {}", of_backups.text);
            match &mut result {
                Ok(state) => state.origin.notes.push(cause),
                Err(failure) => {
                    failure.text = format!("{}\n{cause}", failure.text);
                    if failure.code == USAGE {
                        failure.code = of_backups.code;
                    }
                }
            }
        }
        result
    }

    async fn read_live(
        &mut self,
        revision: i64,
        session: &mut Session,
    ) -> Result<EarlierState, Failure> {
        let scratch = scratch::choose(self.spec(), 0, self.environment)?;
        session.start_progress(self.arguments.output);
        let cluster = &mut self.target.connection;
        let mut keys = live::spool(cluster, self.selection, revision, &scratch, session).await?;
        let origin = self.origin(SourceKind::Cluster, revision);
        Ok(EarlierState { keys: Box::new(move || keys.next_pair()), scratch, origin })
    }

    fn read_backup(
        &self,
        backups: &ClusterBackups,
        session: &mut Session,
    ) -> Result<EarlierState, Failure> {
        let now = self.environment.clock.wall();
        let mut state = read_keys::locate(backups, &self.arguments.selector, now)?;
        latest::refuse_loss(backups, &self.arguments.selector, state.route.manifest.id)?;
        let scratch = scratch::choose(self.spec(), state.bytes, self.environment)?;
        session.start_progress(self.arguments.output);
        let mut keys = state.read(self.selection.common_prefix(), &scratch, session)?;
        for warning in loss::warnings(&backups.catalog, state.route.manifest.id) {
            session.aside(&format!("warning: {warning}"));
        }
        let origin = Origin {
            epoch: Some(state.epoch),
            at_ms: state.at_ms,
            backup: Some(state.route.manifest.id),
            verified: state.route.is_verified,
            notes: notes(&state, self.target),
            ..self.origin(SourceKind::Backup, state.revision)
        };
        Ok(EarlierState { keys: Box::new(move || keys.next_pair()), scratch, origin })
    }

    fn read_file(&self, path: &Path, session: &mut Session) -> Result<EarlierState, Failure> {
        let (disk, name) = (&*self.environment.disk, path.display());
        if path.is_dir() {
            let text = format!(
                "--prefix needs a snapshot file, but {name} is a directory. Make one with `etcd-node image --data-dir DIR --out FILE`"
            );
            return Err(Failure::new(USAGE, text));
        }
        let invalid =
            |error: io::Error| Failure::new(USAGE, format!("cannot read {name}: {error}"));
        let bytes = disk.open(path, Open::Read).and_then(|it| it.len()).map_err(invalid)?;
        let scratch = scratch::choose(self.spec(), bytes, self.environment)?;
        session.start_progress(self.arguments.output);
        session.step(format!("Reading {name}"));
        let (facts, file) =
            read_keys::open_snapshot(disk, path, &scratch, |_| self.arguments.skip_hash_check)
                .map_err(invalid)?;
        let prefix = self.selection.common_prefix();
        let query = KeyQuery { revision: facts.revision, prefix, scratch: &scratch };
        let mut progress = |records| session.update(&|| format!("{records} records"));
        let mut keys =
            backup::snapshot_keys(file, path, query, &mut progress).map_err(|error| {
                Failure::failed(format!("cannot read {name}: {}", base::ErrorChain(&error)))
            })?;
        let note = "Check that the file is of this cluster: a snapshot has no cluster ID.";
        let origin = Origin {
            notes: vec![note.to_owned()],
            ..self.origin(SourceKind::Snapshot, facts.revision)
        };
        Ok(EarlierState { keys: Box::new(move || keys.next_pair()), scratch, origin })
    }

    fn spec(&self) -> Option<&spec::ClusterSpec> {
        self.target.managed.as_ref().map(|it| &it.spec)
    }

    fn origin(&self, source: SourceKind, revision: i64) -> Origin {
        Origin {
            cluster: self.target.name.clone(),
            prefix: escape(self.selection.common_prefix()),
            prefixes: self.selection.prefixes.iter().map(|it| escape(&it.0)).collect(),
            namespace: self.selection.namespace.clone(),
            source,
            epoch: None,
            revision,
            at_ms: None,
            backup: None,
            verified: false,
            notes: Vec::new(),
        }
    }
}

/// Whether the backups lead to `revision`, or might with another key.
fn may_have(backups: &ClusterBackups, revision: i64) -> bool {
    let catalog = &backups.catalog;
    let route = catalog.epoch_of(revision).and_then(|epoch| catalog.route_to(epoch, revision));
    route.is_some() || missing_key(catalog).is_some()
}

fn notes(state: &ExactState<'_>, target: &Target) -> Vec<String> {
    let manifest = state.route.manifest;
    let mut notes: Vec<String> = state.note.iter().cloned().collect();
    let lineage = target.managed.as_ref().map(|it| &it.lineage);
    if let Some(source) = &manifest.unmanaged {
        if source.id != target.connection.members.cluster {
            notes.push(format!("The backup belongs to another cluster (ID {}).", source.id));
        }
    } else if lineage.is_none() {
        notes.push(format!("The backup belongs to the managed cluster {}.", manifest.cluster));
    } else if lineage.is_some_and(|it| manifest.uuid != it.uuid.to_string()) {
        notes.push(format!(
            "The backup belongs to another cluster ({}, UUID {}).",
            manifest.cluster, manifest.uuid
        ));
    } else if lineage.is_some_and(|it| state.epoch < it.epoch.get()) {
        notes.push(format!(
            "This state is from epoch {}. The cluster has been recovered or restored since.",
            state.epoch
        ));
    }
    notes
}
