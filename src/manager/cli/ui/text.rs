//! Text that several commands render in the same way.

use std::{
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use control::Event;
use control::EventKind;
use control::EventOutcome;
use ops::{
    connect::{self, context, options::AgentOptions},
    invocation::Invocation,
};

use crate::{options::offline_key, ui::status_table::StatusView};

pub(crate) fn event_line(event: &Event) -> String {
    let at = UNIX_EPOCH + Duration::from_millis(event.at_ms);
    let at = humantime::format_rfc3339_millis(at);
    let location: Vec<&str> = [&event.host, &event.node]
        .into_iter()
        .map(String::as_str)
        .filter(|it| !it.is_empty())
        .collect();
    let location =
        if location.is_empty() { String::new() } else { format!(" {}:", location.join(" ")) };
    let mut line = format!("{at}  {:<8}{location} {}", event.kind, event.what);
    // A note about a node is recorded as done even if it reports a failure.
    let is_note = event.kind == EventKind::Node && event.outcome == EventOutcome::Done;
    let is_implied =
        event.kind == EventKind::Backup && event.what.ends_with(event.outcome.as_str());
    if !is_note && !is_implied {
        line += &format!(": {}", event.outcome);
    }
    for more in [&event.why, &event.result] {
        if !more.is_empty() {
            line += &format!("; {more}");
        }
    }
    if let Some(requester) = &event.requester {
        line += &format!("; requested by {requester}");
    }
    agent::escape_controls(&line.replace('\n', " "))
}

/// A plain view whose suggested commands select the same cluster as `file` and `agent_options`.
pub(crate) fn view_for(file: &Path, agent_options: &AgentOptions) -> StatusView {
    StatusView { invocation: invocation_for(file, agent_options), ..StatusView::default() }
}

pub(crate) fn invocation_for(file: &Path, agent_options: &AgentOptions) -> Invocation {
    let given = |value: &Option<String>| value.clone().filter(|it| !it.is_empty());
    Invocation {
        file: (file != Path::new(connect::DEFAULT)).then(|| file.to_string_lossy().into_owned()),
        agent: given(&agent_options.agent),
        context: given(&agent_options.tls.context),
        needs_offline_key: offline_key::is_needed(file, &agent_options.tls),
        ..Invocation::over_ssh(&cluster_name(file, agent_options).unwrap_or_default())
    }
}

/// The name of the selected cluster, as far as this machine's files show it.
fn cluster_name(file: &Path, agent_options: &AgentOptions) -> Option<String> {
    if let Ok(Some(selected)) = context::selected(&agent_options.tls) {
        return Some(selected.cluster_name().to_owned());
    }
    let of_file = spec::load_despite_errors(file).ok().map(|spec| spec.name);
    of_file.or_else(|| Some(context::load().ok()?.current()?.cluster_name().to_owned()))
}
