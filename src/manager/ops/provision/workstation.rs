//! Creates a new cluster's CA, operator credentials and context on this machine.

use std::path::{Path, PathBuf};

use pki::store::{AUTHORITY, PEOPLE, Store, leaf};
use spec::{ClusterSpec, tls::BUNDLE_FILE};

use crate::{
    connect::context::{self, Context},
    environment::Environment,
    host_files::HostFiles,
    outcome::{Failure, REFUSED},
    own_certificate::{OwnCertificate, operator},
    provision::enrol::{ledger::Ledger, tokens::shown},
};

/// The name in the operator's certificate.
pub const OPERATOR: &str = "admin";

/// Creates the CA in `pki` next to the spec, the operator's credentials and the context. Keeps
/// those that exist, and writes nothing if the CA or the context belongs to another cluster.
pub fn set_up_workstation(spec: &ClusterSpec, environment: &Environment) -> Result<(), Failure> {
    let pki = spec.source.with_file_name("pki");
    let context = context_of(spec, &pki, OPERATOR);
    check_authority(&spec.name, &pki)?;
    check_context(&context)?;
    let store = Store::open(environment.disk.clone(), &pki, &*environment.clock)?;
    store.create(&spec.name)?;
    store.issue(&operator(OPERATOR, false))?;
    context::save(&context)
}

/// Makes a recovered PKI directory that of the cluster's context, which is created unless `old` is one.
/// The operator `name` keeps her files unless they are in another PKI directory. Returns the path of
/// her certificate.
pub(crate) fn take_up(
    spec: &ClusterSpec,
    store: &Store,
    old: Option<&Context>,
    name: &str,
) -> Result<PathBuf, Failure> {
    let own = old.and_then(|it| OwnCertificate::of(it.credentials())).filter(|it| it.name == name);
    let mut context =
        Context { ssh: old.and_then(|it| it.ssh.clone()), ..context_of(spec, &store.dir, name) };
    // An expired CA is recovered only to be replaced, which issues the certificate.
    let can_sign = pki::store::expired_ca(&store.authority_file(), store.now).is_none();
    if let Some((old, own)) = old.zip(own.as_ref())
        && old.pki.as_ref().is_none_or(|pki| !own.file().starts_with(pki))
    {
        (context.cert, context.key, context.cacert) =
            (old.cert.clone(), old.key.clone(), old.cacert.clone());
    } else if can_sign && OwnCertificate::of(context.credentials()).is_none() {
        store.issue(&operator(name, true))?;
    }
    let current = OwnCertificate::of(context.credentials()).filter(|_| can_sign);
    current.iter().try_for_each(|own| own.update(store))?;
    let file = context.cert.clone().unwrap_or_default();
    context::change(|contexts| {
        contexts.all.retain(|it| it.name != context.name);
        contexts.current = Some(context.name.clone());
        contexts.all.push(context);
        Ok(())
    })?;
    Ok(file)
}

/// Finds this machine's copies of the hosts' secrets.
pub(crate) fn copies_of(spec: &ClusterSpec) -> Result<HostFiles, Failure> {
    Ok(HostFiles::of(&pki_of(spec)?))
}

pub(crate) fn pki_of(spec: &ClusterSpec) -> Result<PathBuf, Failure> {
    Ok(Ledger::find(spec)?.map_or_else(|| spec.source.with_file_name("pki"), |it| it.pki))
}

fn context_of(spec: &ClusterSpec, pki: &Path, operator: &str) -> Context {
    let credentials = pki.join(PEOPLE).join(operator);
    Context {
        name: spec.name.clone(),
        cluster: None,
        agents: spec.nodes.iter().map(|it| format!("{}:{}", it.host, spec.agent.port)).collect(),
        cert: Some(credentials.join("client.pem")),
        key: Some(credentials.join("client-key.pem")),
        cacert: Some(credentials.join(BUNDLE_FILE)),
        pki: Some(pki.to_owned()),
        spec: Some(spec.source.clone()),
        ssh: None,
    }
}

/// Fails if the PKI directory holds the CA of another cluster, whose members would then be trusted.
fn check_authority(name: &str, pki: &Path) -> Result<(), Failure> {
    let file = pki.join(AUTHORITY).join(BUNDLE_FILE);
    if !file.exists() || leaf(&file)?.common_name.starts_with(&format!("{name} CA ")) {
        return Ok(());
    }
    let text = format!(
        "{} holds the CA of another cluster, so nothing was written. Run `init` in another directory",
        shown(pki)
    );
    Err(Failure::new(REFUSED, text))
}

fn check_context(new: &Context) -> Result<(), Failure> {
    let real = |pki: &Option<PathBuf>| {
        pki.as_ref().map(|pki| pki.canonicalize().unwrap_or_else(|_| pki.clone()))
    };
    if context::load()?.find(&new.name).is_none_or(|old| real(&old.pki) == real(&new.pki)) {
        return Ok(());
    }
    let text = format!(
        "you already have a context for another cluster named {0}, so nothing was written. Choose \
         another name, or run `etcd-manager context rename {0} NEW` or `etcd-manager context remove {0}` first",
        new.name
    );
    Err(Failure::new(REFUSED, text))
}
