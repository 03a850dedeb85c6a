//! The stages of `offboard` that replace the backup keys and the store's credentials, and test them.

use std::path::{Path, PathBuf};

use backup::Keyring;
use ops::{
    backup_setup::new_keys,
    ca_archive::send,
    connect::{self, saved_key, ssh_user},
    host_files::{HostFiles, is_single_machine},
    offboarding::{Offboarding, old_store::OldStore},
    outcome::{Failure, REFUSED, USAGE},
    planning,
    provision::enrol::tokens::shown,
    reporter::Reporter,
};
use spec::Loaded;
use wire::agentpb::PlanRequest;

use super::job::Job;
use crate::certificates::{agents::Agents, records};

/// The offline key of this invocation, if it has the new key.
pub(super) fn given_new_key<'a>(job: &Job<'a>, record: &Offboarding) -> Option<&'a Path> {
    let (file, (_, public)) = (job.environment.offline_key.as_deref()?, record.key.as_ref()?);
    let keyring = Keyring::find(&*job.environment.disk, file).ok()?;
    keyring.public_keys().contains(public).then_some(file)
}

fn require_new_key(job: &Job<'_>, record: &Offboarding) -> Result<PathBuf, Failure> {
    let missing = || Failure::new(USAGE, "this step needs the new offline key");
    given_new_key(job, record).map(Path::to_owned).ok_or_else(missing)
}

pub(super) fn create(job: &mut Job<'_>, record: &mut Offboarding) -> Result<(), Failure> {
    let (disk, spec) = (&*job.environment.disk, job.spec()?.spec);
    let text = "this step needs the offline key, so that the new key file also decrypts the earlier backups";
    let old = job.environment.offline_key.as_ref().ok_or_else(|| Failure::new(USAGE, text))?;
    let recipients = spec.backup.as_ref().map_or(&[][..], |it| &it.recipients);
    let opens = Keyring::for_reading(disk, old).opens(recipients);
    opens.map_err(|error| Failure::new(USAGE, format!("cannot use {}: {error}", shown(old))))?;
    let (file, public) = new_keys::offline_key(old, &spec, disk)?;
    job.session.line(&format!("wrote {}: the new offline key", shown(&file)));
    record.key = Some((std::path::absolute(file)?, public));
    Ok(())
}

/// Switches both backup keys in one apply, and has the CA encrypted to the new offline key alone.
pub(super) async fn replace(job: &mut Job<'_>, record: &Offboarding) -> Result<(), Failure> {
    let Some((_, public)) = &record.key else { return Ok(()) };
    let (key_file, found, before) = (require_new_key(job, record)?, job.found()?, job.spec()?);
    let (environment, mut agent) = (job.environment, job.agent().await?);
    job.store()?.authority()?;
    let is_edited = before.spec.backup.iter().any(|it| it.recipients.contains(public));
    let applied = connect::applied_spec(&mut agent, "").await?.unwrap_or_default();
    if !is_edited && applied.text != before.text {
        let text = "your spec file differs from the applied spec\nReview `etcd-manager plan`. Then update the file, for example with `git pull`, or apply it";
        return Err(Failure::new(REFUSED, text));
    }
    let (after, written) = new_keys::spec_for(public, &before, &found.dir, &*environment.disk)?;
    let ssh = job.arguments.ssh.clone();
    if ssh.is_none() && !is_single_machine(&after.spec) {
        let lack = if written.is_some() {
            Some("every host needs a new backup key".to_owned())
        } else {
            Box::pin(first_refusal(job, &after)).await?
        };
        if let Some(lack) = lack {
            let path =
                after.spec.backup.iter().find_map(|it| it.key_file.clone()).unwrap_or_default();
            let text = format!(
                "{lack}\nPass {}, or copy {} to {} on each host, with mode 0600",
                ssh_user::option(&before.spec.name),
                shown(&HostFiles::of(&found.dir).source(&after.spec, &path)),
                path.display()
            );
            return Err(Failure::new(REFUSED, text));
        }
    }
    if after.text != before.text {
        disk::replace_keeping(&before.spec.source, before.text.as_bytes(), after.text.as_bytes())?;
    }
    if let Some(context) = found.context.iter().find(|it| saved_key::get(&it.name).is_some()) {
        saved_key::set(&context.name, Some(&key_file))?;
    }
    // The command names the new keys, but not an edit that someone has made since its last run.
    let changed = spec::settings::differing(&applied.text, &after.text);
    if changed.iter().all(|key| ["backup.recipients", "backup.key-file"].contains(&key.as_str())) {
        crate::ui::confirm::allow_edit(&after, job.session);
    }
    let ssh = ssh.iter().flat_map(|user| ["--ssh", user]);
    job.step(&Vec::from_iter(std::iter::once("apply").chain(ssh))).await?;
    // The apply only warns if it cannot store the CA.
    let mut agent = job.agent().await?;
    let sent = Box::pin(send::send(&mut agent, &found.dir, &after.spec, job.session)).await;
    sent.map_err(|error| {
        Failure::failed(format!("cannot encrypt the CA to the new key: {error}"))
    })?;
    OldStore::of(&after.spec, &found.dir, &*environment.disk)
        .iter()
        .try_for_each(OldStore::keep_copy)
}

/// Has every agent plan the spec, because each one checks only its own host's key file.
async fn first_refusal(job: &Job<'_>, spec: &Loaded) -> Result<Option<String>, Failure> {
    let agents = Agents::find(&job.found()?, &job.store()?, None).await?;
    for host in &agents.hosts {
        let request = PlanRequest { source: planning::source(spec), text: spec.text.clone() };
        if let Err(status) = Box::pin(agents.client(host)?.plan(request)).await {
            if status.code() == tonic::Code::Unavailable {
                let text = format!(
                    "cannot check the new backup key on {host}: {}\nBring back that host and its agent",
                    status.message()
                );
                return Err(Failure::new(REFUSED, text));
            }
            return Ok(Some(format!(
                "{host} has not accepted the new backup key: {}",
                status.message()
            )));
        }
    }
    Ok(None)
}

/// Also takes the first backup for the new keys.
pub(super) async fn replace_credentials(job: &mut Job<'_>) -> Result<(), Failure> {
    let (environment, arguments, spec) = (job.environment, job.arguments, job.spec()?.spec);
    let Some(destination) = send::destination(&spec) else { return Ok(()) };
    job.store()?.authority()?;
    let Some(old) = OldStore::of(&spec, &job.found()?.dir, &*environment.disk) else {
        return back_up(job).await;
    };
    let Some(file) = &arguments.credentials_file else {
        if old.is_in(&old.current, &environment.variables) {
            let text = format!(
                "the hosts need new credentials for {destination}\nCreate them at your provider, and write them to a file"
            );
            return Err(Failure::new(USAGE, text));
        }
        return back_up(job).await;
    };
    if old.is_in(file, &environment.variables) {
        let text = format!(
            "{} has the hosts' old store credentials\nCreate new ones at your provider, and write them to that file",
            shown(file)
        );
        return Err(Failure::new(REFUSED, text));
    }
    let file = file.to_string_lossy();
    let words = ["backup", "setup", &destination, "--credentials-file", &file];
    let ssh = arguments.ssh.iter().flat_map(|user| ["--ssh", user]);
    job.step(&Vec::from_iter(words.into_iter().chain(ssh))).await
}

pub(super) async fn back_up(job: &mut Job<'_>) -> Result<(), Failure> {
    if job.spec()?.spec.backup.is_some() { job.step(&["backup", "create"]).await } else { Ok(()) }
}

pub(super) async fn drill(job: &mut Job<'_>, record: &Offboarding) -> Result<(), Failure> {
    let (spec, disk) = (job.spec()?.spec, &*job.environment.disk);
    let Some(from) = send::destination(&spec).filter(|_| record.key.is_some()) else {
        return Ok(());
    };
    let key_file = require_new_key(job, record)?.display().to_string();
    records::await_kit(&mut job.agent().await?, job.session).await;
    let store =
        OldStore::of(&spec, &job.found()?.dir, disk).map(|it| it.current.display().to_string());
    let words = ["backup", "verify", "--from", &from, "--offline-key", &key_file];
    let credentials = store.iter().flat_map(|file| ["--credentials-file", file]);
    job.step(&Vec::from_iter(words.into_iter().chain(credentials))).await.map_err(|failure| {
        let advice = format!("If this machine cannot read {from}, run the drill on one that can, and then add `--done drill` to the command below");
        Failure::new(failure.code, format!("{}\n{advice}", failure.text))
    })
}
