//! The part of `offboard` that replaces the key with which etcd signs JWTs. Its holder can log in as any user.

use std::path::PathBuf;

use ops::{
    connect::ssh_user,
    host_files::is_single_machine,
    offboarding::Offboarding,
    outcome::{Failure, USAGE},
    provision::enrol::tokens::shown,
};
use spec::{ClusterSpec, NodeSpec};
use tls::token_key::TokenKey;

use super::job::Job;

/// The options of `auth-token` that name key files. The new files have the same names.
const PRIVATE: &str = "priv-key";
const PUBLIC: &str = "pub-key";

fn option<'a>(node: &'a NodeSpec, name: &str) -> Option<&'a str> {
    let options = node.flags.get("auth-token")?.strip_prefix("jwt")?.split(',');
    options.filter_map(|it| it.split_once('=')).find(|it| it.0.trim() == name).map(|it| it.1.trim())
}

fn method(spec: &ClusterSpec) -> Option<&str> {
    spec.nodes.iter().find_map(|node| option(node, "sign-method"))
}

/// Whether there is a key that `--ssh` would replace.
pub(super) fn needs_ssh(spec: &ClusterSpec) -> bool {
    method(spec).is_some() && !is_single_machine(spec)
}

/// The directory of this run's new key. Each run replaces another CA.
fn directory(job: &Job<'_>, record: &Offboarding) -> Result<PathBuf, Failure> {
    let old = record.authorities.iter().flat_map(|it| it.chars().filter(char::is_ascii_hexdigit));
    Ok(job.found()?.dir.join(format!("jwt-{}", String::from_iter(old.take(8)))))
}

/// Without `--ssh`, the key is left to the operator.
pub(super) async fn replace(job: &mut Job<'_>, record: &Offboarding) -> Result<(), Failure> {
    let (spec, dir, disk) = (job.spec()?.spec, directory(job, record)?, &*job.environment.disk);
    let Some(method) = method(&spec).filter(|_| needs_ssh(&spec)) else { return Ok(()) };
    let is_started = dir.join(PRIVATE).exists();
    let Some(user) = job.arguments.ssh.clone() else {
        let ssh = ssh_user::option(&spec.name);
        let text = format!("some hosts may still have the old JWT key\nPass {ssh}");
        return if is_started { Err(Failure::new(USAGE, text)) } else { Ok(()) };
    };
    if !is_started {
        let key = TokenKey::generate(method).map_err(|it| Failure::failed(it.to_string()))?;
        let Some(key) = key else { return Ok(()) };
        disk.create_dir_all(&dir)?;
        disk::replace(disk, &dir.join(PUBLIC), key.public.as_bytes())?;
        disk::replace(disk, &dir.join(PRIVATE), key.private.as_bytes())?;
    }
    let mut copies = std::collections::BTreeSet::new();
    for (node, name) in spec.nodes.iter().flat_map(|node| [(node, PRIVATE), (node, PUBLIC)]) {
        let from = shown(&dir.join(name));
        copies.extend(option(node, name).map(|path| format!("--copy={from}={}:{path}", node.host)));
    }
    let words = ["apply", "--ssh", &user].into_iter().chain(copies.iter().map(String::as_str));
    job.step(&Vec::from_iter(words)).await?;
    job.step(&["restart", "--all"]).await
}

/// What the operator still has to do about the key.
pub(super) fn task(job: &Job<'_>, record: &Offboarding) -> Result<Option<String>, Failure> {
    let dir = directory(job, record)?;
    Ok(method(&job.spec()?.spec).map(|_| {
        if dir.join(PRIVATE).exists() {
            format!("The JWT key was replaced. Store the files in {}/ in place of your copy of the old key, because a rebuild needs them.", shown(&dir))
        } else {
            "Replace the key files that `auth-token` names on every host, and run `etcd-manager restart --all`. That key can sign a login for any user.".to_owned()
        }
    }))
}
