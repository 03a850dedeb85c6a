//! `apply`: creates or updates the cluster to match the spec.

use std::time::Duration;

use clap::Args;
use ops::{
    connect::{self, CurrentSpec},
    outcome::{Failure, NO_AGENT, OK, Outcome, REFUSED},
    provision::{
        pending_rebuild,
        ssh::{self, Setup},
    },
    reporter::Output,
};
use spec::Loaded;

use crate::{
    apply_spec::{ApplySettings, apply_loaded, current, preview},
    options::{AgentArgs, SpecArgument, SshArgs, output_format, parsed::Parsed},
    ui::{Session, Ui, confirm},
};

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct Apply {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    /// Show the plan, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Apply only if the current spec revision (see `plan`) is this one. Guards against
    /// concurrent changes
    #[arg(long, value_name = "REVISION", conflicts_with = "dry_run")]
    pub(crate) expect: Option<u64>,
    /// Accept a spec that undoes later revisions on purpose, as after `git revert`
    #[arg(long)]
    revert: bool,
    /// Start no new steps after this duration; finish the current step and list the rest [default:
    /// from the spec, else none]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub(crate) deadline: Option<Duration>,
    /// Do not wait for a maintenance window
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) now: bool,
    /// Time limit [default: 5m without progress, plus the deadline]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
    #[command(flatten)]
    ssh: Parsed<SshArgs>,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
}

pub(crate) async fn run(apply: &Apply, session: &mut Session) -> Result<Outcome, Failure> {
    let CurrentSpec { loaded, revision, .. } =
        current(&apply.spec.file(), &apply.agent_options, session).await?;
    pending_rebuild::check_none(&loaded.spec, &*session.environment.disk)?;
    let setup = Setup::new(&loaded.spec, &apply.ssh, &apply.agent_options, apply.output);
    if apply.revert {
        confirm::allow_revert(&loaded, session);
    }
    if apply.dry_run {
        return Box::pin(preview(&loaded, setup, false, session)).await;
    }
    let expect = apply.expect.or(revision);
    if apply.ssh.ssh.is_some() || apply.expect.is_some() || loaded.spec.running.protect {
        Box::pin(check_before_setup(&loaded, expect, apply, session)).await?;
    }
    let prepared = Box::pin(ssh::prepare(setup, session)).await?;
    let how = ApplySettings {
        timeout: apply.timeout,
        output: apply.output,
        agent_options: &apply.agent_options,
        expect,
        deadline: apply.deadline,
        now: apply.now,
    };
    let spec = loaded.spec.clone();
    let result = Box::pin(apply_loaded(loaded, how, session)).await;
    let is_done = result.as_ref().is_ok_and(|outcome| outcome.code() == OK);
    if !(is_done && session.is_step) {
        prepared.conclude(&spec, is_done, apply.output, session);
    }
    result
}

/// If the cluster answers, checks the expected revision and asks for confirmation before `--ssh`
/// or an enrolment changes any host. [`apply_loaded`] repeats both checks, but does not ask twice.
async fn check_before_setup(
    loaded: &Loaded,
    expect: Option<u64>,
    apply: &Apply,
    ui: &mut Ui,
) -> Result<(), Failure> {
    let Some(mut agent) = connect::find_agent(&loaded.spec, &apply.agent_options).await else {
        if expect > Some(0) && apply.ssh.ssh.is_some() && loaded.spec.running.protect {
            let text = "no agent answers, so `--expect` cannot be checked; no host was changed\n\
                Start an agent, or run the command without `--expect`";
            return Err(Failure::new(NO_AGENT, text));
        }
        return Ok(());
    };
    let Ok(Some(applied)) = connect::applied_spec(&mut agent, "").await else { return Ok(()) };
    // A repeated command finds its own spec recorded; the agent decides whether it may resume.
    let is_recorded = applied.text == loaded.text;
    let is_stale = |base: &u64| {
        *base != applied.revision && !(is_recorded && base.checked_add(1) == Some(applied.revision))
    };
    if let Some(base) = expect.filter(is_stale) {
        let text = format!(
            "the spec is at revision {}, not {base}; no host was changed\n\
             Review `etcd-manager plan` again",
            applied.revision
        );
        return Err(Failure::new(REFUSED, text));
    }
    confirm::before_setup(&mut agent, &applied, loaded, ui).await
}
