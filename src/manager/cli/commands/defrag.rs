//! `defrag`: asks the leader agent to defragment every member.

use agent::StatusReport;
use clap::Args;
use host::MemberReport;
use ops::{
    connect,
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};
use wire::agentpb::DefragmentRequest;

use crate::{
    options::{AgentArgs, SpecOption, output_format, parsed::Parsed},
    ui::Ui,
};

#[derive(Debug, Args)]
pub(crate) struct Defrag {
    /// Compact all history first. Old revisions become unreadable, and lagging watchers must
    /// resynchronise
    #[arg(long)]
    compact: bool,
    /// Show the size of each database and the history that --compact would discard, and change nothing
    #[arg(long, conflicts_with = "output")]
    dry_run: bool,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    spec: SpecOption,
}

pub(crate) async fn run(arguments: &Defrag, ui: &mut Ui) -> Result<Outcome, Failure> {
    let Defrag { compact, dry_run, output, agent_options, spec } = arguments;
    let mut agent = connect::agent_for(&spec.file, agent_options).await?;
    if *dry_run {
        return preview(&connect::status(&mut agent).await?, *compact, ui);
    }
    let lines = agent.defragment(DefragmentRequest { compact: *compact }).await?;
    let interrupted =
        "interrupted; the agents continue defragmenting. Run `etcd-manager events` for the result";
    ui.follow_with_message(interrupted, lines.into_inner(), *output).await
}

fn preview(report: &StatusReport, compact: bool, ui: &mut Ui) -> Result<Outcome, Failure> {
    let size = |bytes: Option<u64>| bytes.map_or_else(|| "unknown".to_owned(), base::shown_bytes);
    for it in &report.members {
        let [total, used, free] = [it.db_bytes, it.db_in_use_bytes, it.disk_free_bytes].map(size);
        ui.line(&format!("{}: database {total}, in use {used}, free on its disk {free}", it.name));
    }
    let revision = report.members.iter().filter_map(|it| it.revision).max();
    if let Some(revision) = revision.filter(|_| compact) {
        ui.line(&format!(
            "All history before the current revision ({revision}) would be discarded."
        ));
    }
    // A member whose quota is full is unhealthy, but is defragmented.
    let is_fit = |it: &MemberReport| {
        !it.is_learner() && (it.is_healthy() || host::reports_full_quota(&it.errors))
    };
    let unfit = report.members.iter().find(|it| !is_fit(it));
    let unfit = unfit.map(|it| {
        let discard = if compact { "discard the history, and " } else { "" };
        format!("{} is not a healthy voter. Before it fails, the command may still {discard}defragment other members", it.name)
    });
    ops::dry_run::check(report, report.obstacle_to_defragment().or(unfit))?;
    ui.line("Nothing was changed. Before each member's turn, the agents check that its disk has space for a copy of the data in use.");
    Ok(Outcome::Done)
}
