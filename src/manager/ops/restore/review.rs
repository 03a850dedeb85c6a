//! Selects and reads the state to restore, asks the agents about it, and shows what will happen.

use backup::V2Facts;
use wire::agentpb::EvidenceResponse;

use super::{
    Job, access,
    admission::{last_recovery, may_begin, may_form, shorter_archive},
    epoch::{check_epoch, check_time},
    snapshot::Snapshot,
    source::RestoreSource,
    upload::Link,
    v2_keys,
};
use crate::{
    catalog::{
        damage::report_damage,
        latest,
        restore_point::{PointRequest, TimeRule, choose},
    },
    connect,
    outcome::{Failure, USAGE},
    session::Session,
};

const HAS_LATEST: &str = "nothing was changed: the cluster is running and already has the latest state of its v3 keys. Select an earlier one with --at, --revision or --id. To get v2 keys back, name a backup with --id";
const BACKUP_NOT_CHECKED: &str = "note: a dry run does not test the backup that is taken first. If that backup fails, the restore does not start, unless you pass --no-backup";

impl<'a> Job<'a> {
    pub(super) fn request(self) -> PointRequest<'a> {
        let (selector, now) = (&self.arguments.selector, self.environment.clock.wall());
        let is_own = !self.is_new && self.arguments.source.from.is_none();
        let time = if is_own { TimeRule::LastOfAnyEpoch } else { TimeRule::LastKnown };
        PointRequest { selector, needs_verified: true, time, now }
    }

    /// Selects the state to restore, without reading any backup.
    pub(super) fn select(self) -> Result<RestoreSource<'a>, Failure> {
        let source = if let Some(path) = &self.arguments.from_snapshot {
            self.saved(path)?
        } else {
            let point = choose(self.backups, self.request())?;
            latest::refuse_loss(self.backups, &self.arguments.selector, point.manifest.id)?;
            RestoreSource::Backup(point)
        };
        v2_keys::check_v2_only(&source, self.arguments.v2_only)?;
        v2_keys::check_version(self.v2(&source), self.spec)?;
        Ok(source)
    }

    /// The content of API v2 that is to be restored.
    pub(super) fn v2(self, source: &RestoreSource<'_>) -> Option<V2Facts> {
        source.v2().filter(|_| !self.arguments.discard_v2_keys)
    }

    /// Builds the snapshot, also in a dry run. Damaged files may lead to another `source`. Also
    /// returns whether it may weaken access control.
    pub(super) async fn review(
        self,
        source: &mut RestoreSource<'a>,
        mut link: Option<&mut Link>,
        session: &mut Session,
    ) -> Result<(Snapshot, bool), Failure> {
        let Self { arguments, spec, backups, is_new, environment, .. } = self;
        // The size of a backed-up state is known only once it has been read.
        let bytes = if matches!(source, RestoreSource::Backup(_)) { 0 } else { source.bytes() };
        // A restore that is refused anyway is announced without reading its files.
        let admitted = match self.admit(link.as_deref_mut(), source, bytes).await {
            Ok(_) => {
                let read = self.read(source, link.as_deref_mut(), session).await;
                if let Some(link) = link.as_deref_mut().filter(|_| !is_new) {
                    report_damage(&backups.catalog, &mut link.agent, session).await;
                }
                let snapshot = read?;
                // The agents count three copies, and a dry run may have left no fourth on their disk.
                let is_elsewhere =
                    arguments.dry_run && snapshot.path.starts_with(std::env::temp_dir());
                let bytes = source.bytes() + if is_elsewhere { source.bytes() / 3 } else { 0 };
                self.admit(link.as_deref_mut(), source, bytes).await.map(|found| (found, snapshot))
            }
            Err(refusal) => Err(refusal),
        };
        let mut running = link.map(|it| &mut it.agent).filter(|_| !is_new);
        let mut lineage = None;
        if let Some(agent) = &mut running {
            lineage = connect::lineage(agent).await?;
            if let (RestoreSource::Backup(point), None, Some(lineage)) =
                (&*source, &arguments.source.from, &lineage)
                && let Some(text) =
                    check_epoch(point.manifest.id, lineage, arguments.selector.is_latest())?
            {
                let last =
                    last_recovery(agent).await?.filter(|it| it.attempt.epoch == lineage.epoch);
                check_time(point.state, arguments.selector.at, last.map(|it| it.started_ms))?;
                session.error(&text);
            }
        }
        let evidence = admitted.as_ref().ok().and_then(|it| Some(it.0.as_ref()?.json.as_str()));
        let v2 = v2_keys::announcement(source, arguments.discard_v2_keys);
        self.announcement(source, evidence).iter().chain(&v2).for_each(|it| session.error(it));
        if arguments.skip_hash_check && matches!(source, RestoreSource::File { .. }) {
            session.warning("--skip-hash-check: no checksum is verified, so damage inside the values would not be noticed");
        }
        if let Some(agent) = &mut running {
            shorter_archive(agent, source, &*environment.disk)
                .await?
                .inspect(|it| session.warning(it));
        }
        let (found, snapshot) = admitted?;
        if let RestoreSource::Backup(point) = &*source {
            latest::confirm(backups, &arguments.selector, point, arguments.dry_run, session)?;
        }
        let weakening = match running.zip(found) {
            Some((agent, found)) => {
                if arguments.dry_run && !arguments.no_backup && found.serves {
                    session.error(BACKUP_NOT_CHECKED);
                }
                Box::pin(self.confirm_v2_removal(source, agent, found.serves, session)).await?;
                access::of_existing_cluster(source, &found, lineage.as_ref(), &backups.catalog)?
            }
            None => access::of_new_cluster(source, spec, &backups.catalog),
        };
        weakening.map_or(Ok(()), |it| it.under(spec).confirm(arguments, session))?;
        Ok((snapshot, weakening.is_some()))
    }

    /// Asks the agents, if there are any. Returns their evidence about a cluster that exists.
    async fn admit(
        self,
        link: Option<&mut Link>,
        source: &RestoreSource<'_>,
        bytes: u64,
    ) -> Result<Option<EvidenceResponse>, Failure> {
        let (Some(Link { agent, .. }), arguments) = (link, self.arguments) else { return Ok(None) };
        if self.is_new {
            return may_form(agent).await.map(|()| None);
        }
        let found = may_begin(agent, bytes, self.v2(source).is_some(), Some(arguments)).await?;
        let is_latest = arguments.selector.is_latest() && arguments.source.from.is_none();
        if found.serves && is_latest && matches!(source, RestoreSource::Backup(_)) {
            return Err(Failure::new(USAGE, HAS_LATEST));
        }
        Ok(Some(found))
    }
}
