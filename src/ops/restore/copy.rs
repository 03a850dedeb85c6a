//! Copies a cluster from its backups, for example production to staging. This machine reads and
//! decrypts them, and the hosts get only a snapshot. Unlike a rebuild, a copy takes nothing from the
//! rebuild kit and revokes nothing, so no agent takes it for a replacement.

use std::path::{Path, PathBuf};

use backup::{Keyring, Manifest};
use bucket::Selection;
use spec::{BackupSpec, ClusterSpec, Loaded, StoreUrl};

use super::{
    Job, RestoreRequest, destination::Destination, list_backups, source::RestoreSource, warnings,
};
use crate::{
    ca_archive,
    certificates::{self, Contact},
    connect::{self, options::AgentOptions},
    outcome::{Failure, OK, Outcome, REFUSED},
    provision::{
        ssh::{self, Setup},
        workstation::copies_of,
    },
    reporter::Reporter,
};

const EXISTS: &str = "nothing was restored: the cluster already exists, but its agents did not answer at first\nTo replace its data, run the command again without --ssh";

/// Whether an agent reports a cluster, even one that still waits for its data.
pub(super) async fn has_cluster(
    spec: &ClusterSpec,
    options: &AgentOptions,
) -> Result<bool, Failure> {
    let Some(mut agent) = connect::find_agent(spec, options).await else { return Ok(false) };
    Ok(connect::lineage(&mut agent).await?.is_some())
}

/// Sets up the hosts over SSH and restores into them. No host changes until the backup has been read.
pub(super) async fn onto_new_hosts(
    destination: Destination<'_>,
    arguments: &RestoreRequest,
    reporter: &mut dyn Reporter,
) -> Result<Outcome, Failure> {
    let Destination { loaded: Loaded { spec, .. }, agent_options, environment, .. } = destination;
    let backups = Box::pin(list_backups(arguments, true, environment, reporter)).await?;
    let job = Job { arguments, spec, destination, backups: &backups, is_new: true, environment };
    let source = job.select()?;
    job.check_isolation(&source, reporter)?;
    let (source, file) = job.announce_without_agent(source, reporter)?;
    warnings::require_auth(&source, spec, arguments)?;
    let setup = Setup::new(spec, &arguments.ssh, agent_options, arguments.output);
    if arguments.dry_run {
        Box::pin(ssh::prepare(Setup { is_dry_run: true, ..setup }, environment, reporter)).await?;
        reporter.error("dry run: the backup is readable, and the hosts pass their checks. Run the command without --dry-run to create the cluster");
        return Ok(Outcome::Done);
    }
    reporter.confirm_name(&spec.name, arguments.confirm.as_ref(), "create it")?;
    let file = file.map_or_else(|| job.write(&source, reporter), Ok)?;
    let prepared = Box::pin(ssh::prepare(setup, environment, reporter)).await?;
    let (exists, nothing) = (Failure::new(REFUSED, EXISTS), |_| std::future::ready(Ok(())));
    let restored = job.onto_enrolled((&source, file), exists, nothing, reporter);
    let (outcome, mut agent) = Box::pin(restored).await?;
    if outcome.code() == OK {
        connect::refresh_context(&mut agent).await;
        Box::pin(certificates::register(
            &mut agent,
            &spec.source,
            Contact::Changing,
            environment,
            reporter,
        ))
        .await;
        Box::pin(ca_archive::send::update(&mut agent, spec, environment, reporter)).await;
        prepared.conclude(spec, true, arguments.output, reporter);
    }
    Ok(outcome)
}

impl Job<'_> {
    /// Refuses a copy whose hosts would have access to the original's backups. Without `--ssh` it only
    /// warns, because a cluster that is restored under a new name may keep its backup settings.
    pub(super) fn check_isolation(
        &self,
        source: &RestoreSource<'_>,
        reporter: &mut dyn Reporter,
    ) -> Result<(), Failure> {
        let Some(original) = source.original(self.spec) else { return Ok(()) };
        let Some(shared) = self.shared_with(original) else { return Ok(()) };
        let (name, other) = (&self.spec.name, &original.cluster);
        let text = format!(
            "the hosts of {name} would share the {shared} of {other}'s backups\nGive {name} its own, or create its spec with `init` in an empty directory, without --backup-to"
        );
        if self.arguments.ssh.ssh.is_some() {
            return Err(Failure::new(REFUSED, format!("no host was changed: {text}")));
        }
        reporter.warning(&text);
        Ok(())
    }

    /// Compares the source with the spec's destinations, and with the files that this machine sends to the hosts.
    fn shared_with(&self, original: &Manifest) -> Option<&'static str> {
        let (given, disk) = (&self.arguments.source, &*self.environment.disk);
        let (settings, from) = (self.spec.backup.as_ref()?, given.from.as_ref()?);
        if is_destination(settings, from) {
            return Some("destination");
        }
        let local = |file: Option<&PathBuf>| Some(copies_of(self.spec).ok()?.local(file?));
        let own_credentials = local(settings.credentials_file.as_ref());
        let copied = self.arguments.ssh.copy.iter().filter_map(|it| it.split('=').next());
        let mut sent = Vec::from_iter(copied.map(PathBuf::from));
        sent.extend(local(settings.key_file.as_ref()).into_iter().chain(own_credentials.clone()));
        let decrypts = |file: &PathBuf| {
            Keyring::find(disk, file).is_ok_and(|it| it.opens(&original.recipients).is_ok())
        };
        if !original.recipients.is_empty() && sent.iter().any(decrypts) {
            return Some("encryption key");
        }
        let select = |url: &StoreUrl, file: &Path| {
            Selection::load(std::slice::from_ref(url), disk, file, &self.environment.variables).ok()
        };
        let from: StoreUrl = from.to_str()?.parse().ok()?;
        let used = select(&from, &given.credentials_file.clone().or(own_credentials)?)?;
        let is_sent = settings.stores.iter().chain([&from]).any(|url| {
            sent.iter().filter_map(|file| select(url, file)).any(|it| it.shares_keys(&used, disk))
        });
        is_sent.then_some("store credentials")
    }
}

/// Whether `from` is a destination of these settings, or a directory in one.
fn is_destination(settings: &BackupSpec, from: &Path) -> bool {
    if let Some(url) = from.to_str().and_then(|it| it.parse::<StoreUrl>().ok()) {
        return settings.stores.iter().any(|store| store.contains(&url));
    }
    std::path::absolute(from).is_ok_and(|dir| settings.to.iter().any(|to| dir.starts_with(to)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_are_compared_by_whole_components() {
        let spec = plan::fixture::spec(3, "[backup]\nto = ['/nas/etcd', 's3://acme/etcd']\n");
        let settings = spec.backup.unwrap();
        for from in ["/nas/etcd/", "S3://acme/etcd/", "s3://acme/etcd/prod-990344ff"] {
            assert!(is_destination(&settings, Path::new(from)), "{from}");
        }
        for from in ["/nas/etcd-prod", "s3://acme/etcd-prod", "s3://other/etcd"] {
            assert!(!is_destination(&settings, Path::new(from)), "{from}");
        }
    }
}
