//! The steps of a restore that depend on the cluster that receives it.

use std::io::ErrorKind;

use tonic::transport::Channel;
use wire::agentpb::agent_client::AgentClient;

use super::{
    Job, RestoreRequest,
    admission::{Earlier, may_form},
    destination::Destination,
    rebuild::{Rebuild, Refusal},
    source::RestoreSource,
    upload::{self, Link},
};
use crate::{
    ca_archive,
    catalog::discover::{self, ClusterBackups, Listing},
    certificates::{self, Contact},
    connect,
    outcome::{Failure, REFUSED},
    provision::{
        enrol,
        pending_rebuild::PendingRebuild,
        ssh::{self, Prepared, Setup},
    },
    session::Session,
};

const EXISTS: &str = "nothing was restored: the cluster already exists, but its agents did not answer at first\nTo replace its data, run the command again without --ssh";

enum Kind<'a> {
    /// A cluster that has served clients.
    Running,
    /// Hosts that have agents, but no cluster. A dry run does not enrol those that wait.
    Joined {
        is_enrolled: bool,
    },
    /// Hosts that are set up over SSH, for a copy of another cluster. Unlike a rebuild, a copy takes
    /// nothing from the rebuild kit and revokes nothing.
    NewHosts,
    Rebuild(Box<Rebuild<'a>>),
}

pub(super) struct Target<'a> {
    kind: Kind<'a>,
    destination: Destination<'a>,
    arguments: &'a RestoreRequest,
    prepared: Prepared,
}

impl<'a> Target<'a> {
    /// Also enrols the hosts that have joined.
    pub(super) async fn find(
        destination: Destination<'a>,
        arguments: &'a RestoreRequest,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        let Destination { loaded, agent_options, environment, .. } = destination;
        let spec = &loaded.spec;
        let of = |kind| Ok(Self { kind, destination, arguments, prepared: Prepared::default() });
        if let Some(pending) = PendingRebuild::find(spec, &*environment.disk)? {
            let rebuild =
                Rebuild { pending, kit: Default::default(), arguments, spec, environment };
            return of(Kind::Rebuild(Box::new(rebuild)));
        }
        if arguments.confirm_lost || arguments.ssh.ssh.is_some() {
            let pki = spec.source.with_file_name("pki");
            if environment.disk.list(&pki).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied)
            {
                return Err(Refusal::PkiDenied(pki.display().to_string()).into());
            }
            let has_source = arguments.source.from.is_some() || arguments.from_snapshot.is_some();
            if arguments.confirm_lost || !has_source {
                return Err(Refusal::NotPending.into());
            }
            let Some(mut agent) = connect::find_agent(spec, agent_options).await else {
                return of(Kind::NewHosts);
            };
            if connect::lineage(&mut agent).await?.is_none() {
                return of(Kind::NewHosts);
            }
        }
        let is_enrolled = Box::pin(destination.enrol(session)).await?;
        let is_new = !is_enrolled || destination.is_new_and_formable().await?;
        of(if is_new { Kind::Joined { is_enrolled } } else { Kind::Running })
    }

    pub(super) const fn is_new(&self) -> bool {
        !matches!(self.kind, Kind::Running)
    }

    /// The restore that an earlier run of a pending rebuild has left to the agents.
    pub(super) async fn earlier_rebuild(&self) -> Result<Option<Earlier>, Failure> {
        let Kind::Rebuild(rebuild) = &self.kind else { return Ok(None) };
        rebuild.earlier_restore().await
    }

    /// The backups to choose from. A new cluster may use those of an earlier one.
    pub(super) async fn list_backups(
        &mut self,
        session: &mut Session,
    ) -> Result<ClusterBackups, Failure> {
        let source = &self.arguments.source;
        match &mut self.kind {
            Kind::Rebuild(rebuild) => rebuild.list_backups(session).await,
            _ if self.arguments.from_snapshot.is_some() => Listing::default().only_cluster(),
            Kind::Running => discover::list_cluster_backups(source, session).await,
            _ => discover::listed(source, session).await?.only_cluster(),
        }
    }

    /// Refuses a source that does not suit the target. Returns the agent that will restore, unless
    /// the hosts have yet to be set up.
    pub(super) async fn connect(
        &self,
        job: Job<'_>,
        source: &RestoreSource<'_>,
        session: &mut Session,
    ) -> Result<Option<Link>, Failure> {
        // The command that made a copy also refreshes it, but that of a finished rebuild must not run again.
        if self.arguments.ssh.ssh.is_some() && !job.is_new && source.original(job.spec).is_none() {
            return Err(Refusal::NotPending.into());
        }
        job.check_isolation(source, session)?;
        if !matches!(self.kind, Kind::Running | Kind::Joined { is_enrolled: true }) {
            return Ok(None);
        }
        if job.is_new && job.v2(source).is_some() {
            self.destination.check_v2_keys().await?;
        }
        let Some(agent) = self.destination.agent(session).await? else { return Ok(None) };
        Link::new(agent, |host| !host.is_empty() && !host::is_local(host)).await.map(Some)
    }

    /// Checks what can be known about hosts that have yet to be set up.
    pub(super) async fn check(&self, job: Job<'_>, session: &mut Session) -> Result<(), Failure> {
        if matches!(self.kind, Kind::Running | Kind::Joined { .. }) {
            return Ok(());
        }
        if let Kind::Rebuild(rebuild) = &self.kind {
            rebuild.check_store_credentials()?;
        }
        if self.arguments.dry_run {
            self.set_up(job, session).await?;
            if self.arguments.ssh.ssh.is_none() {
                let Destination { agent_options, .. } = self.destination;
                Box::pin(enrol::check_joined(job.spec, agent_options, session)).await?;
            }
        }
        Ok(())
    }

    /// The last line of a dry run that has passed.
    pub(super) const fn verdict(&self, has_agent: bool) -> &'static str {
        match self.kind {
            Kind::Rebuild(_) => {
                "dry run: the backup is readable, and the old cluster does not answer. Run the command without --dry-run to rebuild it"
            }
            Kind::NewHosts => {
                "dry run: the backup is readable, and the hosts pass their checks. Run the command without --dry-run to create the cluster"
            }
            _ if !has_agent => {
                "dry run: the state is readable, but no agent could check the hosts. Run the command without --dry-run to restore it"
            }
            _ if self.arguments.skip_space_check => {
                "dry run: the restore can start, but the hosts may run out of disk space. Run the command without --dry-run to try it"
            }
            _ => {
                "dry run: the restore is possible. Run the command without --dry-run to perform it"
            }
        }
    }

    pub(super) fn confirm(
        &self,
        backups: &ClusterBackups,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let action = match &self.kind {
            Kind::Rebuild(rebuild) => return rebuild.confirm(backups, session),
            Kind::NewHosts => "create it",
            Kind::Running | Kind::Joined { .. } => "restore it",
        };
        session.confirm_name(
            &self.destination.loaded.spec.name,
            self.arguments.confirm.as_ref(),
            action,
        )
    }

    /// Installs and enrols the agents, and checks that they can form the cluster.
    pub(super) async fn provision(
        &mut self,
        job: Job<'_>,
        source: &RestoreSource<'_>,
        session: &mut Session,
    ) -> Result<Link, Failure> {
        if let Kind::Rebuild(rebuild) = &self.kind {
            // Enrolment reads the revocations from the record.
            rebuild.pending.save(&*job.environment.disk)?;
        }
        self.prepared = self.set_up(job, session).await?;
        let mut occupied = Failure::new(REFUSED, EXISTS);
        if let Kind::Rebuild(rebuild) = &mut self.kind {
            Box::pin(self.destination.enrol(session)).await?;
            Box::pin(rebuild.check_again(job.backups)).await?;
            occupied = Refusal::Occupied.into();
        }
        if !self.destination.is_new_and_formable().await? {
            return Err(occupied);
        }
        if job.v2(source).is_some() {
            self.destination.check_v2_keys().await?;
        }
        let mut agent = connect::require_agent(job.spec, self.destination.agent_options).await?;
        may_form(&mut agent).await?;
        upload::clear(&mut agent, None).await?;
        // A packaged agent may be unable to read the operator's files, even on this machine.
        Link::new(agent, |_| true).await
    }

    async fn set_up(&self, job: Job<'_>, session: &mut Session) -> Result<Prepared, Failure> {
        let Destination { agent_options, is_dry_run, output, .. } = self.destination;
        let stored = job.backups.catalog.sources().first().map(|it| &it.store);
        let backups = stored.filter(|_| matches!(self.kind, Kind::Rebuild(_)));
        let setup = Setup::new(job.spec, &self.arguments.ssh, agent_options, output);
        Box::pin(ssh::prepare(Setup { backups, is_dry_run, ..setup }, session)).await
    }

    /// Runs after a new cluster has formed, and before it gets its data.
    pub(super) async fn while_closed(&self, agent: AgentClient<Channel>) -> Result<(), Failure> {
        let Kind::Rebuild(rebuild) = &self.kind else { return Ok(()) };
        Box::pin(rebuild.restore_trust(agent)).await
    }

    /// Connects this machine's records with a cluster that it has set up.
    pub(super) async fn finish(
        &self,
        agent: &mut AgentClient<Channel>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let Destination { loaded, output, .. } = self.destination;
        let (spec, is_copy) = (&loaded.spec, !matches!(self.kind, Kind::Rebuild(_)));
        if !self.is_new() || is_copy && self.arguments.ssh.ssh.is_none() {
            return Ok(());
        }
        connect::refresh_context(agent).await;
        if is_copy {
            Box::pin(certificates::register(agent, &spec.source, Contact::Changing, session)).await;
        }
        Box::pin(ca_archive::send::update(agent, spec, session)).await;
        if let Kind::Rebuild(rebuild) = &self.kind {
            rebuild.finish(session)?;
        }
        self.prepared.conclude(spec, true, output, session);
        Ok(())
    }
}
