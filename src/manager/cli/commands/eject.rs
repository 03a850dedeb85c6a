//! `eject`: leaves the cluster running under plain systemd units.

use std::{path::PathBuf, time::Duration};

use clap::{ArgGroup, Args};
use host::problem::ProblemCode;
use ops::{
    connect,
    host_files::HostFiles,
    outcome::{Failure, Outcome, REFUSED},
    provision::{
        eject::{Plan, manual},
        ssh::{
            ejection::{Ejection, release},
            shell::user_name,
        },
    },
    reporter::Reporter,
};
use pki::store::AUTHORITY;
use tls::authority::KEY_FILE;

use crate::{
    certificates::locate::PkiDirArgs,
    options::{AgentArgs, SpecOption, parsed::Parsed},
    requests::require_applied,
    ui::Session,
};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("method").required(true))]
pub(crate) struct Eject {
    /// Log in as root, or as a user who may use sudo
    #[arg(long, value_name = "USER", value_parser = user_name, group = "method")]
    ssh: Option<String>,
    /// Only write each host's units, environment files and instructions to this new directory
    #[arg(long, value_name = "DIR", group = "method")]
    write: Option<PathBuf>,
    /// Only stop managing the cluster, once you have installed the files of --write
    #[arg(long, group = "method")]
    release: bool,
    /// Check the cluster and the hosts, but change nothing
    #[arg(long, conflicts_with_all = ["write", "release"])]
    dry_run: bool,
    /// Confirm with the cluster's name instead of at a prompt
    #[arg(long, value_name = "NAME", conflicts_with_all = ["write", "release"])]
    confirm: Option<String>,
    /// Time limit for each member to become healthy
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    spec: SpecOption,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
}

pub(crate) async fn run(arguments: &Eject, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let (file, agent_options) = (&arguments.spec.file, &arguments.agent_options);
    let ejection = arguments.ssh.as_deref().map(|user| Ejection {
        user,
        confirm: arguments.confirm.as_ref(),
        timeout: arguments.timeout,
        is_dry_run: arguments.dry_run,
    });
    // The file names the cluster for `--yes`, and its hosts once the agents have released it.
    if ejection.is_some() && connect::is_missing(file) {
        let text = "cannot eject without a spec file. Pass --file, or run `etcd-manager spec > cluster.toml` first";
        return Err(Failure::new(REFUSED, text));
    }
    let mut agent = Box::pin(connect::agent_for(file, agent_options)).await?;
    let Some(lineage) = connect::lineage(&mut agent).await? else {
        let unmanaged = || Failure::new(REFUSED, "cannot eject: the agents manage no cluster");
        let ejection = ejection.ok_or_else(unmanaged)?;
        Box::pin(ejection.resume(&spec::load(file)?.spec, session)).await?;
        return Ok(Outcome::Done);
    };
    let applied = require_applied(&mut agent).await?;
    let applied = spec::parse(applied.source.as_ref(), &applied.text)?;
    let plan = Plan::of(&applied.spec, &lineage)?;
    if applied.spec.pki.is_some() && !keep_ca_key(arguments, session)? {
        let advice = if applied.spec.backup.as_ref().is_some_and(|it| it.include_ca) {
            match arguments.write {
                Some(_) => {
                    "To write it to `pki/ca`, run this command with --offline-key FILE and a new directory"
                }
                None => "Pass --offline-key FILE to write it to `pki/ca`",
            }
        } else {
            "Get `pki/ca` from the machine that has it"
        };
        session.warning(&format!(
            "the CA's key was not found on this machine, and you need it to renew the members' certificates. {advice}"
        ));
    }
    if let Some(ejection) = ejection {
        Box::pin(ejection.run(&mut agent, &applied, plan, session)).await?;
        return Ok(Outcome::Done);
    }
    let report = connect::status(&mut agent).await?;
    if let Some(dir) = &arguments.write {
        for file in manual::write(&plan, &report, dir, &*environment.disk)? {
            session.line(&format!("wrote {}", file.display()));
        }
        session.line("The cluster is still managed. Follow these instructions to eject it.");
    } else if arguments.release && report.has(&ProblemCode::EjectUnfinished) {
        Box::pin(release(&mut agent, &applied, session)).await?;
    } else {
        let text = "cannot release the cluster: no agent reports a plain unit. Install the files of `eject --write`, and try again after 10 seconds";
        return Err(Failure::new(REFUSED, text));
    }
    Ok(Outcome::Done)
}

/// Returns whether the CA's key is available. One from `--offline-key` is written to disk with the
/// hosts' secrets, because the cluster will no longer store them.
fn keep_ca_key(arguments: &Eject, session: &mut Session) -> Result<bool, Failure> {
    let environment = &*session.environment();
    let spec = Some(arguments.spec.file.clone()).filter(|file| !connect::is_missing(file));
    let context = arguments.agent_options.tls.context.clone();
    let Ok(found) = (PkiDirArgs { dir: None, spec, context }).find() else { return Ok(false) };
    let file = found.dir.join(AUTHORITY).join(KEY_FILE);
    let Ok(key) = disk::read(&*environment.disk, &file) else { return Ok(false) };
    if !file.exists() && !arguments.dry_run {
        // Without them, a cluster that is adopted again could not store its CA.
        let copies = HostFiles::of(&found.dir);
        found.spec.iter().try_for_each(|it| copies.save(&*environment.disk, it))?;
        disk::replace(&disk::RealDisk, &file, &key)?;
        session.error(&format!("wrote {}: the CA's key; keep a safe copy", file.display()));
    }
    Ok(true)
}
