//! What a restore adds when it finishes the rebuild that `init --from` has prepared. The cluster stays closed until it has the data and the revocations.

mod trust;

use std::path::Path;

use backup::RebuildKit;
use spec::ClusterSpec;

use super::{
    RestoreRequest,
    admission::{Earlier, last_recovery},
};
use crate::{
    backup_setup::open_store,
    catalog::discover::ClusterBackups,
    connect::{self, tunnel},
    environment::Environment,
    host_files::HostFiles,
    outcome::{Failure, REFUSED, USAGE},
    provision::{enrol::tokens::shown, pending_rebuild::PendingRebuild},
    rebuild::{
        source::{RebuildSource, SourceRequest},
        survivors,
    },
    session::Session,
};

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "nothing was changed: no rebuild is pending. If an earlier restore or rebuild has finished, check `etcd-manager status`\nTo restore this cluster, omit --ssh and --confirm-old-hosts-gone\nTo copy another cluster into this one, pass its backups to --from, without --confirm-old-hosts-gone (docs/backups/staging.md)\nTo rebuild a lost cluster, run `etcd-manager init NAME HOST... --from URL --offline-key FILE`"
    )]
    NotPending,
    #[error(
        "nothing was changed: this user cannot read {0}, which records a pending rebuild. Run `init --from` and `restore` as the same user"
    )]
    PkiDenied(String),
    #[error("a rebuild needs the offline key; pass --offline-key FILE")]
    NoKey,
    #[error(
        "the backups in {0} belong to another cluster than the one that `init --from` selected. It may have been rebuilt already. Check --from, or run `init --from` again in an empty directory"
    )]
    OtherCluster(String),
    #[error(
        "no host was changed: the loss of the old hosts is not confirmed. Without a terminal, pass --confirm-old-hosts-gone"
    )]
    Unconfirmed,
    #[error(
        "nothing was restored: newer data has arrived in {0} while this command ran, so the old cluster may not be lost. Power its hosts off permanently, then run the same command again"
    )]
    StillWriting(String),
    #[error(
        "nothing was restored: the new hosts already have a cluster that no restore has created. Remove it with `etcd-manager destroy`, then run the same command again"
    )]
    Occupied,
    #[error(
        "no host was changed: the store credentials for the new hosts do not work for {url}: {cause}. Write working ones to {file}, then run the same command again. If they work only from the hosts, pass `--ssh USER --copy {file}={path}`, or copy the file to each host and delete it here"
    )]
    StoreCredentials { url: String, cause: String, file: String, path: String },
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let is_usage =
            matches!(refusal, Refusal::NotPending | Refusal::PkiDenied(_) | Refusal::NoKey);
        Self::new(if is_usage { USAGE } else { REFUSED }, refusal.to_string())
    }
}

pub(super) struct Rebuild<'a> {
    pub(super) pending: PendingRebuild,
    /// The latest one that has been read.
    pub(super) kit: RebuildKit,
    pub(super) arguments: &'a RestoreRequest,
    pub(super) spec: &'a ClusterSpec,
    pub(super) environment: &'a Environment,
}

impl Rebuild<'_> {
    /// The restore that an interrupted command has left to the agents, unless that has failed.
    pub(super) async fn earlier_restore(&self) -> Result<Option<Earlier>, Failure> {
        let Self { arguments, spec, environment, .. } = *self;
        if self.pending.new_issuers(&*environment.disk)?.is_empty() {
            return Ok(None);
        }
        let found = connect::find_agent(spec, &arguments.source.agent_options).await;
        let Some(mut agent) = found else { return Ok(None) };
        let lineage = connect::lineage(&mut agent).await?;
        if lineage.is_none_or(|lineage| lineage.uuid.to_string() == self.pending.uuid) {
            return Ok(None);
        }
        let last = last_recovery(&mut agent).await?.filter(|it| it.request.restores());
        let Some(restore) = last else { return Ok(None) };
        let has_failed =
            restore.ended_ms.is_some() && connect::status(&mut agent).await?.awaits_restore;
        Ok((!has_failed).then_some(Earlier { agent, restore }))
    }

    /// Also checks that the lost cluster does not answer.
    pub(super) async fn list_backups(
        &mut self,
        session: &mut Session,
    ) -> Result<ClusterBackups, Failure> {
        let (stored, unreadable) = self.open()?;
        unreadable.inspect(|it| session.warning(it));
        self.check_lost().await.map(|()| stored.backups)
    }

    /// Lists the backups, and takes over the hosts and revocations that are newer than `init --from`.
    /// Also returns the warning of [`RebuildSource::kit`].
    fn open(&mut self) -> Result<(RebuildSource, Option<String>), Failure> {
        let (given, pending) = (&self.arguments.source, &mut self.pending);
        let key_file = given.key_file.as_ref().or(self.environment.offline_key.as_ref());
        let request = SourceRequest {
            from: given.from.as_ref().unwrap_or(&pending.from),
            key_file: Some(key_file.ok_or(Refusal::NoKey)?),
            credentials_file: given
                .credentials_file
                .as_deref()
                .or(pending.credentials_file.as_deref()),
            cluster: Some(&self.spec.name),
        };
        let source = RebuildSource::open(&request, self.environment)?;
        let (kit, unreadable) = source.kit()?;
        if kit.uuid != pending.uuid {
            return Err(Refusal::OtherCluster(source.store.dir().display().to_string()).into());
        }
        let old = spec::parse(kit.spec_source.as_ref(), &kit.spec)?.spec;
        pending.addresses.extend(survivors::addresses(&old));
        pending.add_revocations(&kit);
        self.kit = kit;
        Ok((source, unreadable))
    }

    /// Tests the recovered credentials before the first host gets them, unless `--copy` replaces them.
    pub(super) fn check_store_credentials(&self) -> Result<(), Failure> {
        let disk = &*self.environment.disk;
        let Some(backup) = &self.spec.backup else { return Ok(()) };
        let Some(on_hosts) = &backup.credentials_file else { return Ok(()) };
        let local = HostFiles::of(&self.pending.pki).local(on_hosts);
        let mut copied = self.arguments.ssh.copy.iter().filter_map(|it| it.rsplit('=').next());
        if !disk.exists(&local)?
            || copied.any(|it| Path::new(it).file_name() == on_hosts.file_name())
            || !self.pending.new_issuers(disk)?.is_empty()
        {
            return Ok(());
        }
        for url in &backup.stores {
            if let Err(cause) = open_store(url, &local, disk)?.probe() {
                let (url, cause) = (url.to_string(), cause.to_string());
                let (file, path) = (shown(&local), on_hosts.display().to_string());
                return Err(Refusal::StoreCredentials { url, cause, file, path }.into());
            }
        }
        Ok(())
    }

    /// Repeats the search for the old cluster once the hosts are set up.
    pub(super) async fn check_again(&mut self, before: &ClusterBackups) -> Result<(), Failure> {
        let (now, _) = self.open()?;
        if now.backups.catalog.last_recorded() > before.catalog.last_recorded() {
            return Err(Refusal::StillWriting(now.store.dir().display().to_string()).into());
        }
        // If the new hosts are behind a jump host, the old ones probably are too.
        let new = survivors::addresses(self.spec);
        if let Some(user) = new.iter().find_map(|address| tunnel::user(address)) {
            self.pending.addresses.difference(&new).for_each(|old| tunnel::route(old, Some(&user)));
        }
        self.check_lost().await
    }

    pub(super) fn confirm(
        &self,
        backups: &ClusterBackups,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if let Some(last) = backups.catalog.last_recorded() {
            let time = humantime::format_rfc3339_seconds(last.taken());
            session.error(&format!(
                "The backups have no change after {time}. Any changes after the selected state will be missing, including an unknown number that were never uploaded."
            ));
        }
        session.error("The old cluster does not answer this machine, which does not prove that it has stopped. If it runs again, two clusters accept writes.");
        if let Some(name) = &self.arguments.confirm {
            session.confirm_name(&self.spec.name, Some(name), "rebuild it")?;
        }
        if self.arguments.confirm_lost
            || session.confirm("Are all old hosts wiped or permanently off?")?
        {
            return Ok(());
        }
        Err(Refusal::Unconfirmed.into())
    }

    pub(super) fn finish(&self, session: &mut Session) -> Result<(), Failure> {
        let file = self.pending.file();
        self.environment.disk.remove_file(&file).map_err(|error| {
            Failure::failed(format!("the cluster is rebuilt, but cannot remove {}: {error}. Delete it before the next `apply`", shown(&file)))
        })?;
        session.error(&format!(
            "cluster {} is rebuilt. `etcd-manager status` shows when its first backup is stored",
            self.spec.name
        ));
        session.error("Any archive named above belongs to the temporary cluster that the rebuild formed, not to the lost one.");
        if !survivors::addresses(self.spec).is_subset(&self.pending.addresses) {
            session.error(
                "The cluster has new addresses. Give them to the applications and to Prometheus.",
            );
        }
        Ok(())
    }
}
