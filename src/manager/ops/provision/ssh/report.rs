//! Renders the plan for the hosts, and the progress of `--ssh`.

use serde::Serialize;
use spec::ClusterSpec;

use super::{decide::AgentState, inspect::Host};
use crate::{reporter::Output, session::Session};

/// The plan for one host. docs/hosts/ssh.md describes the JSON.
#[derive(Debug, Serialize)]
pub struct HostPlan {
    pub(super) host: String,
    pub(super) actions: Vec<&'static str>,
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
    #[serde(skip)]
    pub(super) summary: String,
    /// Whether a file other than a binary is copied or allowed.
    #[serde(skip)]
    pub(super) has_secrets: bool,
}

impl HostPlan {
    pub(super) fn of(host: &Host<'_>) -> Self {
        let (version, dir) = (&host.version, &host.survey.dir);
        let mut steps = Vec::new();
        match host.survey.installed.as_ref().map(|installed| &installed.version) {
            _ if !host.work.installs => {}
            None => steps.push(("install", format!("install {version} in {dir}"))),
            Some(old) => steps.push(("replace", format!("replace {old} with {version} in {dir}"))),
        }
        for (upload, replaced) in &host.transfer.copies {
            let verb = if replaced.is_some() { "overwrite" } else { "copy" };
            steps.push(("copy", format!("{verb} {}", upload.path.display())));
        }
        if host.transfer.config.is_some() {
            steps.push(("allow", "extend [allow] in agent.toml".to_owned()));
        }
        match host.state.filter(|_| host.is_new() || host.work.restarts) {
            Some(AgentState::New) => steps.push(("enrol", "start the agent, enrol it".to_owned())),
            Some(AgentState::Stopped) => steps.push(("start", "start the agent".to_owned())),
            Some(AgentState::Running) => steps.push(("restart", "restart the agent".to_owned())),
            None => {}
        }
        let (mut actions, texts): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        actions.dedup();
        let idle = if host.findings.is_skipped { "not checked, no change" } else { "no change" };
        let summary = if texts.is_empty() { idle.to_owned() } else { texts.join(", ") };
        let (problems, warnings) = (host.findings.problems.clone(), host.findings.warnings.clone());
        let has_secrets = host.transfer.has_secrets;
        Self { host: host.name().to_owned(), actions, problems, warnings, summary, has_secrets }
    }
}

pub(super) fn how_to_connect(spec: &ClusterSpec) -> String {
    let urls = spec.nodes.iter().flat_map(|node| &node.advertise_client_urls);
    let urls: Vec<&str> = urls.map(String::as_str).collect();
    let mut text = format!("\nCluster {} serves clients at\n  {}\n\n", spec.name, urls.join(","));
    let mut add = |command: &str, purpose: &str| text += &format!("  {command:42}# {purpose}\n");
    add("etcd-manager status", "check its health");
    if spec.accounts.enabled == Some(true) {
        add("etcd-manager user add app --prefix /app/", "give an application access");
    } else if spec.pki.is_some() {
        add("etcd-manager pki issue app --for client", "create a client certificate");
    }
    add("etcd-manager ctl member list", "run a command of etcdctl");
    add("eval \"$(etcd-manager endpoints)\"", "configure your own etcdctl");
    text.trim_end().to_owned()
}

/// Prints a line of progress, in the format of an agent's notes.
pub(super) fn note(session: &mut Session, output: Output, text: &str) {
    match output {
        Output::Text => session.line(text),
        Output::Json => {
            let line = serde_json::json!({ "kind": "note", "text": text, "elapsed_ms": 0 });
            session.line(&line.to_string());
        }
    }
}
