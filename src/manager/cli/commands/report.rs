//! `report`: prints the report of a past recovery or restore.

use clap::Args;
use ops::{
    connect,
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};
use wire::agentpb::ReportRequest;

use crate::{
    options::{AgentArgs, SpecOption, output_format, parsed::Parsed},
    ui::Ui,
};

#[derive(Debug, Args)]
pub(crate) struct Report {
    /// Recovery number [default: the latest]
    pub(crate) id: Option<u64>,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

pub(crate) async fn run(arguments: &Report, ui: &mut Ui) -> Result<Outcome, Failure> {
    let mut agent = connect::agent_for(&arguments.spec.file, &arguments.agent_options).await?;
    let report = agent.report(ReportRequest { id: arguments.id.unwrap_or(0) }).await?.into_inner();
    match arguments.output {
        Output::Text => ui.line(report.text.trim_end()),
        Output::Json => ui.line(&report.json),
    }
    Ok(Outcome::Done)
}
