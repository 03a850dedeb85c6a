//! `resume`: resumes cluster changes.

use clap::Args;
use ops::outcome::{Failure, Outcome};
use wire::agentpb::PauseRequest;

use crate::{options::RequestArgs, requests, ui::Session};

#[derive(Debug, Args)]
pub(crate) struct Resume {
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

pub(crate) async fn run(arguments: &Resume, session: &mut Session) -> Result<Outcome, Failure> {
    let request = PauseRequest { resume: true, ..PauseRequest::default() };
    requests::pause(request, &arguments.request, session).await
}
