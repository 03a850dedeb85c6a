//! Determines which version of etcd the output of `env` and `flags` is for.

use std::{path::Path, time::Duration};

use base::versions::{Program, Version};
use clap::Args;
use host::is_local;
use ops::{connect, reporter::Reporter};
use spec::{Binary, ClusterSpec, NodeSpec};
use supervise::child::{self, Account};
use tonic::transport::Channel;
use wire::agentpb::{SpecRequest, agent_client::AgentClient};

use crate::ui::Ui;

/// Timeout for `--version`.
const ANSWER_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(crate) struct ProgramOption {
    /// Use the flag names of this version of etcd, such as 3.6.4 [default: those of the node's binary]
    #[arg(long, value_name = "VERSION", value_parser = parse_version)]
    etcd_version: Option<Version>,
}

/// The patch number is required, because patch releases have added flags.
fn parse_version(text: &str) -> Result<Version, &'static str> {
    let version = Version::parse(text).filter(|_| text.matches('.').count() >= 2);
    version.ok_or("use a full version, such as 3.6.4")
}

impl ProgramOption {
    /// The node's program. Warns about settings that it would ignore, or that it is unknown.
    pub(crate) async fn resolve(
        &self,
        spec: &ClusterSpec,
        node: &NodeSpec,
        agent: Option<AgentClient<Channel>>,
        ui: &mut Ui,
    ) -> Option<Program> {
        let program = match (self.etcd_version, &node.binary) {
            (Some(version), _) => Some(Program::stock(version)),
            (None, Binary::InTree) => Some(Program::OURS),
            (None, Binary::Path(path)) if is_local(&node.host) => installed(spec, path).await,
            (None, Binary::Path(_)) => running(node, agent).await,
        };
        let name = &node.name;
        let Some(program) = program else {
            ui.warning(&format!(
                "cannot determine the version of {name}'s binary, so these are the names of etcd 3.5. Pass --etcd-version for another version"
            ));
            return None;
        };
        let following = spec.etcd_version.map_or(program, |version| program.following(version));
        for ignored in node.ignored_settings(following) {
            ui.warning(&format!("{name}: {}; {}", ignored.text, ignored.remedy));
        }
        Some(program)
    }
}

/// Asks a binary on this machine. Root runs it as the spec's user, as the agent would.
async fn installed(spec: &ClusterSpec, binary: &Path) -> Option<Program> {
    let user = spec.user.as_deref().filter(|_| nix::unistd::Uid::effective().is_root());
    let account = user.map(Account::find).transpose().ok()?;
    Program::from_version_output(&child::version_text(binary, account, ANSWER_MAX).await.ok()?)
}

/// The version that a node on another host runs, if the applied spec gives it the same binary.
async fn running(node: &NodeSpec, agent: Option<AgentClient<Channel>>) -> Option<Program> {
    let mut agent = agent?;
    let applied = agent.spec(SpecRequest::default()).await.ok()?.into_inner();
    let applied = spec::parse(Path::new(&applied.source), &applied.text).ok()?.spec;
    if applied.node(&node.name)?.binary != node.binary {
        return None;
    }
    let members = connect::status(&mut agent).await.ok()?.members;
    let member = members.into_iter().find(|member| member.name == node.name)?;
    if member.is_etcd_node() {
        return Some(Program::OURS);
    }
    Program::parse(&member.version?, false)
}
