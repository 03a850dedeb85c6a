//! The instructions with which `offboard` stops for the operator, and the command that continues.

use std::path::Path;

use ops::{
    ca_archive::send,
    connect::ssh_user,
    host_files::is_single_machine,
    offboarding::{
        Offboarding, Stage,
        old_store::{Access, OldStore},
    },
    outcome::{Failure, HELD},
    provision::enrol::tokens::shown,
    reporter::Reporter,
};
use spec::{ClusterSpec, accounts::ROOT};

use super::{Done, job::Job, keys::given_new_key, token_key};
use crate::{
    generation::is_managers,
    variables::{VARIABLES_FILE, client_urls},
};

fn stop(heading: &str, tasks: &[String]) -> Failure {
    let tasks: String = tasks.iter().map(|task| format!("\n  - {task}")).collect();
    Failure::new(HELD, format!("\n{heading}{tasks}"))
}

fn needs_credentials(job: &Job<'_>, spec: &ClusterSpec) -> bool {
    let store = job.found().ok().and_then(|it| OldStore::of(spec, &it.dir, &*job.environment.disk));
    store.is_some_and(|it| it.has_secret())
}

pub(super) async fn access(job: &Job<'_>) -> Result<Failure, Failure> {
    let (name, spec) = (job.arguments.name.as_ref(), job.spec()?.spec);
    let mut tasks = vec![
        "the hosts: remove SSH keys and accounts".to_owned(),
        "the repository, its CI secrets and the password manager".to_owned(),
    ];
    if let Some(destination) = send::destination(&spec) {
        tasks.push(format!(
            "{destination}: remove personal accounts and keys. Keep those that the hosts use"
        ));
    }
    if let Some(name) = name.filter(|it| !is_managers(&spec, it))
        && job.undeclared_users().await?.contains(name)
    {
        tasks.push(format!(
            "the etcd user that the spec does not declare: `etcd-manager ctl user delete {name}`"
        ));
    }
    let whose = name.map_or_else(|| "all unwanted".to_owned(), |name| format!("{name}'s"));
    Ok(stop(&format!("No secret has been replaced yet. First end {whose} access to:"), &tasks))
}

pub(super) fn key(job: &Job<'_>, record: &Offboarding) -> Result<Failure, Failure> {
    let (spec, file) = (job.spec()?.spec, record.key.as_ref().map(|(file, _)| shown(file)));
    let mut tasks = vec![format!(
        "Store {} in your password manager. It also holds the old key, so it decrypts the earlier backups too.",
        file.unwrap_or_default()
    )];
    let count = spec.backup.as_ref().map_or(0, |it| it.recipients.len());
    if count > 1 {
        tasks.push(format!("Keep the other offline keys for the earlier backups. The new key replaces all {count} `recipients`."));
    }
    if let Some(destination) = send::destination(&spec).filter(|_| needs_credentials(job, &spec)) {
        tasks.push(format!("Create new credentials for {destination}, write them to a file, and store that too. Do not disable the old ones yet."));
    }
    Ok(stop("Before anything is encrypted to the new offline key:", &tasks))
}

pub(super) async fn clients(job: &Job<'_>, record: &Offboarding) -> Result<Failure, Failure> {
    let (spec, found, undeclared) = (job.spec()?.spec, job.found()?, job.undeclared_users().await?);
    let own = found.own_certificate().map(|own| own.name);
    let mut tasks = Vec::new();
    let plain = Vec::from_iter(
        std::fs::read_dir(found.dir.with_file_name("credentials"))
            .into_iter()
            .flatten()
            .flatten()
            .map(|it| it.path()),
    );
    for dir in job.store()?.people()?.into_iter().chain(plain).filter(|it| it.is_dir()) {
        let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let has_settings = dir.join(VARIABLES_FILE).exists();
        if Some(&name) != own.as_ref()
            && !record.users.contains(&name)
            && (has_settings || dir.join("client.pem").exists())
        {
            let settings = if has_settings {
                ", update its user name and password if it has any,"
            } else {
                ""
            };
            tasks.push(format!(
                "Copy the files in {}/ to {name}{settings} and reload it.",
                shown(&dir)
            ));
        }
    }
    if !tasks.is_empty() {
        tasks.push(
            "If you do not know one of these names, run `etcd-manager pki revoke NAME` instead."
                .to_owned(),
        );
    }
    tasks.push(format!(
        "Commit and push {}, and .gitignore if it has changed. Have your colleagues pull them.",
        shown(&spec.source)
    ));
    if record.key.is_some() {
        tasks.push(
            "Give the new offline key to the remaining operators and to the scheduled drill."
                .to_owned(),
        );
    }
    if needs_credentials(job, &spec) {
        tasks.push(
            "Give them the new store credentials too, and disable the old ones at your provider."
                .to_owned(),
        );
    }
    tasks.extend(
        spec.password_files().into_iter().map(|(user, file)| password_task(&spec, user, file)),
    );
    tasks.extend(token_key::task(job, record)?);
    tasks.extend(unmanaged_secrets(&spec, undeclared));
    Ok(stop(
        "The old and the new credentials both work now. Before the old ones are retired:",
        &tasks,
    ))
}

fn password_task(spec: &ClusterSpec, user: &str, file: &Path) -> String {
    let first = if is_managers(spec, user) {
        format!("run `etcd-manager ctl user passwd {user}` on a host, ")
    } else {
        String::new()
    };
    let key = if send::is_enabled(spec) { " --offline-key KEY" } else { "" };
    let install = if is_single_machine(spec) {
        format!("{}, and run `etcd-manager apply{key}`", file.display())
    } else {
        format!(
            "a file, and run `etcd-manager apply {} --copy FILE={}{key}`",
            ssh_user::option(&spec.name),
            file.display()
        )
    };
    format!("Change the password of {user}: {first}write the new one to {install}.")
}

/// The secrets that the manager can neither replace nor check.
fn unmanaged_secrets(spec: &ClusterSpec, mut undeclared: Vec<String>) -> Vec<String> {
    let mut tasks = Vec::new();
    // With certificates that name users, the manager gave root a password that nobody has seen.
    undeclared.retain(|user| {
        !spec.password_files().contains_key(user.as_str()) && (user != ROOT || spec.pki.is_none())
    });
    if !undeclared.is_empty() {
        tasks.push(format!("Change the passwords of the users that the spec does not declare, with `etcd-manager ctl user passwd NAME`: {}.", undeclared.join(", ")));
    }
    if spec.pki.is_none() && client_urls(spec).iter().any(|url| url.starts_with("https://")) {
        tasks.push(
            "Replace the certificates of etcd and its clients, which come from your own CA."
                .to_owned(),
        );
    }
    if spec
        .backup
        .iter()
        .any(|it| !it.include_ca && (it.key_file.is_some() || it.credentials_file.is_some()))
    {
        tasks.push(
            "Replace the keys and credentials under [backup] (docs/backups/destinations.md)."
                .to_owned(),
        );
    }
    tasks
}

/// Fails while a secret that the operator had to replace is known to work.
pub(super) fn check_leftovers(job: &mut Job<'_>, record: &mut Offboarding) -> Result<(), Failure> {
    let (spec, pki, disk) = (job.spec()?.spec, job.found()?.dir, &*job.environment.disk);
    job.store()?.authority()?;
    let files = spec.password_files().into_iter();
    let old = files.filter(|(_, file)| record.has_old_password(file, &spec, &pki, disk));
    let mut tasks = Vec::from_iter(old.map(|(user, file)| password_task(&spec, user, file)));
    let mut heading = "The old CA is dropped, but other old secrets still work:";
    if let Some(store) = OldStore::of(&spec, &pki, disk) {
        match store.access() {
            Some(Access::Accepted(url)) => {
                tasks.push(format!("Disable the old credentials of {url} at your provider."));
            }
            Some(Access::Failed(cause)) if job.arguments.done != Some(Done::Store) => {
                heading = "The old CA is dropped, but other old secrets may still work:";
                tasks.push(format!("Repeat the test of the old store credentials, which failed: {cause}. If this machine cannot reach the store, check at your provider that they are disabled, and add `--done store` to the command below."));
            }
            Some(Access::Unknown(cause) | Access::Failed(cause)) => {
                record.untested = Some(cause);
                record.save(&pki, disk)?;
                store.discard_copy()?;
            }
            Some(Access::Rejected) => {
                job.session.line("\nthe store rejects the old credentials");
                store.discard_copy()?;
            }
            None => {}
        }
    }
    if tasks.is_empty() { Ok(()) } else { Err(stop(heading, &tasks)) }
}

/// The command that continues after a stop or a failure.
pub(super) fn resume(job: &Job<'_>, record: &Offboarding, is_held: bool) -> String {
    let mut words = Vec::from_iter(job.selection().iter().map(|it| base::shell::word(it)));
    let done = match record.stage {
        Stage::AwaitAccess => Some("access"),
        Stage::AwaitKey => Some("key"),
        Stage::AwaitClients => Some("clients"),
        _ => None,
    };
    words.extend(done.filter(|_| is_held).map(|step| format!("--done {step}")));
    let ssh = |spec: &ClusterSpec| {
        let given = job.arguments.ssh.as_deref().map(base::shell::word);
        given.map_or_else(|| ssh_user::option(&spec.name), |user| format!("--ssh {user}"))
    };
    match job.spec().ok().map(|it| it.spec) {
        Some(spec) if send::is_enabled(&spec) => {
            let new =
                record.key.as_ref().map(|(file, _)| given_new_key(job, record).unwrap_or(file));
            let key = new.or(job.environment.offline_key.as_deref());
            words.push(format!("--offline-key {}", key.map_or_else(|| "FILE".to_owned(), shown)));
            if (Stage::AwaitKey..=Stage::ReplaceStoreCredentials).contains(&record.stage) {
                words.extend((!is_single_machine(&spec)).then(|| ssh(&spec)));
                let file = job
                    .arguments
                    .credentials_file
                    .as_deref()
                    .map_or_else(|| "FILE".to_owned(), shown);
                words.extend(
                    needs_credentials(job, &spec).then(|| format!("--credentials-file {file}")),
                );
            }
        }
        Some(spec) if token_key::needs_ssh(&spec) && record.stage < Stage::Reissue => {
            words.push(ssh(&spec));
        }
        _ => {}
    }
    words.extend(job.session.assumes_yes().then(|| "--yes".to_owned()));
    words.insert(0, record.command());
    format!("{} run:\n  {}", if is_held { "Then" } else { "To resume," }, words.join(" "))
}

pub(super) fn summary(record: &Offboarding) -> String {
    let kept = if record.key.is_some() {
        " The old keys still decrypt the backups from before this run."
    } else {
        ""
    };
    let untested = record.untested.iter().map(|cause| format!(
        "\nThe old store credentials could not be tested: {cause}\nCheck at your provider that they are disabled."
    ));
    let untested: String = untested.collect();
    format!("\nThe offboarding is finished. Commit and push the spec.{kept}{untested}")
}
