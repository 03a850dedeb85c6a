//! The `status` command.

use clap::Args;

use crate::{
    connect,
    options::{AgentOption, Output, SpecArgument},
    outcome::{Failure, Outcome},
    screen::Screen,
};

#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
    /// Output format; docs/status-json.md describes the JSON
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

pub(crate) async fn status(status: &Status, screen: &mut Screen) -> Result<Outcome, Failure> {
    let mut agent = connect::agent_for(&status.spec.file(), &status.reach).await?;
    let report = connect::status(&mut agent).await?;
    match status.output {
        Output::Text => screen.print(&agent::status_table(&report)),
        Output::Json => {
            let pretty = serde_json::to_string_pretty(&report);
            screen.line(&pretty.map_err(|error| Failure::failed(error.to_string()))?);
        }
    }
    Ok(Outcome::Done)
}
