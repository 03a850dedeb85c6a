//! The steps that run as root on each host. They arrive over SSH, because the agent listens on an
//! address that is gone, with a certificate for that address.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    path::Path,
    time::Duration,
};

use agent::{AddressChange, SOCKET};
use base::{Epoch, ErrorChain};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use spec::{
    ClusterSpec,
    agent_file::{self, AgentFile},
    host_and_port,
    tls::bare,
};
use tls::issuer;
use toml_edit::{DocumentMut, Value};
use uuid::Uuid;
use wire::agentpb::{HelloRequest, agent_client::AgentClient};

use crate::{
    connect,
    environment::{CONFIG_DIR, Environment},
    outcome::Failure,
    provision::join::system,
};

/// Marks the answer among the output of login scripts.
pub(super) const PREFIX: &str = "etcd-manager-readdress: ";
const CONNECT_MAX: Duration = Duration::from_secs(3);

/// A step. `host` is the machine's new name. Each can be repeated.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Answers with a [`Survey`].
    Survey,
    /// Checks that the host can switch, and that nothing answers at the `old` addresses.
    Check { host: String, change: AddressChange, old: Vec<String> },
    /// Creates the key of the new issuer, and answers with its signing request.
    Request { host: String },
    /// Installs the issuer and the CA bundle, if any, and moves the agent to the new name.
    Switch { host: String, change: AddressChange, signed: Option<(String, String)> },
    /// Deletes the issuer and the certificates of the machine's `old` name.
    DeleteKeys { old: String },
}

/// A host's view of its cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Survey {
    /// The name in `agent.toml`.
    pub(super) host: String,
    /// The builds of the installed program and of the running agent.
    pub(super) builds: [String; 2],
    pub(super) cluster: Uuid,
    pub(super) epoch: Epoch,
    /// The revision, text and path of the applied spec.
    pub(super) revision: u64,
    pub(super) text: String,
    pub(super) source: String,
    pub(super) has_issuer: bool,
    pub(super) change: Option<AddressChange>,
}

/// Runs one step from its JSON, and returns the line that answers it.
pub async fn answer(request: &str, environment: &Environment) -> String {
    let result = Box::pin(run(request, environment)).await.map_err(|failure| failure.text);
    format!("\n{PREFIX}{}", serde_json::json!(result))
}

fn failed(error: impl Into<host::BoxError>) -> Failure {
    Failure::failed(ErrorChain(&*error.into()).to_string())
}

async fn run(request: &str, environment: &Environment) -> Result<serde_json::Value, Failure> {
    let (disk, now) = (&*environment.disk, environment.clock.wall());
    let (file, _) = agent_file::load(&Path::new(CONFIG_DIR).join("agent.toml"))?;
    match serde_json::from_str(request).map_err(failed)? {
        Step::Survey => return Ok(serde_json::json!(survey(&file, environment).await?)),
        Step::Check { host, change, old } => {
            check_silent(&old).await?;
            let spec = spec::parse(change.source.as_ref(), &change.text)?.spec;
            check(&renamed(&file, &host)?.1, &spec, has_issuer(&file), environment)?;
        }
        Step::Request { host } => {
            let (_, new) = renamed(&file, &host)?;
            let request = certificate_dir(&new).map(|dir| issuer::request(disk, dir));
            return Ok(request.transpose().map_err(failed)?.into());
        }
        Step::Switch { host, change, signed } => {
            let (text, new) = renamed(&file, &host)?;
            if let Some(((signed, bundle), dir)) = signed.zip(certificate_dir(&new)) {
                let lifetime = spec::parse(change.source.as_ref(), &change.text)?.spec.renewal;
                let lifetime = lifetime.unwrap_or(issuer::DEFAULT_LIFETIME);
                issuer::install(disk, dir, &host, &signed, &bundle, lifetime, now)
                    .map_err(failed)?;
            }
            system::write(disk, file.source(), &text, 0o644)?;
            // Last, because it makes the agent restart.
            change.write(disk, &file.state_dir)?;
        }
        Step::DeleteKeys { old } => delete_keys(&file, &old)?,
    }
    Ok(serde_json::Value::Null)
}

#[expect(clippy::disallowed_methods, reason = "the directory holds only certificates and keys")]
fn delete_keys(file: &AgentFile, old: &str) -> std::io::Result<()> {
    let current = certificate_dir(file).filter(|it| !it.ends_with(bare(old)));
    let dir = current.map(|it| it.with_file_name(bare(old)));
    dir.filter(|it| pki::issuers::has_issuer(it)).map_or(Ok(()), fs::remove_dir_all)
}

fn certificate_dir(file: &AgentFile) -> Option<&Path> {
    file.tls.as_ref()?.certificate.parent()
}

fn has_issuer(file: &AgentFile) -> bool {
    certificate_dir(file).is_some_and(pki::issuers::has_issuer)
}

async fn survey(file: &AgentFile, environment: &Environment) -> Result<Survey, Failure> {
    let channel = client::on_socket(file.state_dir.join(SOCKET)).await.ok();
    let channel =
        channel.ok_or_else(|| Failure::failed("its agent is not running; start the service"))?;
    let mut agent = AgentClient::new(channel);
    let running = agent.hello(HelloRequest {}).await?.into_inner().version;
    let found =
        connect::applied_spec(&mut agent, "").await?.zip(connect::lineage(&mut agent).await?);
    let (applied, lineage) = found.ok_or_else(|| Failure::failed("its agent has no cluster"))?;
    Ok(Survey {
        host: file.host.clone(),
        builds: [control::build_name().to_owned(), running],
        cluster: lineage.uuid,
        epoch: lineage.epoch,
        revision: applied.revision,
        text: applied.text,
        source: applied.source,
        has_issuer: has_issuer(file),
        change: AddressChange::read(&*environment.disk, &file.state_dir).map_err(failed)?,
    })
}

/// Fails if one of the old addresses accepts a connection from this machine (R1).
pub(super) async fn check_silent(addresses: &[String]) -> Result<(), Failure> {
    let attempts = addresses.iter().map(|address| async move {
        tls::resolver::connect_within(address, CONNECT_MAX).await.ok().map(|_| address.as_str())
    });
    let open: Vec<&str> = join_all(attempts).await.into_iter().flatten().collect();
    if open.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "the old cluster may still be running: connections to {} are accepted. Remove the old addresses, or power off the machines that have them",
        open.join(", ")
    )))
}

/// Checks the listen addresses, the host's limits, and the certificates that this command does not issue.
fn check(
    file: &AgentFile,
    spec: &ClusterSpec,
    has_issuer: bool,
    environment: &Environment,
) -> Result<(), Failure> {
    let now = environment.clock.wall();
    let is_foreign = |ip: IpAddr| !ip.is_unspecified() && !host::is_local(&ip.to_string());
    if is_foreign(file.listen.ip()) {
        let (address, file) = (file.listen, file.source().display());
        return Err(Failure::failed(format!(
            "its agent cannot listen on {address}; set `listen` in {file}"
        )));
    }
    if !has_issuer {
        agent::check_agent_file(file, now).map_err(|error| {
            Failure::failed(format!(
                "{}. First install certificates for the new address (docs/pki.md)",
                ErrorChain(&error)
            ))
        })?;
    }
    for node in spec.nodes.iter().filter(|node| node.host == file.host) {
        let flags = node.flags.iter().filter(|(flag, _)| flag.starts_with("listen-"));
        let lists = node.listen_peer_urls.iter().chain(&node.listen_client_urls);
        for url in lists.chain(flags.map(|(_, urls)| urls)).flat_map(|urls| urls.split(',')) {
            if host_and_port(url).is_some_and(|(host, _)| bare(host).parse().is_ok_and(is_foreign))
            {
                return Err(Failure::failed(format!(
                    "node {} cannot listen on {url}; correct the spec",
                    node.name
                )));
            }
        }
        file.allow.permits(spec, node).map_err(Failure::failed)?;
        if !has_issuer || spec.pki.is_none() {
            host::check_certificates(spec, node, now).map_err(failed)?;
        }
    }
    Ok(())
}

/// The text and content of `agent.toml` under the new name.
fn renamed(file: &AgentFile, host: &str) -> Result<(String, AgentFile), Failure> {
    let text = rewrite(&disk::read_small_text(file.source())?, &file.host, host).map_err(failed)?;
    let (new, _) = agent_file::parse(file.source(), file.source(), &text)?;
    Ok((text, new))
}

/// Replaces `host`, and the old address in `listen` and `metrics`. Comments are kept.
fn rewrite(text: &str, old: &str, new: &str) -> Result<String, toml_edit::TomlError> {
    let mut document: DocumentMut = text.parse()?;
    let moved = |text: &str| {
        let address =
            text.parse::<SocketAddr>().ok().filter(|it| Ok(it.ip()) == bare(old).parse())?;
        Some(SocketAddr::new(bare(new).parse().ok()?, address.port()).to_string())
    };
    let table = document["agent"].as_table_like_mut();
    for (key, item) in table.into_iter().flat_map(toml_edit::TableLike::iter_mut) {
        let text = match key.get() {
            "host" => Some(bare(new).to_owned()),
            "listen" | "metrics" => item.as_str().and_then(moved),
            _ => None,
        };
        if let Some((text, value)) = text.zip(item.as_value_mut()) {
            let decor = value.decor().clone();
            *value = Value::from(text);
            *value.decor_mut() = decor;
        }
    }
    Ok(document.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_old_address_is_rewritten() {
        let text = |host, listen| {
            format!(
                "[agent]\nhost = \"{host}\" # rack 1\nlisten = \"{listen}:7\"\nmetrics = \"127.0.0.21:8\"\n"
            )
        };
        let new = super::rewrite(&text("127.0.0.2", "127.0.0.2"), "127.0.0.2", "[fd00::2]");
        assert_eq!(new.unwrap(), text("fd00::2", "[fd00::2]"));
    }
}
