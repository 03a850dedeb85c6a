//! `spec`: prints the applied spec, or an earlier revision.

use clap::Args;
use ops::{
    connect,
    outcome::{Failure, Outcome, USAGE},
};

use crate::{
    options::{AgentArgs, SpecArgument, parsed::Parsed},
    requests::require_applied,
    ui::Ui,
};

#[derive(Debug, Args)]
pub(crate) struct Spec {
    /// Print this revision instead. The agents keep the ten before the current one
    #[arg(long, value_name = "REVISION")]
    revision: Option<u64>,
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
}

/// Prints the applied spec or an earlier revision.
pub(crate) async fn run(arguments: &Spec, ui: &mut Ui) -> Result<Outcome, Failure> {
    let mut agent = connect::agent_for(&arguments.spec.file(), &arguments.agent_options).await?;
    let applied = require_applied(&mut agent).await?;
    let earlier = applied.earlier.iter().map(|spec| (spec.revision, &spec.text));
    let known: Vec<_> = earlier.chain([(applied.revision, &applied.text)]).collect();
    let requested = arguments.revision.unwrap_or(applied.revision);
    let Some((_, text)) = known.iter().find(|(revision, _)| *revision == requested) else {
        let numbers: Vec<String> = known.iter().map(|(revision, _)| revision.to_string()).collect();
        let may_be_old = applied.earlier.is_empty() && requested < applied.revision;
        let hint = if may_be_old { ". An older agent reports only the current one" } else { "" };
        let text =
            format!("unknown revision {requested}; the agent has {}{hint}", numbers.join(", "));
        return Err(Failure::new(USAGE, text));
    };
    ui.print(text);
    Ok(Outcome::Done)
}
