//! Creates join tokens.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use agent::enrol::{HostSetup, Secret, Token};
use pki::store::{GET_CA, Store};
use spec::{Binary, ClusterSpec, agent_file};

use super::ledger::{Ledger, unix_seconds};
use crate::{
    connect::ssh_user,
    environment::Environment,
    host_files::HostFiles,
    outcome::{Failure, REFUSED, USAGE},
    session::Session,
};

/// The default validity of a token.
pub(crate) const TTL: Duration = Duration::from_secs(24 * 60 * 60);

/// The directory of the hosts' certificates, unless the spec names one.
pub(crate) const PKI_DIR: &str = "/etc/etcd-manager/pki";

pub(crate) fn pki_dir(spec: &ClusterSpec) -> &Path {
    spec.pki.as_deref().unwrap_or_else(|| Path::new(PKI_DIR))
}

/// Whether the cluster's hosts get their certificates by enrolment.
pub fn enrols_hosts(spec: &ClusterSpec) -> bool {
    spec.renewal.is_some() || Ledger::of_agents(spec).is_some()
}

/// Creates and records a token for a host that has no working agent. Its earlier tokens stay valid
/// until it is enrolled. The host will allow `files` in addition to those of the spec.
pub(crate) fn token_for(
    spec: &ClusterSpec,
    host: &str,
    is_outside: bool,
    files: &[PathBuf],
    environment: &Environment,
) -> Result<Token, Failure> {
    let mut token = create(&ledger(spec)?, spec, host, (TTL, is_outside), environment)?;
    token.setup.files.get_or_insert_default().extend_from_slice(files);
    Ok(token)
}

/// Fails unless this machine can create tokens for the cluster.
pub fn check_can_enrol(spec: &ClusterSpec) -> Result<(), Failure> {
    ledger(spec).map(drop)
}

/// Provides a token file for a host that is being added, and prints how to use it. Does nothing
/// unless this machine enrols the cluster's hosts.
pub fn invite(spec: &ClusterSpec, host: &str, session: &mut Session) -> Result<(), Failure> {
    let Some(ledger) = Ledger::find(spec)?.filter(Ledger::is_in_use) else { return Ok(()) };
    let host = normal(host)?;
    // A former member may need `join --again`. Enrolment asks the host, and prints the right command.
    let is_new =
        ledger.read(&*session.environment.disk, &host)?.is_none_or(|it| it.issuer.is_none());
    if ensure_file(&ledger, spec, &host, &session.environment)? && is_new {
        let file = shown(&ledger.token_file(&host));
        let join = join_over_ssh(spec, &host);
        session.error(&format!("created a join token for {host}. To use it:\n    {join} < {file}"));
    }
    Ok(())
}

/// The command that runs `join` on a host, with the token on standard input.
pub(super) fn join_over_ssh(spec: &ClusterSpec, host: &str) -> String {
    let user = ssh_user::known(&spec.name).unwrap_or_else(|| "root".to_owned());
    // Red Hat's sudo does not search /usr/local/bin, and its /etc/profile does not add it.
    let program = if user == "root" { "etcd-manager" } else { "sudo '$(command -v etcd-manager)'" };
    format!("ssh {}@{} {program} join", base::shell::word(&user), spec::tls::bare(host))
}

/// Writes the host's token file unless it holds a usable token. Returns whether it was written.
pub fn ensure_file(
    ledger: &Ledger,
    spec: &ClusterSpec,
    host: &str,
    environment: &Environment,
) -> Result<bool, Failure> {
    if has_current_file(ledger, spec, host, environment) {
        return Ok(false);
    }
    let token = create(ledger, spec, host, (TTL, true), environment)?;
    ledger.save_token(&*environment.disk, &token)?;
    Ok(true)
}

/// Whether the host's token file is still usable, and was not made obsolete by an edit of the spec
/// or by a CA rotation.
pub(super) fn has_current_file(
    ledger: &Ledger,
    spec: &ClusterSpec,
    host: &str,
    environment: &Environment,
) -> bool {
    let token = ledger.usable_token(&*environment.disk, host, environment.clock.wall());
    let trusted =
        || Store::open(environment.disk.clone(), &ledger.pki, &*environment.clock)?.trusted();
    token.is_some_and(|token| {
        token.cluster == spec.name
            && token.port == spec.agent.port
            && token.setup == setup(ledger, spec, host, environment)
            && trusted().is_ok_and(|bundle| bundle == token.ca)
    })
}

pub fn ledger(spec: &ClusterSpec) -> Result<Ledger, Failure> {
    let name = &spec.name;
    Ledger::find(spec)?.ok_or_else(|| {
        let reason = if spec.pki.is_none() {
            "its spec does not have `mode = \"managed\"` under [tls]".to_owned()
        } else {
            format!("its CA is not on this machine\n{GET_CA}")
        };
        Failure::new(REFUSED, format!("cannot create a join token for cluster {name}: {reason}"))
    })
}

/// With `is_outside`, the host is not in the cluster, so any issuer that it still has is obsolete.
pub fn create(
    ledger: &Ledger,
    spec: &ClusterSpec,
    host: &str,
    (ttl, is_outside): (Duration, bool),
    environment: &Environment,
) -> Result<Token, Failure> {
    let host = normal(host)?;
    let store = Store::open(environment.disk.clone(), &ledger.pki, &*environment.clock)?;
    store.signing_authority()?;
    let last = ledger.read(&*environment.disk, &host)?.and_then(|record| record.issuer);
    // A rotation or a renewal may have replaced the issuer since the host was last seen.
    let signed = pki::store::leaf(&store.issuer_file(&host));
    let last = last.map(|seen| signed.map_or(seen, |issuer| base::hex(&issuer.serial)));
    let token = Token {
        replaces: last.filter(|_| is_outside),
        cluster: spec.name.clone(),
        port: spec.agent.port,
        expires: unix_seconds(store.now).saturating_add(ttl.as_secs()),
        ca: store.trusted()?,
        secret: Secret::generate(),
        setup: setup(ledger, spec, &host, environment),
        host,
    };
    ledger.update(&*environment.disk, &token.host, |record| record.add(&token))?;
    Ok(token)
}

/// Validates a host from the command line, and returns it in the spec's spelling.
pub fn normal(host: &str) -> Result<String, Failure> {
    agent_file::normal_host(host).ok_or_else(|| {
        let text = format!(
            "invalid host {host:?}: give an IP address or a host name, without a user or port"
        );
        Failure::new(USAGE, text)
    })
}

/// Collects what the spec needs from a host. One that has no node yet is assumed to resemble the
/// others.
fn setup(ledger: &Ledger, spec: &ClusterSpec, host: &str, environment: &Environment) -> HostSetup {
    let mut setup = HostSetup {
        pki: pki_dir(spec).to_owned(),
        user: spec.user.clone(),
        data_roots: vec![spec.dir.clone(), spec.log.dir.clone()],
        ..HostSetup::default()
    };
    let mut files = HostFiles::of(&ledger.pki).attachments(&*environment.disk, spec);
    let is_known = spec.nodes.iter().any(|node| node.host == host);
    for node in spec.nodes.iter().filter(|node| !is_known || node.host == host) {
        // A data directory is archived alongside itself, so its parent must be allowed.
        let dirs = std::iter::once(&node.data_dir).chain(&node.wal_dir);
        setup.data_roots.extend(dirs.map(|dir| {
            dir.parent().filter(|parent| parent.parent().is_some()).unwrap_or(dir).to_owned()
        }));
        if let Binary::Path(binary) = &node.binary {
            setup.binaries.push(binary.clone());
        }
        files.extend(spec::files_read(spec, node));
        let variables = node.environment.keys().filter(|name| !name.starts_with("EM_"));
        setup.environment.extend(variables.cloned());
    }
    if let Some(backup) = &spec.backup {
        setup.data_roots.extend(backup.to.iter().chain(&backup.scratch).cloned());
    }
    let hooks = [&spec.running.before, &spec.running.after, &spec.recovery.fence];
    setup.hooks.extend(hooks.into_iter().flatten().map(|hook| hook.program.clone()));
    files.retain(|file| !file.starts_with(&setup.pki));
    for paths in
        [setup.files.insert(files), &mut setup.data_roots, &mut setup.binaries, &mut setup.hooks]
    {
        paths.sort();
        paths.dedup();
    }
    setup.environment.sort();
    setup.environment.dedup();
    setup
}

/// A path as one shell word, relative to the working directory if it is below it.
pub fn shown(path: &Path) -> String {
    let here = std::env::current_dir().unwrap_or_else(|_| PathBuf::new());
    let text = path.strip_prefix(here).unwrap_or(path).to_string_lossy();
    base::shell::word(&text)
}
