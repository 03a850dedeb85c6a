//! The steps of a restore from a backup, a snapshot file or a data directory.

use std::cell::OnceCell;

use control::recovery::{Phase, Recovery};
use tonic::transport::Channel;
use wire::agentpb::{RecoverRequest, agent_client::AgentClient};

use super::{
    Job, RestoreRequest,
    admission::{Earlier, last_recovery, may_begin, running_restore},
    destination::Destination,
    driver::{Review, Source},
    snapshot::{Owner, Snapshot},
    source::RestoreSource,
    staging::{Staged, Staging},
    target::Target,
    upload::Link,
};
use crate::{
    audit::Audited,
    catalog::discover::ClusterBackups,
    connect,
    outcome::{Failure, REFUSED},
    reporter::Output,
    session::Session,
};

pub(super) struct Stored<'a> {
    pub(super) arguments: &'a RestoreRequest,
    pub(super) destination: Destination<'a>,
    pub(super) target: Target<'a>,
    /// Holds the listing that the selected source borrows from.
    pub(super) backups: &'a OnceCell<ClusterBackups>,
    /// Whether an earlier restore of this revision is what the operator has asked for.
    pub(super) is_desired: Box<dyn Fn(i64) -> bool>,
    pub(super) audited: Option<Audited>,
}

pub(super) struct Selected<'a> {
    job: Job<'a>,
    source: RestoreSource<'a>,
    snapshot: Snapshot,
    weakens_access: bool,
    /// `None` until the hosts have been set up.
    link: Option<Link>,
}

impl<'a> Source for Stored<'a> {
    type Reviewed = Selected<'a>;

    async fn review(&mut self, session: &mut Session) -> Result<Review<Selected<'a>>, Failure> {
        let Self { arguments, destination, backups, .. } = *self;
        let (target, is_dry_run) = (&mut self.target, arguments.dry_run);
        // This comes before the selection, because a rebuilt cluster's backups hide those of the lost one.
        if let Some(earlier) = Box::pin(target.earlier_rebuild()).await? {
            let desired = arguments.selector.revision;
            self.is_desired = Box::new(move |revision| desired.is_none_or(|it| it == revision));
            return Ok(announce(earlier, session));
        }

        let listed = Box::pin(target.list_backups(session)).await?;
        let (backups, is_new) = (backups.get_or_init(|| listed), target.is_new());
        let (spec, environment) = (&destination.loaded.spec, destination.environment);
        let job = Job { arguments, spec, backups, is_new, environment };
        let mut source = job.select()?;
        let mut link = Box::pin(target.connect(job, &source, session)).await?;
        if let Some(earlier) = running_restore(link.as_mut().filter(|_| !is_dry_run)).await? {
            let desired = source.revision();
            self.is_desired = Box::new(move |revision| desired == Some(revision));
            return Ok(announce(earlier, session));
        }

        let (snapshot, weakens_access) =
            Box::pin(job.review(&mut source, link.as_mut(), session)).await?;
        Box::pin(target.check(job, session)).await?;
        if let Some(link) = &mut link {
            link.check_upload(&snapshot, is_dry_run).await?;
            job.refuse_repetition(&mut link.agent, &source, &snapshot).await?;
        }
        let verdict = target.verdict(link.is_some());
        let reviewed = Selected { job, source, snapshot, weakens_access, link };
        Ok(Review::Passed { reviewed, is_new, verdict })
    }

    async fn begin(
        &mut self,
        Selected { job, source, link, .. }: &mut Selected<'a>,
        session: &mut Session,
    ) -> Result<Link, Failure> {
        self.target.confirm(job.backups, session)?;
        match link.take() {
            Some(link) => Ok(link),
            None => Box::pin(self.target.provision(*job, source, session)).await,
        }
    }

    async fn stage(
        &mut self,
        Selected { job, source, mut snapshot, weakens_access, .. }: Selected<'a>,
        staging: &mut Staging,
        session: &mut Session,
    ) -> Result<Staged, Failure> {
        let Job { arguments, environment, .. } = job;
        let Link { agent, remote_host } = &mut staging.link;
        Box::pin(self.target.while_closed(agent.clone())).await?;
        job.refuse_repetition(agent, &source, &snapshot).await?;
        if job.is_new
            && remote_host.is_some()
            && let Some(there) =
                Box::pin(job.read_again_on_host(&source, &snapshot, agent, session)).await?
        {
            snapshot = there;
        }
        let is_here = !matches!(snapshot.owner, Owner::Agent { .. });
        let has_v2_keys = if is_here {
            backup::read_v2_keys(&*environment.disk, &snapshot.path)?.is_some()
        } else {
            job.v2(&source).is_some()
        };
        // The operator may have taken long to confirm.
        let found = may_begin(agent, source.bytes(), has_v2_keys, Some(arguments)).await?;
        if let Some(host) = remote_host.as_ref().filter(|_| is_here) {
            // Like the announcement, this goes to standard error even with `--output json`.
            session.start_progress(Output::Text);
            session.step(format!("sending the snapshot to {host}"));
        }
        let request = RecoverRequest {
            snapshot_host: found.host,
            snapshot_bytes: snapshot.bytes,
            snapshot_recipe: job.recipe(&source),
            no_backup: arguments.no_backup,
            applies_users: weakens_access,
            trust_records: arguments.trust_records,
            skip_space_check: arguments.skip_space_check,
            ..RecoverRequest::default()
        };
        let (file, agent) = ((&*snapshot.path, snapshot.owner), Some(agent.clone()));
        let staged = staging.send(file, request, environment, |it| session.update(it)).await?;
        session.clear();
        self.audited = Some(Audited::start(agent, "restore", source.name(), session).await);
        Ok(staged)
    }

    async fn finish(
        &mut self,
        agent: &mut AgentClient<Channel>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if let Some(audited) = &mut self.audited {
            audited.continue_with(agent.clone());
        }
        self.target.finish(agent, session).await
    }
}

fn announce<T>(earlier: Earlier, session: &mut Session) -> Review<T> {
    let id = earlier.restore.id;
    session.error(&format!(
        "an earlier command has started restore {id}, so no other state is restored"
    ));
    Review::Earlier(Box::new(earlier))
}

impl Stored<'_> {
    /// Fails if the restore that this command has concluded is of another revision.
    pub(super) async fn refuse_other_state(&self, earlier: &mut Earlier) -> Result<(), Failure> {
        let id = earlier.restore.id;
        let restored = last_recovery(&mut earlier.agent).await?;
        let image =
            restored.filter(|it| it.id == id && it.phase.has_opened()).and_then(|it| it.image);
        let Some(other) = image.filter(|it| !(self.is_desired)(it.revision)) else { return Ok(()) };
        let is_first = self.arguments.confirm_lost || self.arguments.ssh.ssh.is_some();
        let text = format!(
            "this command restored nothing: restore {id} is of revision {}. If you need another state, run the command again{}",
            other.revision,
            if is_first {
                " with --from, and without --ssh and --confirm-old-hosts-gone"
            } else {
                ""
            }
        );
        Err(Failure::new(REFUSED, text))
    }
}

impl Job<'_> {
    /// Refuses to restore the same state twice. The agents finish a restore whose command was
    /// interrupted, so rerunning that command would discard later writes.
    async fn refuse_repetition(
        self,
        agent: &mut AgentClient<Channel>,
        source: &RestoreSource<'_>,
        snapshot: &Snapshot,
    ) -> Result<(), Failure> {
        if self.arguments.again {
            return Ok(());
        }
        let current_epoch = connect::lineage(agent).await?.map(|lineage| lineage.epoch);
        let last = last_recovery(agent).await?.filter(|last| {
            last.request.restores()
                && last.phase != Phase::Failed
                && Some(last.attempt.epoch) == current_epoch
        });
        let Some(Recovery { id, image: Some(image), .. }) = last else { return Ok(()) };
        // The backup that a restore takes first can give the same revision another checksum.
        let is_by_revision = matches!(source, RestoreSource::Backup(_))
            && self.arguments.selector.id.is_none()
            && source.original(self.spec).is_none();
        let is_same = match &snapshot.owner {
            _ if source.revision().is_some_and(|it| it != image.revision) => false,
            _ if is_by_revision => true,
            Owner::Agent { sha256, .. } => *sha256 == image.sha256,
            _ => {
                backup::read_snapshot(&*self.environment.disk, &snapshot.path)?.1.sha256
                    == image.sha256
            }
        };
        if !is_same {
            return Ok(());
        }
        let text = format!(
            "nothing was changed: this state has already been restored (see `etcd-manager report {id}`). Pass `--again` to restore it again and discard all later writes"
        );
        Err(Failure::new(REFUSED, text))
    }
}
