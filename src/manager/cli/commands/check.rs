//! `check`: validates a spec or an `agent.toml`.

use std::path::Path;

use base::ErrorChain;
use clap::Args;
use ops::{
    outcome::{Failure, Outcome},
    reporter::Reporter,
};
use spec::agent_file;

use crate::{options::SpecArgument, requests::load, ui::Session};

#[derive(Debug, Args)]
pub(crate) struct Check {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
}

pub(crate) fn run(check: &Check, session: &mut Session) -> Result<Outcome, Failure> {
    let file = &check.spec.file();
    if is_agent_file(file) {
        return check_agent_file(file, session);
    }
    let loaded = load(file, session)?;
    spec::choices::check(&loaded, None)?;
    let nodes = loaded.spec.nodes.len();
    let noun = if nodes == 1 { "node" } else { "nodes" };
    session.line(&format!("{}: cluster {:?}, {nodes} {noun}", file.display(), loaded.spec.name));
    for note in loaded.spec.placement_notes() {
        session.line(&format!("note: {note}"));
    }
    Ok(Outcome::Done)
}

/// Whether the file configures an agent instead of a cluster.
fn is_agent_file(file: &Path) -> bool {
    // A pipe can be read only once.
    let text = file.is_file().then(|| disk::read_small_text(file).ok()).flatten();
    describes_an_agent(file, &text.unwrap_or_default())
}

fn describes_an_agent(file: &Path, text: &str) -> bool {
    let tables: toml::Table = text.parse().unwrap_or_default();
    let has_host = tables.get("agent").is_some_and(|agent| agent.get("host").is_some());
    let is_spec = tables.contains_key("cluster") || tables.contains_key("node");
    !is_spec && (has_host || file.ends_with("agent.toml"))
}

/// Validates the file and its certificates, as `agent --config FILE --check` does.
fn check_agent_file(file: &Path, session: &mut Session) -> Result<Outcome, Failure> {
    let (loaded, warnings) = agent_file::load(file).map_err(|errors| {
        let failure = Failure::from(errors);
        Failure { text: ops::connect::file_denial(file).unwrap_or(failure.text), ..failure }
    })?;
    session.warnings(&warnings);
    agent::check_agent_file(&loaded, session.environment.clock.wall())
        .map_err(|error| Failure::failed(ErrorChain(&error).to_string()))?;
    session.line(&format!("{} is valid (host {})", file.display(), loaded.host));
    Ok(Outcome::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_decides_and_then_the_name() {
        let is_agent = |name, text| describes_an_agent(Path::new(name), text);
        assert!(is_agent("db1.toml", "[agent]\nhost = \"db1\"\n"));
        assert!(is_agent("/etc/agent.toml", "[agent"));
        assert!(!is_agent("agent.toml", "[cluster]\nname = \"a\"\n"));
        assert!(!is_agent("cluster.toml", "[agent]\nport = 1\n"));
    }
}
