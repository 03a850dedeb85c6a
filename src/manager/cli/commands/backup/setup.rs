//! `backup setup`: adds encrypted off-host backups, with everything that a rebuild needs, to a running
//! cluster.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use ops::{
    backup_setup::{BackupSetup, SetupRequest},
    ca_archive::send,
    connect,
    host_files::{is_single_machine, secrets},
    outcome::{Failure, OK, Outcome, REFUSED},
    planning,
    provision::{
        enrol::{ledger::Ledger, tokens::shown},
        pending_rebuild,
        ssh::{self, Setup, SshOptions},
    },
    reporter::{Output, Reporter},
};
use pki::store::{AUTHORITY, GET_CA};
use tls::authority::KEY_FILE;
use tonic::transport::Channel;
use wire::agentpb::{CreateBackupRequest, agent_client::AgentClient};

use crate::{
    edit_spec::{self, EditArgs},
    options::{SshArgs, parsed::Parsed},
    ui::{Session, Ui, confirm},
};

/// How long the agents may take to store the rebuild kit after the backup.
const KIT_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(crate) struct SetupArgs {
    /// Object store (s3://BUCKET/PREFIX), or a directory that every host mounts from another machine
    #[arg(value_name = "URL|DIR")]
    destination: String,
    /// File with the object store's credentials, region and endpoint, for the hosts
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    #[command(flatten)]
    ssh: Parsed<SshArgs>,
    #[command(flatten)]
    how: EditArgs,
}

pub(super) async fn run(arguments: &SetupArgs, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let how = &arguments.how;
    let (agent_options, output) = (&how.request.agent_options, how.request.output);
    let base = edit_spec::base(how, session).await?;
    pending_rebuild::check_none(&base.before.spec, &*environment.disk)?;
    let ca = Ledger::find(&base.before.spec)?.map(|ledger| ledger.pki);
    if !base.has_file() {
        let text = "cannot set up backups here: run this command in the directory with the cluster's spec file, or pass --file";
        return Err(Failure::new(REFUSED, text));
    }
    let has_key = |dir: &PathBuf| environment.disk.exists(&dir.join(AUTHORITY).join(KEY_FILE));
    let ca = ca.filter(|dir| has_key(dir).unwrap_or(false));
    if ca.is_none() && (base.before.spec.pki.is_some() || send::is_enabled(&base.before.spec)) {
        return Err(Failure::new(
            REFUSED,
            format!("cannot set up backups without the CA\n{GET_CA}"),
        ));
    }
    let pki = ca.clone().unwrap_or_else(|| base.before.spec.source.with_file_name("pki"));
    let request = SetupRequest {
        destination: &arguments.destination,
        credentials_file: arguments.credentials_file.as_deref(),
        variables: &environment.variables,
        pki: &pki,
        has_ca: ca.is_some(),
    };
    let setup = BackupSetup::plan(&base.before, request, &*environment.disk)?;
    let after = &setup.after;
    setup.notes().for_each(|it| session.error(it));
    if how.dry_run {
        edit_spec::show(&base.diff(after, how), output, session);
        report_files(&setup, "would write", output, session);
        return Ok(Outcome::Done);
    }
    setup.check_replacement(&base.before.spec)?;
    setup.write(&*environment.disk)?;
    report_files(&setup, "wrote", output, session);
    if how.no_apply {
        base.save(after, how, session)?;
        note(&setup.advice(), output, session);
        manual_copies(&setup)
            .iter()
            .for_each(|it| session.error(&format!("Before you apply the spec: {it}")));
        return Ok(Outcome::Done);
    }
    Box::pin(prepare_hosts(&setup, arguments, session)).await?;
    confirm::before_edit(after, agent_options, session).await?;
    base.save(after, how, session)?;
    // Printed first, because backups are encrypted to the key even if a later step fails.
    if !session.is_step {
        note(&(setup.advice() + "\n"), output, session);
    }
    let outcome = Box::pin(base.apply(after.clone(), how, how.request.timeout, session)).await?.0?;
    if outcome.code() != OK {
        return Ok(outcome);
    }
    let mut agent = connect::require_agent(&after.spec, agent_options).await?;
    if let Some(pki) = &ca {
        // The apply only warns if it cannot store the CA.
        let sent = Box::pin(send::send(&mut agent, pki, &after.spec, session)).await;
        sent.map_err(|error| {
            Failure::failed(format!("cannot store the CA with the backups: {error}"))
        })?;
    }
    let outcome = Box::pin(back_up(&mut agent, output, session)).await;
    let disk = &*environment.disk;
    Box::pin(ops::provision::digests::record_reported(&mut agent, &after.spec, disk, session))
        .await;
    outcome
}

/// Takes a backup, and waits until the agents confirm that a rebuild has everything it needs.
async fn back_up(
    agent: &mut AgentClient<Channel>,
    output: Output,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let lines = agent.create_backup(CreateBackupRequest::default()).await?.into_inner();
    let interrupted = "interrupted; the agent continues the backup";
    let outcome = ui.follow_with_message(interrupted, lines, output).await?;
    if outcome.code() != OK {
        return Ok(outcome);
    }
    if let Some(summary) = send::await_kit(agent, KIT_MAX).await? {
        note(&format!("The cluster {summary}."), output, ui);
    }
    Ok(outcome)
}

/// Copies the secrets to the hosts, and checks that the cluster accepts the edited spec.
async fn prepare_hosts(
    setup: &BackupSetup,
    arguments: &SetupArgs,
    session: &mut Session,
) -> Result<(), Failure> {
    let environment = &*session.environment();
    let (request, after) = (&arguments.how.request, &setup.after);
    let refused = |text: String| {
        Failure::new(
            REFUSED,
            format!("{text}\nThe spec was not changed. Fix this, then run this command again"),
        )
    };
    let manual = manual_copies(setup).filter(|_| arguments.ssh.ssh.is_none());
    if let Some(text) = &manual
        && setup.files.iter().any(|it| it.is_new() && it.on_hosts.is_some())
    {
        return Err(refused(text.clone()));
    }
    // Only a file of `--copy` replaces the one on a host, as corrected credentials must.
    let mut options = SshOptions::clone(&arguments.ssh);
    for file in &setup.files {
        let in_spec = file.on_hosts.as_deref().filter(|it| secrets(&after.spec).contains(it));
        options.copy.extend(in_spec.map(|to| format!("{}={}", file.local.display(), to.display())));
    }
    let hosts = Setup::new(&after.spec, &options, &request.agent_options, request.output);
    Box::pin(ssh::prepare(hosts, session)).await?;
    let text = match planning::plan_of(after, &request.agent_options, environment).await {
        Ok(plan) if plan.refused || !plan.view().missing_binaries.is_empty() => {
            plan.text_for(session.is_verbose())
        }
        Err(failure) if failure.code == REFUSED => failure.text,
        planned => return planned.map(drop),
    };
    Err(refused(format!("{text}\n{}", manual.unwrap_or_default()).trim_end().to_owned()))
}

/// Instructions for an operator who does not use SSH, if the hosts need any files.
fn manual_copies(setup: &BackupSetup) -> Option<String> {
    let lines = setup.files.iter().filter_map(|it| {
        Some(format!("\n    {} to {}", shown(&it.local), it.on_hosts.as_ref()?.display()))
    });
    let lines: String = lines.collect();
    (!lines.is_empty() && !is_single_machine(&setup.after.spec)).then(|| {
        format!("every host needs these files. Pass --ssh USER, or copy them yourself, with mode 0600:{lines}")
    })
}

fn report_files(setup: &BackupSetup, verb: &str, output: Output, ui: &mut Ui) {
    for file in &setup.files {
        let verb = if file.is_new() { verb } else { "kept" };
        note(&format!("{verb} {}: {}", shown(&file.local), file.description), output, ui);
    }
}

fn note(text: &str, output: Output, ui: &mut Ui) {
    match output {
        Output::Text => ui.line(text),
        Output::Json => ui.error(text),
    }
}
