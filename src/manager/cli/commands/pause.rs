//! `pause`: pauses cluster changes.

use clap::Args;
use ops::outcome::{Failure, Outcome};
use wire::agentpb::PauseRequest;

use crate::{options::RequestArgs, requests, ui::Session};

#[derive(Debug, Args)]
pub(crate) struct Pause {
    /// Reason for the pause, shown by `status`
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub(crate) reason: String,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

pub(crate) async fn run(arguments: &Pause, session: &mut Session) -> Result<Outcome, Failure> {
    let request = PauseRequest {
        reason: agent::escape_controls(&arguments.reason),
        ..PauseRequest::default()
    };
    requests::pause(request, &arguments.request, session).await
}
