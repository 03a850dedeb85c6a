//! `rescue`: builds a snapshot from damaged data directories.

use std::{io, path::PathBuf};

use clap::Args;
use ops::{
    outcome::{Failure, Outcome, REFUSED},
    reporter::{Output, Reporter, polling},
    rescue::{self, RescueRequest, Verdict},
};

use crate::{options::output_format, ui::Session};

#[derive(Debug, Args)]
pub(crate) struct Rescue {
    /// Data directories, WAL directories, db files or older snapshots of one cluster
    #[arg(value_name = "SOURCE", required = true)]
    sources: Vec<PathBuf>,
    /// Write the snapshot to this new file. Without it, only the report is printed
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Write the snapshot even if users, roles or the state of authentication are lost or outdated
    #[arg(long)]
    allow_weaker_auth: bool,
    /// Also apply the writes that survive behind a gap in the log. Keys are then from different moments
    #[arg(long)]
    merge_later: bool,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
}

pub(crate) async fn run(arguments: Rescue, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let Rescue { sources, to, allow_weaker_auth, merge_later, output } = arguments;
    let request = RescueRequest { sources, to, allow_weaker_auth, merge_later };
    let work = rescue::run(&request, environment);
    let rescued = if output == Output::Json {
        let rescued = work.await?;
        session.line(&serde_json::to_string_pretty(&rescued).map_err(io::Error::from)?);
        rescued
    } else {
        session.start_progress(output);
        session.step("Rescuing".to_owned());
        let rescued =
            polling(&environment.meter, |it| session.update(&|| it.to_owned()), work).await;
        session.clear();
        let rescued = rescued?;
        rescue::text::report(&rescued, &request).iter().for_each(|it| session.line(it));
        rescued
    };
    match rescued.report.verdict {
        Verdict::Failed => Ok(Outcome::NothingRescued),
        _ if request.to.is_some() && rescued.file.is_none() => Err(Failure::new(
            REFUSED,
            "the rescued data may grant more access than the cluster did. Pass --allow-weaker-auth to accept that",
        )),
        Verdict::Partial => Ok(Outcome::PartlyRescued),
        Verdict::Complete => Ok(Outcome::Done),
    }
}
