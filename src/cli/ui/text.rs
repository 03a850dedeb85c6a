//! Text that several commands render in the same way.

use std::{
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use agent::StatusView;
use control::Event;
use ops::connect::{self, context, options::AgentOptions, ssh_user};

use crate::options::offline_key;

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
    let is_note = event.kind == "node" && event.outcome == "done";
    let is_implied = event.kind == "backup" && event.what.ends_with(&event.outcome);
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
    let ssh_user = ssh_user::known(&cluster_name(file, agent_options).unwrap_or_default());
    let needs_offline_key = offline_key::is_needed(file, &agent_options.tls);
    let file = Some(file).filter(|file| *file != Path::new(connect::DEFAULT));
    let options = [("--agent", &agent_options.agent), ("--context", &agent_options.tls.context)];
    let options = options.into_iter().filter_map(|(option, value)| {
        Some(format!("{option} {}", base::shell::word(value.as_ref().filter(|it| !it.is_empty())?)))
    });
    StatusView {
        file_option: file
            .map(|file| format!("--file {}", base::shell::word(&file.to_string_lossy()))),
        options: options.collect(),
        ssh_user,
        needs_offline_key,
        ..StatusView::default()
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
