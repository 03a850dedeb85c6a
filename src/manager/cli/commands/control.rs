//! `control recover`: re-forms the control group after most agents are lost, or resolves a split
//! group. Shows the situation, asks for confirmation and waits for the new group.

use std::time::Duration;

use agent::GroupVerdict;
use clap::{Args, Subcommand};
use ops::{
    connect,
    control_group::Group,
    outcome::{Failure, Outcome, REFUSED},
    provision::{
        enrol,
        ssh::{self, Setup},
    },
    reporter::{Output, Reporter},
};
use spec::ClusterSpec;

use crate::{
    options::{self, AgentArgs, SpecArgument, SshArgs, output_format, parsed::Parsed},
    ui::{Session, Ui},
};

const JOINS: &str = "This host's control group will be dissolved. Its agents will join the newer \
                     group and use that group's spec. Data written only on this side of the \
                     split will remain only in the archives.";

#[derive(Debug, Args)]
pub(crate) struct Control {
    #[command(subcommand)]
    pub(crate) command: ControlCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ControlCommand {
    /// Re-form the control group after most agents are permanently lost
    ///
    /// The agents need a majority to make decisions. If most have lost their state directories or
    /// hosts, the agent with the newest records starts a new group and the other reachable agents
    /// join it. Nodes keep running. Without --lost, reinstalled hosts are enrolled first.
    ///
    /// If `status` reports a split control group, this command makes the local group join the newer
    /// one.
    ///
    /// Asks you to type the cluster's name. See docs/operations/recover-control-group.md.
    Recover(Recover),
}

#[derive(Debug, Args)]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    /// Show which agents answer and what would happen, and change nothing
    #[arg(long, conflicts_with = "ssh")]
    pub(crate) dry_run: bool,
    /// Confirm that this host is permanently off and will be wiped before it boots again.
    /// Repeatable. Refused if the host answers
    #[arg(long = "lost", value_name = "HOST", num_args = 1.., conflicts_with = "ssh")]
    pub(crate) confirm_lost: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) yes: bool,
    /// How long to wait for the reachable agents to join; they keep joining afterwards
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    /// Output format; docs/operations/recovery.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
    #[command(flatten)]
    ssh: Parsed<SshArgs>,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
}

pub(crate) async fn run(arguments: &Control, session: &mut Session) -> Result<Outcome, Failure> {
    match &arguments.command {
        ControlCommand::Recover(arguments) => recover(arguments, session).await,
    }
}

async fn recover(arguments: &Recover, session: &mut Session) -> Result<Outcome, Failure> {
    let mut file = arguments.spec.file();
    let lost = options::split_names(&arguments.confirm_lost, &mut file);
    let spec =
        Box::pin(connect::current_spec_despite_errors(&file, &arguments.agent_options)).await?;
    if lost.is_empty() && !arguments.dry_run {
        Box::pin(enrol_reinstalled(&spec, arguments, session)).await?;
    }
    let group = Group::inspect(&spec, &lost, &arguments.agent_options).await?;
    let found = &group.found;
    match arguments.output {
        Output::Json => session.line(&found.json),
        Output::Text => session.line(found.text.trim_end()),
    }
    if GroupVerdict::Majority.is(&found.verdict) {
        return Ok(Outcome::Done);
    }
    if !found.refused.is_empty() {
        return Err(Failure::new(REFUSED, found.refused.clone()));
    }
    let joins = GroupVerdict::Join.is(&found.verdict);
    if !GroupVerdict::Successor.is(&found.verdict) && !joins {
        return Err(Failure::new(
            REFUSED,
            "the control group cannot be recovered now; nothing was changed",
        ));
    }
    if arguments.dry_run {
        return Ok(Outcome::Done);
    }
    if !arguments.yes {
        if joins {
            session.error(JOINS);
        } else {
            announce(&lost, session);
        }
        if !session.can_ask() {
            let text = "nothing was changed: cannot ask for confirmation without a terminal; pass `--yes` to continue";
            return Err(Failure::new(REFUSED, text));
        }
        let what =
            if joins { "dissolve the local control group" } else { "recover the control group" };
        session.confirm_name(&spec.name, None, what)?;
    }
    let number = group.begin().await?;
    if joins {
        session.error("this agent is joining the newer group; run `etcd-manager status` to follow its progress");
        return Ok(Outcome::Done);
    }
    session.error(&format!(
        "the agent on {} is starting control group {number:x}",
        found.successor_host
    ));
    group.await_agents(number, arguments.timeout).await?;
    session.error(
        "the control group is recovered; if the etcd cluster itself has no quorum, run `etcd-manager recover`",
    );
    Ok(Outcome::Done)
}

/// Enrols reinstalled hosts, so that their agents can report the loss of their state.
async fn enrol_reinstalled(
    spec: &ClusterSpec,
    arguments: &Recover,
    session: &mut Session,
) -> Result<(), Failure> {
    let agent_options = &arguments.agent_options;
    let setup = Setup::new(spec, &arguments.ssh, agent_options, arguments.output);
    let prepared = Box::pin(ssh::prepare(setup, session)).await?;
    let waiting = Box::pin(enrol::waiting(spec, agent_options, &session.environment)).await;
    let has_waiting = waiting.is_ok_and(|hosts| !hosts.is_empty());
    if has_waiting
        && let Err(failure) = Box::pin(enrol::complete(spec, agent_options, session)).await
    {
        // The agents decide whether the recovery needs that host.
        session.warning(&failure.text);
    } else if has_waiting || prepared.has_work() {
        session.error("the hosts are set up, and stay so even if the recovery does not proceed");
    }
    Ok(())
}

fn announce(lost: &[String], ui: &mut Ui) {
    ui.error(
        "The old control group will be abandoned permanently. Nodes keep running and no data is \
         changed. Never restore the lost agents' state directories: the old group could run \
         alongside the new one.",
    );
    if !lost.is_empty() {
        ui.error(&format!(
            "You confirm that {} is permanently off and will be wiped before it boots again. Otherwise two control groups may manage the same nodes.",
            lost.join(", ")
        ));
    }
}
