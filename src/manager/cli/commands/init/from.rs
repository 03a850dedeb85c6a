//! `init --from`: recovers a cluster's spec and CA from its backups. With hosts, it prepares a rebuild.

use std::{path::Path, sync::Arc, time::Duration};

use ops::{
    certificates::{self, Contact},
    connect::{
        self,
        options::{AgentOptions, TlsOptions},
    },
    outcome::{Failure, Outcome},
    provision::enrol::tokens::shown,
    rebuild::{source::SourceRequest, workstation::Recovered},
    reporter::Reporter,
};
use pki::store::{AUTHORITY, is_keyless};
use similar::TextDiff;
use spec::Loaded;

use super::write_spec;
use crate::ui::{Session, confirm};

pub(super) async fn run(
    request: &SourceRequest<'_>,
    file: &Path,
    (hosts, operator): (&[String], Option<&str>),
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let is_default = file == Path::new(connect::DEFAULT);
    let file = std::path::absolute(file)?;
    let mut recovered = Recovered::read(request, &file, hosts, environment)?;
    recovered.source.warnings.iter().for_each(|text| session.warning(text));
    session.warnings(&recovered.loaded.warnings);
    review(&recovered, session)?;
    // The times of files lag behind the clock by up to a tick.
    let started = environment.clock.wall() - Duration::from_millis(20);
    let (environment, certificate) = &Box::pin(recovered.write(operator, environment)).await?;
    let mut rows = Vec::new();
    let mut report = |is_new: bool, path: &Path, what: &str| {
        let verb = if is_new { "wrote" } else { "kept" };
        rows.push(vec![verb.to_owned(), shown(path), what.to_owned()]);
    };
    // The spec comes last, so that `apply` cannot find it without the record of the rebuild.
    let (text, own) = (&recovered.loaded.text, recovered.own_text.as_ref());
    match own {
        None => write_spec(&file, text, environment)?,
        Some(own) if own == text => {}
        Some(own) => disk::replace_keeping(&file, own.as_bytes(), text.as_bytes())?,
    }
    report(own != Some(text), &file, "the spec");
    if let Some(dir) = certificate.as_deref().and_then(Path::parent) {
        let what =
            if is_keyless(&recovered.pki) { "the CA's records" } else { "the CA and its records" };
        report(true, &recovered.pki.join(AUTHORITY), what);
        let modified = certificate.as_deref().and_then(|it| it.metadata().ok()?.modified().ok());
        modified.iter().for_each(|at| report(*at >= started, dir, "your credentials"));
        connect::context::path().iter().for_each(|path| report(true, path, "your contexts"));
    }
    session.print(&base::table(&rows));
    recovered.gaps(environment)?.iter().for_each(|text| session.warning(text));
    let users = &recovered.loaded.spec.accounts.users;
    if let Some(name) = operator.filter(|it| !users.is_empty() && !users.contains_key(*it)) {
        session.warning(&format!(
            "the spec has no etcd user {name}. To use `ctl`, run `etcd-manager user add {name} --role root` once the cluster serves"
        ));
    }
    if hosts.is_empty() {
        session.environment = Arc::new(environment.clone());
        Box::pin(check_cluster(&recovered.loaded, session)).await;
        return Ok(Outcome::Done);
    }
    let ssh = connect::ssh_user::option(&recovered.loaded.spec.name);
    let option = if is_default { String::new() } else { format!(" --file {}", shown(&file)) };
    session.line(&format!(
        "\nNo host has been changed. Review the spec, then rebuild the cluster:\n\n    \
         etcd-manager restore{option} {ssh} --offline-key {}\n\n\
         Without SSH, run `etcd-manager join` on each host with its token from {}, and omit --ssh.",
        request.key_file.map_or_else(|| "FILE".to_owned(), shown),
        shown(&recovered.pki.join("tokens"))
    ));
    Ok(Outcome::Done)
}

/// Shows the stored settings, and obtains a confirmation. A script needs none for its own spec file.
fn review(recovered: &Recovered, session: &mut Session) -> Result<(), Failure> {
    let spec = &recovered.loaded.spec;
    session.line(&format!(
        "Found cluster {} in {}:",
        spec.name,
        recovered.source.store.dir().display()
    ));
    recovered
        .review()
        .iter()
        .for_each(|(name, value)| session.line(&format!("  {name:17} {value}")));
    if let Some(stored) = &recovered.other_text {
        let (file, diff) =
            (shown(&spec.source), TextDiff::from_lines(stored, &recovered.loaded.text));
        let diff = diff.unified_diff().header("the stored spec", &file).to_string();
        let diff = Vec::from_iter(diff.lines().map(agent::escape_controls)).join("\n");
        session.warning(&format!("{file} differs from the stored spec, and is used instead of it:\n{diff}\nIf the file is outdated, update it, for example with `git pull`, and run this command again"));
    }
    session.line(if recovered.own_text.is_some() {
        "The settings are those of your spec file.\n"
    } else {
        "Anyone with write access to the backups could have changed these settings.\n"
    });
    // A host could obtain the CA by adding its own recipient to the stored spec.
    let shares_ca = recovered.fingerprint.is_some() && !recovered.other_recipients().is_empty();
    if session.assumes_yes() || !session.can_ask() && recovered.own_text.is_some() && !shares_ca {
        return Ok(());
    }
    if shares_ca {
        session.error("The stored spec has other recipients, which could decrypt the CA.");
    }
    confirm::require("Are these settings yours?", session)
}

/// Compares the recovered spec with the running cluster's, and registers the new operator certificate.
async fn check_cluster(loaded: &Loaded, session: &mut Session) {
    let options = AgentOptions { agent: None, tls: TlsOptions::default() };
    let Loaded { spec, text, .. } = loaded;
    if let Some(mut agent) = connect::find_agent(spec, &options).await
        && let Ok(Some(applied)) = connect::applied_spec(&mut agent, "").await
    {
        certificates::register(&mut agent, &spec.source, Contact::Reading, session).await;
        if applied.text != *text {
            session.warning("the applied spec differs from your file. Compare it with the output of `etcd-manager spec` before the next `apply`");
        }
        return session.line(&format!(
            "\nThis machine manages cluster {} again. Your earlier credentials are not revoked; if they were stolen, see docs/operations/rebuild.md#stolen-machines.",
            spec.name
        ));
    }
    session.warning("no agent of the cluster answers; `etcd-manager status` shows why. If the hosts are lost too, do not run `apply`, which creates an empty cluster. Follow docs/handbook/disasters.md#all-hosts-are-lost instead");
}
