//! Decides whether this machine reaches a host's agent directly or through SSH.

use std::{io::ErrorKind, time::Duration};

use spec::ClusterSpec;

use super::{checks::agent_address, shell::Shell};
use crate::{
    connect::{self, context, options::TlsOptions, tunnel},
    outcome::Failure,
};

/// Leaves time for one lost packet.
const CONNECT_MAX: Duration = Duration::from_millis(2500);

/// Selects a tunnel unless the agent port answers. A host without an agent answers by refusing.
pub(super) async fn choose(spec: &ClusterSpec, shell: &Shell, has_agent: bool) {
    let address = agent_address(spec, &shell.host);
    let needs_tunnel = tls::resolver::connect_within(&address, CONNECT_MAX)
        .await
        .is_err_and(|error| has_agent || error.kind() != ErrorKind::ConnectionRefused);
    tunnel::route(&address, needs_tunnel.then_some(shell.user.as_str()));
}

/// The problem, if the host needs a tunnel and does not provide one.
pub(super) async fn check(spec: &ClusterSpec, host: &str) -> Option<String> {
    let address = agent_address(spec, host);
    let error = tunnel::check(&tunnel::user(&address)?, &address).await.err()?;
    Some(format!(
        "{address} cannot be reached from this machine, and is {error}. Open the port in the firewall, or allow TCP forwarding and a login without a prompt (docs/hosts/ssh.md#jump-hosts)"
    ))
}

/// Saves the choice in the cluster's context, for commands without `--ssh`. Describes any change.
pub(super) fn save(spec: &ClusterSpec, tls: &TlsOptions) -> Result<Option<String>, Failure> {
    let user = spec.nodes.iter().find_map(|node| tunnel::user(&agent_address(spec, &node.host)));
    let outdated = connect::context_of(spec, tls)?.filter(|it| it.cert.is_some() && it.ssh != user);
    let Some(context::Context { name, .. }) = outdated else { return Ok(None) };
    let how =
        user.as_ref().map_or_else(|| "directly".to_owned(), |it| format!("through SSH as {it}"));
    context::change(|contexts| {
        if let Some(context) = contexts.all.iter_mut().find(|it| it.name == name) {
            context.ssh = user;
        }
        Ok(())
    })?;
    Ok(Some(format!("context {name} now reaches the agents {how}")))
}
