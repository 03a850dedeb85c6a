//! `readdress`: shows a change of the hosts' addresses, asks for confirmation and carries it out.

use std::{io, time::Duration};

use clap::Args;
use ops::{
    outcome::{Failure, OK, Outcome, REFUSED},
    provision::{
        readdress::{self, on_host},
        ssh::shell::user_name,
    },
    reporter::{Output, Reporter},
};
use similar::TextDiff;

use crate::{
    apply_spec::{ApplySettings, apply_loaded},
    options::{AgentArgs, SpecArgument, parsed::Parsed},
    ui::Session,
};

const PLAN: &str = "Plan: stop all nodes, move the agents, and rebuild the members from the newest log with this spec. The old data directories are archived. The cluster gets a new ID and a higher revision, so clients must restart their watches.";
const WARNING: &str = "Copies of machines look like machines that have moved. If these hosts are copies and the originals run, two clusters accept writes.";

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "they are command-line flags")]
pub(crate) struct Readdress {
    #[command(flatten)]
    spec: SpecArgument,
    /// Log in to the new addresses as this user, who is root or may use sudo
    #[arg(long, value_name = "USER", value_parser = user_name, default_value = "root")]
    ssh: String,
    /// Check the hosts and show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Confirm that the machines at the old addresses will never run this cluster again. --yes does
    /// not imply this
    #[arg(long)]
    confirm_old_hosts_gone: bool,
    /// How long to wait for the members to be rebuilt; the agents continue afterwards
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
    timeout: Duration,
    // Runs one step, which arrives on standard input, on this host.
    #[arg(long, hide = true)]
    on_host: bool,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
}

pub(crate) async fn run(arguments: &Readdress, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    if arguments.on_host {
        session.line(&on_host::answer(&io::read_to_string(io::stdin())?, environment).await);
        return Ok(Outcome::Done);
    }
    let (new, agent_options) = (spec::load(&arguments.spec.file())?, &arguments.agent_options);
    session.warnings(&new.warnings);
    let checked = readdress::Readdress::check(&new, &arguments.ssh, agent_options, session);
    let change = Box::pin(checked).await.map_err(|Failure { code, text, .. }| {
        Failure::new(code, format!("{text}\nno host was changed"))
    })?;
    if let Some(old) = &change.old {
        session.print(
            &TextDiff::from_lines(&old.text, &new.text)
                .unified_diff()
                .context_radius(1)
                .to_string(),
        );
        session.line(PLAN);
    } else {
        session.line("the agents already have these addresses");
    }
    if arguments.dry_run {
        return Ok(Outcome::Done);
    }
    if change.old.is_some() && !arguments.confirm_old_hosts_gone {
        session.error(WARNING); // R1
        if !session.confirm("Are the machines at the old addresses permanently gone?")? {
            let text =
                "no host was changed; to confirm without a prompt, pass `--confirm-old-hosts-gone`";
            return Err(Failure::new(REFUSED, text));
        }
    }
    let outcome = Box::pin(change.run(arguments.timeout, session)).await?;
    if outcome.code() != OK {
        return Ok(outcome);
    }
    let how = ApplySettings {
        timeout: None,
        output: Output::Text,
        agent_options,
        expect: None,
        deadline: None,
        now: true,
    };
    Box::pin(apply_loaded(new.clone(), how, session)).await
}
