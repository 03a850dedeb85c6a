//! `spec`: prints the applied spec or an earlier revision, or updates the spec file.

use std::{io, path::Path};

use clap::Args;
use disk::RealDisk;
use ops::{
    connect::{self, applied_files},
    outcome::{Failure, Outcome, REFUSED, USAGE},
    reporter::Reporter,
};
use wire::agentpb::SpecResponse;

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
    /// Replace the spec file instead of printing. Unapplied edits are kept in FILE.bak
    #[arg(long, conflicts_with = "revision")]
    write: bool,
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
}

/// Prints the applied spec or an earlier revision.
pub(crate) async fn run(arguments: &Spec, ui: &mut Ui) -> Result<Outcome, Failure> {
    let mut agent = connect::agent_for(&arguments.spec.file(), &arguments.agent_options).await?;
    let applied = require_applied(&mut agent).await?;
    if arguments.write {
        let file = arguments.spec.file();
        if let Ok(own) = spec::load_despite_errors(&file) {
            connect::context_of(&own, &arguments.agent_options.tls)?;
            let cluster = spec::parse(applied.source.as_ref(), &applied.text)?.spec.name;
            if own.name != cluster {
                let text = format!(
                    "{} describes cluster {:?}, not {cluster:?}; nothing was written",
                    file.display(),
                    own.name
                );
                return Err(Failure::new(REFUSED, text));
            }
        }
        write(&file, &applied, ui).map_err(|error| {
            Failure::failed(format!("cannot write {}: {error}", file.display()))
        })?;
        applied_files::remember_copy(&file);
        // An agent that watches the file answers once it has read it.
        connect::applied_spec(&mut agent, &applied.text).await?;
        ui.line(&format!("{} is at revision {}", file.display(), applied.revision));
        return Ok(Outcome::Done);
    }
    let earlier = applied.earlier.iter().map(|spec| (spec.revision, &spec.text));
    let known: Vec<_> = earlier.chain([(applied.revision, &applied.text)]).collect();
    let requested = arguments.revision.unwrap_or(applied.revision);
    let Some((_, text)) = known.iter().find(|(revision, _)| *revision == requested) else {
        let numbers: Vec<String> = known.iter().map(|(revision, _)| revision.to_string()).collect();
        let text = format!("unknown revision {requested}; the agent has {}", numbers.join(", "));
        return Err(Failure::new(USAGE, text));
    };
    ui.print(text);
    Ok(Outcome::Done)
}

fn write(file: &Path, applied: &SpecResponse, ui: &mut Ui) -> io::Result<()> {
    let before = match disk::read_small_text(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return disk::replace(&RealDisk, &std::path::absolute(file)?, applied.text.as_bytes());
        }
        read => read?,
    };
    if before == applied.text {
        return Ok(());
    }
    if !before.is_empty() && applied.earlier.iter().all(|earlier| earlier.text != before) {
        let mut copy = std::path::absolute(file)?.into_os_string();
        copy.push(".bak");
        disk::replace(&RealDisk, copy.as_ref(), before.as_bytes())?;
        pki::gitignore::add_if_near(copy.as_ref());
        ui.error(&format!("the previous content is kept in {}", copy.display()));
    }
    disk::replace_keeping(file, before.as_bytes(), applied.text.as_bytes())
}
