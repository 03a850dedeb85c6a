//! The steps of a restore from a migration's copy.

use std::io;

use disk::DiskLock;
use tonic::transport::Channel;
use wire::agentpb::agent_client::AgentClient;

use super::{
    MigrateRequest, Record,
    activity::Activity,
    copier::{Copier, Round},
    cutover::{self, Attempt},
    error::MigrateError,
    source::SourceCluster,
    survey::Survey,
    target::{self, Target},
    workspace::{Opening, Workspace},
};
use crate::{
    audit::Audited,
    connect,
    outcome::{FAILED, Failure, HELD, REFUSED},
    provision::pending_rebuild,
    restore::{
        destination::Destination,
        driver::{Review, Source},
        staging::{Staged, Staging},
        upload::Link,
        v2_keys::check_version,
    },
    session::Session,
};

const NOT_ENROLLED: &str = "dry run: the source can be read. The new cluster is checked once its hosts are enrolled, before you are asked to stop writers";
const FORMABLE: &str = "dry run: the source can be read, and the new cluster can be formed. Its disk space and versions are checked once it is formed, before you are asked to stop writers";
const POSSIBLE: &str =
    "dry run: the migration is possible. Run the command without --dry-run to start copying";
const UNCONFIRMED: &str = "the copy is verified, and the cut-over has not started. Stop all writers of the source, then run the same command with --writers-stopped";
const LACKS_CHANGES: &str = "The new cluster LACKS these changes. Stop the client that made them, and repeat them in the new cluster. If no client has written to the new cluster, you can instead run `etcd-manager destroy` on it and migrate again";
const STILL_WRITABLE: &str = "warning: the source still accepts writes, and they no longer reach the new cluster. Stop the source or block its client port before you start the clients again";

pub(super) struct Migration<'a> {
    pub(super) arguments: &'a MigrateRequest,
    pub(super) destination: Destination<'a>,
    pub(super) workspace: Workspace,
    pub(super) record: &'a mut Record,
    pub(super) lock: Option<Box<dyn DiskLock>>,
    /// Set once the copy has been sent.
    pub(super) source: Option<SourceCluster>,
    pub(super) opening: Option<Opening>,
}

pub(super) struct Surveyed {
    source: SourceCluster,
    survey: Survey,
    agent: Option<AgentClient<Channel>>,
}

impl Source for Migration<'_> {
    type Reviewed = Surveyed;

    async fn review(&mut self, session: &mut Session) -> Result<Review<Surveyed>, Failure> {
        let Self { arguments, destination, .. } = *self;
        let opening = self.workspace.state().map_err(MigrateError::from)?.and_then(|it| it.opening);
        // After a rehearsal, the hosts may have been reinstalled.
        if let Some(opening) = opening.filter(|_| !arguments.dry_run)
            && Box::pin(destination.enrol(session)).await?
            && let Some(agent) = destination.agent(session).await?
            && let Some(earlier) = target::earlier_restore(agent, &opening.path).await?
        {
            self.opening = Some(opening);
            return Ok(Review::Earlier(Box::new(earlier)));
        }

        let (source, survey) = Box::pin(self.survey(session)).await?;
        pending_rebuild::check_none(&destination.loaded.spec, &*session.environment.disk)?;
        let is_enrolled = Box::pin(destination.enrol(session)).await?;
        let is_new = !is_enrolled || destination.is_new_and_formable().await?;
        if is_enrolled && is_new && survey.v2_content.is_some() {
            destination.check_v2_keys().await?;
        }
        let agent = if is_enrolled { destination.agent(session).await? } else { None };
        if !arguments.dry_run {
            let details = format!("from cluster {}", source.cluster());
            let audited = Audited::start(agent.clone(), "migrate", details, session);
            self.record.audited = Some(audited.await);
        }
        let mut verdict = if is_enrolled { FORMABLE } else { NOT_ENROLLED };
        // An earlier run may have formed the cluster, or failed to.
        if let Some(mut agent) = agent.clone()
            && (!is_new || arguments.dry_run && connect::lineage(&mut agent).await?.is_some())
        {
            let mut target = Target::new(destination, agent, source.cluster());
            if arguments.dry_run {
                Box::pin(target.review(&survey, session)).await?;
            } else {
                target.check_empty().await?;
            }
            verdict = POSSIBLE;
        }
        let reviewed = Surveyed { source, survey, agent };
        Ok(Review::Passed { reviewed, is_new, verdict })
    }

    async fn begin(
        &mut self,
        surveyed: &mut Surveyed,
        _session: &mut Session,
    ) -> Result<Link, Failure> {
        self.lock = Some(self.workspace.lock()?);
        let Destination { loaded, agent_options, .. } = self.destination;
        let agent = match surveyed.agent.take() {
            Some(agent) => agent,
            None => Box::pin(connect::require_agent(&loaded.spec, agent_options)).await?,
        };
        // Even on this machine, the agent may be unable to read the operator's files.
        Link::new(agent, |_| true).await
    }

    async fn stage(
        &mut self,
        Surveyed { source, survey, .. }: Surveyed,
        staging: &mut Staging,
        session: &mut Session,
    ) -> Result<Staged, Failure> {
        let mut target =
            Target::new(self.destination, staging.link.agent.clone(), source.cluster());
        Box::pin(target.review(&survey, session)).await?;
        target.check_upload(survey.data_bytes).await?;
        let mut copier = Copier::open(
            source,
            self.workspace.clone(),
            self.destination.environment.clock.clone(),
        )?;
        let mut staged =
            Box::pin(self.transfer(&mut copier, &mut target, &survey, staging, session)).await?;
        staged.request.applies_users = survey.weakening(&self.destination.loaded.spec).is_some();
        self.source = Some(copier.source);
        Ok(staged)
    }

    async fn finish(
        &mut self,
        _agent: &mut AgentClient<Channel>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let Some(opening) = self.opening.take() else { return Ok(()) };
        if self.lock.is_none() {
            self.lock = Some(self.workspace.lock()?);
        }
        let source = match self.source.take() {
            Some(source) => Ok(source),
            None => self.connect(session).await,
        };
        self.record.report.text = Box::pin(self.conclude(source, &opening, session)).await?;
        Ok(())
    }
}

impl Migration<'_> {
    /// Refuses another cluster than the one that an earlier run has copied.
    async fn connect(&self, session: &mut Session) -> Result<SourceCluster, MigrateError> {
        let expected = self.workspace.state()?.map(|state| state.source);
        SourceCluster::connect(self.arguments.source.endpoints()?, expected, session).await
    }

    /// Checks that the source can be read, and that its data suits the spec and the work directory.
    async fn survey(&self, session: &mut Session) -> Result<(SourceCluster, Survey), MigrateError> {
        let spec = &self.destination.loaded.spec;
        target::refuse_shared_urls(spec, &self.arguments.source.endpoints()?.urls())?;
        let mut source = self.connect(session).await?;
        let survey =
            Box::pin(Survey::of(&mut source, &self.arguments.v2, self.destination.environment))
                .await?;
        survey.report(spec, session);
        survey.check(spec)?;
        check_version(survey.v2_content, spec)?;
        Box::pin(survey.check_user(spec, &mut source, session)).await?;
        self.workspace.check(survey.db_bytes)?;
        session.clear();
        survey.confirm(spec, self.arguments, session)?;
        Ok((source, survey))
    }

    /// Copies and follows the source, and sends the copy after the confirmation.
    async fn transfer(
        &mut self,
        copier: &mut Copier,
        target: &mut Target<'_>,
        survey: &Survey,
        staging: &mut Staging,
        session: &mut Session,
    ) -> Result<Staged, MigrateError> {
        let writers_stopped = self.arguments.writers_stopped;
        loop {
            if !writers_stopped {
                let copy = Box::pin(copier.synchronize(Round::Early, session)).await?;
                (self.record.report.revision, self.record.report.keys) =
                    (Some(copy.revision), Some(copy.keys));
                self.record.report.leases = Some(copy.leases.len());
                Box::pin(target.check(copy.bytes, survey)).await?;
                Box::pin(self.await_confirmation(copier, session)).await?;
            }
            let attempt =
                cutover::prepare(copier, target, staging, self.arguments, survey, session);
            let change = match Box::pin(attempt).await? {
                Attempt::Ready(opening, staged) => {
                    copier.record_opening(opening.clone())?;
                    self.opening = Some(opening);
                    return Ok(*staged);
                }
                Attempt::Changed(change) => change,
            };
            staging.discard().await;
            let text = format!("the new cluster was not opened: {change}");
            if writers_stopped {
                let text = format!("{text}, then run the same command again");
                return Err(Failure::new(REFUSED, text).into());
            }
            session.aside(&text);
        }
    }

    /// Follows the source until the operator confirms that its writers are stopped.
    async fn await_confirmation(
        &self,
        copier: &mut Copier,
        session: &mut Session,
    ) -> Result<(), MigrateError> {
        if !session.can_ask() || session.assumes_yes() {
            if self.arguments.follow {
                Box::pin(copier.keep_up(&|| false, session)).await?;
            }
            return Err(Failure::new(HELD, UNCONFIRMED).into());
        }
        loop {
            session.clear();
            session.error("The copy is verified and the new cluster is ready. Stop all clients that write to the source, then press Enter.");
            let enter = session.read_line();
            Box::pin(copier.keep_up(&|| enter.is_finished(), session)).await?;
            session.clear();
            session.error("Later writes to the source will not reach the new cluster. Are all writers stopped? Type yes:");
            match session.read_line().await.map_err(io::Error::other)?? {
                Some(answer) if answer == "yes" => return Ok(()),
                Some(_) => {}
                None => return Err(Failure::new(HELD, UNCONFIRMED).into()),
            }
        }
    }

    /// Removes the copy, and checks whether the source changed while the new cluster opened.
    async fn conclude(
        &mut self,
        source: Result<SourceCluster, MigrateError>,
        opening: &Opening,
        session: &mut Session,
    ) -> Result<String, MigrateError> {
        let (revision, keys) = (opening.source.revision, opening.keys);
        let leases = opening.source.leases.len();
        (self.record.report.opened, self.record.report.revision) = (true, Some(revision));
        (self.record.report.keys, self.record.report.leases) = (Some(keys), Some(leases));
        if let Err(error) = self.workspace.remove_copy() {
            let directory = self.workspace.directory().display();
            session.aside(&format!("warning: cannot remove the copy in {directory}: {error}"));
        }
        session.aside(STILL_WRITABLE);
        let opened = format!(
            "the new cluster is open with the source's data at revision {revision}: {keys} keys and {leases} leases"
        );
        let changes = match source {
            Ok(mut source) => Box::pin(self.late_changes(&mut source, opening, session)).await,
            Err(error) => {
                session.aside(&unchecked(revision, &error));
                Vec::new()
            }
        };
        if !changes.is_empty() {
            let changes = changes.join("; ");
            let text =
                format!("{opened}, but the source has changed since: {changes}. {LACKS_CHANGES}");
            return Err(Failure::new(FAILED, text).into());
        }
        Ok(format!("{opened}. Run `etcd-manager endpoints` for the clients' new settings"))
    }

    /// Describes the clients' changes to the source since the cut-over, through either API.
    async fn late_changes(
        &self,
        source: &mut SourceCluster,
        opening: &Opening,
        session: &mut Session,
    ) -> Vec<String> {
        let (revision, mut changes) = (opening.source.revision, Vec::new());
        match Box::pin(source.since(&opening.source)).await {
            Ok((_, Activity::None)) => {}
            Ok((_, Activity::Expiry)) => session.aside(
                "note: leases have ended in the source since the cut-over. In the new cluster they expire after their full TTL",
            ),
            Ok((_, Activity::Clients(change))) => changes.push(format!(
                "{change} (`etcdctl watch --prefix '' --rev {}` lists its changed v3 keys)",
                revision + 1
            )),
            Err(error) => {
                session.aside(&unchecked(revision, &error));
                return changes;
            }
        }
        let v2 = self.arguments.v2.change_since(
            opening.v2.as_ref(),
            source,
            self.destination.environment,
        );
        match Box::pin(v2).await {
            Ok(change) => changes.extend(change),
            Err(error) => session.aside(&format!(
                "warning: cannot check whether the source's API v2 keys changed after the cut-over: {error}"
            )),
        }
        changes
    }
}

fn unchecked(revision: i64, error: &MigrateError) -> String {
    format!("warning: cannot check whether the source changed after revision {revision}: {error}")
}
