//! `resume`: resumes cluster changes.

use clap::Args;
use ops::{
    environment::Environment,
    outcome::{Failure, Outcome},
};
use wire::agentpb::PauseRequest;

use crate::{options::RequestArgs, requests, ui::Ui};

#[derive(Debug, Args)]
pub(crate) struct Resume {
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

pub(crate) async fn run(
    arguments: &Resume,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let request = PauseRequest { resume: true, ..PauseRequest::default() };
    requests::pause(request, &arguments.request, environment, ui).await
}
