//! Computes and formats the settings of a node and of etcdctl, for `env`, `flags`, `endpoints` and
//! `ctl`.

mod identity;
pub(crate) mod program;

use std::{collections::BTreeMap, fs::File, path::Path};

use ops::{
    connect::{self, options::AgentOptions},
    environment::Environment,
    outcome::{Failure, USAGE},
};
use spec::{
    ClusterSpec, Lineage, NodeSpec,
    tls::{MANAGER_SHOWS, MANAGER_TRUSTS},
};
use tonic::transport::Channel;
use uuid::Uuid;
use wire::agentpb::agent_client::AgentClient;

use self::identity::{Available, Situation};
use crate::ui::Session;

/// etcdctl's TLS variables, in the order of [`TlsFiles`].
pub(crate) const TLS_VARIABLES: [&str; 3] = ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"];

/// The file in which `user add` keeps a password, next to the user's certificate.
pub(crate) const PASSWORD_FILE: &str = "password";
/// The connection settings that `user add` writes next to a certificate.
pub(crate) const VARIABLES_FILE: &str = "etcdctl.env";
/// Marks the directory of a removed user whose certificate could not be revoked.
pub(crate) const REMOVED_FILE: &str = "user-removed";

pub(crate) fn node<'a>(spec: &'a ClusterSpec, name: &str) -> Result<&'a NodeSpec, Failure> {
    spec.node(name).ok_or_else(|| {
        let names: Vec<&str> = spec.nodes.iter().map(|node| node.name.as_str()).collect();
        Failure::new(USAGE, format!("node {name:?} not found; the nodes are {}", names.join(", ")))
    })
}

pub(crate) async fn or_find(
    agent: Option<AgentClient<Channel>>,
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
) -> Option<AgentClient<Channel>> {
    match agent {
        Some(agent) => Some(agent),
        None => connect::find_agent(spec, agent_options).await,
    }
}

/// The generation record, or the one that a first apply would create.
pub(crate) async fn lineage(
    spec: &ClusterSpec,
    agent: Option<AgentClient<Channel>>,
    session: &Session,
) -> Result<Lineage, Failure> {
    let recorded = session.recorded_lineage(spec, agent).await?;
    Ok(recorded.unwrap_or_else(|| Lineage::first(spec, Uuid::nil())))
}

pub(crate) fn is_readable(file: &Path) -> bool {
    File::open(file).is_ok()
}

/// Replaces the host's TLS files with better ones, if there are any. Returns a note for the user.
pub(crate) fn set_identity(
    variables: &mut BTreeMap<String, String>,
    spec: &ClusterSpec,
    requested: Option<&str>,
    agent_options: &AgentOptions,
    environment: &Environment,
) -> Result<Option<String>, Failure> {
    if spec.pki.is_none() {
        let text = "--client requires `mode = \"managed\"` in the spec's [tls] section";
        return requested.map_or(Ok(None), |_| Err(Failure::new(USAGE, text)));
    }
    let context = connect::context_of(spec, &agent_options.tls)?;
    let available = Available::find(spec, context.as_ref(), environment.clock.wall());
    let is_usable = |name: &str| variables.get(name).is_none_or(|file| is_readable(file.as_ref()));
    let has_root = TLS_VARIABLES.into_iter().all(is_usable);
    let situation = Situation { has_root, has_auth: spec.auth.is_some() };
    let (files, note) = match available.personal(spec, has_root).filter(|_| requested.is_none()) {
        Some(choice) => choice,
        None => identity::choose(&available, requested, situation)?,
    };
    for (name, file) in TLS_VARIABLES.into_iter().zip(files.into_iter().flatten()) {
        variables.insert(name.to_owned(), file.display().to_string());
    }
    Ok(note)
}

/// A reminder that a client's certificate alone does not log it in.
pub(crate) fn password_note(spec: &ClusterSpec, client: Option<&str>) -> Option<String> {
    let (name, user) = spec.accounts.users.get_key_value(client?)?;
    (user.login != spec::accounts::Login::Certificate).then(|| {
        format!("note: {name} logs in with a password, so etcdctl also needs `--user {name}`")
    })
}

/// The distinct advertised client URLs, in node order.
#[must_use]
pub(crate) fn client_urls(spec: &ClusterSpec) -> Vec<String> {
    let mut urls: Vec<String> = Vec::new();
    for url in spec.nodes.iter().flat_map(|node| &node.advertise_client_urls) {
        if !urls.contains(url) {
            urls.push(url.clone());
        }
    }
    urls
}

/// The environment for etcdctl. Uses the TLS files of the first node for which `is_here` finds them
/// all, because a host may have only its own node's files. Falls back to the first node.
#[must_use]
pub(crate) fn etcdctl_variables(
    spec: &ClusterSpec,
    is_here: impl Fn(&Path) -> bool,
) -> BTreeMap<String, String> {
    let endpoints = client_urls(spec);
    let secure = endpoints.iter().any(|url| url.starts_with("https://"));
    let mut variables = BTreeMap::from([
        ("ETCDCTL_API".to_owned(), "3".to_owned()),
        ("ETCDCTL_ENDPOINTS".to_owned(), endpoints.join(",")),
    ]);
    let all: Vec<_> = spec.nodes.iter().map(files_of).filter(|_| secure).collect();
    let complete = |files: &&TlsFiles<'_>| {
        files[0].is_some() && files.iter().flatten().all(|file| is_here(Path::new(file)))
    };
    let chosen = all.iter().find(complete).or_else(|| all.first());
    for (name, file) in TLS_VARIABLES.iter().zip(chosen.into_iter().flatten()) {
        variables.extend(file.map(|file| ((*name).to_owned(), file.to_owned())));
    }
    variables
}

/// The CA file, certificate and key.
type TlsFiles<'a> = [Option<&'a str>; 3];

/// The files that the manager uses to reach a node: its client key pair, or else the node's server
/// pair.
fn files_of(node: &NodeSpec) -> TlsFiles<'_> {
    let flag = |name: &str| node.flags.get(name).map(String::as_str).filter(|it| !it.is_empty());
    let trusted = node.environment.get(MANAGER_TRUSTS).map(String::as_str);
    let own = |at: usize| node.environment.get(MANAGER_SHOWS[at]).map(String::as_str);
    let shown = |at: usize, name: &str| own(at).or_else(|| flag(name));
    let pair = match (shown(0, "client-cert-file"), shown(1, "client-key-file")) {
        (Some(certificate), Some(key)) => [Some(certificate), Some(key)],
        _ => [flag("cert-file"), flag("key-file")],
    };
    [flag("trusted-ca-file").or(trusted), pair[0], pair[1]]
}

/// One `export NAME='value'` per line, for `eval` or `.` in any POSIX shell.
#[must_use]
pub(crate) fn shell(environment: &BTreeMap<String, String>) -> String {
    let line = |(name, value): (&String, &String)| {
        format!("export {name}={}\n", base::shell::quote(value))
    };
    environment.iter().map(line).collect()
}

/// One JSON object.
#[must_use]
pub(crate) fn json(environment: &BTreeMap<String, String>) -> String {
    let text = serde_json::to_string_pretty(environment);
    text.expect("a map of strings is always JSON") + "\n"
}

/// A command line that a POSIX shell reads back as the same words.
#[must_use]
pub(crate) fn command(words: &[String]) -> String {
    words.iter().map(|word| base::shell::word(word)).collect::<Vec<_>>().join(" \\\n  ") + "\n"
}

#[cfg(test)]
mod tests {
    use golden::assert_golden;
    use ops::provision::eject::systemd;
    use spec::{command_line, environment, parse};

    use super::*;

    fn spec(extra: &str) -> ClusterSpec {
        let text = format!(
            "[cluster]\nname = \"c\"\n{extra}\n[[node]]\nname = \"a\"\nhost = \"10.0.0.1\"\n\
             [[node]]\nname = \"b\"\nhost = \"10.0.0.2\"\nadvertise-client-urls = [\"https://b:1\", \"https://b:2\"]\n"
        );
        parse(Path::new("/etc/cluster.toml"), &text).unwrap().spec
    }

    #[test]
    fn the_local_nodes_tls_files_are_preferred() {
        let spec = spec(
            "[tls]\nmode = \"files\"\ncert-file = \"pki/{node}.pem\"\nkey-file = \"pki/{node}.key\"\ntrusted-ca-file = \"pki/ca.pem\"\n",
        );
        let here = etcdctl_variables(&spec, |file| !file.ends_with("a.key"));
        assert_eq!(here["ETCDCTL_ENDPOINTS"], "https://10.0.0.1:2379,https://b:1,https://b:2");
        assert_eq!(here["ETCDCTL_CERT"], "/etc/pki/b.pem");
        assert_eq!(here["ETCDCTL_KEY"], "/etc/pki/b.key");
        assert_eq!(here["ETCDCTL_CACERT"], "/etc/pki/ca.pem");
        let nowhere = etcdctl_variables(&spec, |_| false);
        assert_eq!(nowhere["ETCDCTL_CERT"], "/etc/pki/a.pem");
    }

    #[test]
    fn a_plain_cluster_needs_no_files() {
        let text = "[cluster]\nname = \"c\"\n[[node]]\nname = \"a\"\nhost = \"10.0.0.1\"\n";
        let spec = parse(Path::new("/etc/cluster.toml"), text).unwrap().spec;
        let variables = etcdctl_variables(&spec, |_| true);
        let names: Vec<_> = variables.keys().map(String::as_str).collect();
        assert_eq!(names, ["ETCDCTL_API", "ETCDCTL_ENDPOINTS"]);
    }

    #[test]
    fn the_three_host_example_matches_its_snapshots() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../config/three-hosts.toml");
        let spec = spec::load(&path).expect("a good spec").spec;
        let lineage = Lineage::first(&spec, Uuid::nil());
        let all = environment(&spec, &spec.nodes[2], &lineage);
        assert_golden("expect/three_hosts.sh", &shell(&all));
        assert_golden("expect/three_hosts.env", &systemd(&all));
        let (manager, program) = (Path::new("/opt/etcd-manager"), base::versions::Program::OURS);
        let line = command_line(&spec, &spec.nodes[2], &lineage, manager, Some(program));
        assert_golden("expect/three_hosts.flags", &command(&line));
    }

    #[test]
    fn a_shell_reads_back_what_was_written() {
        let nasty = r#"it's "$HOME" `id` \ & ; * ~ # %s é"#;
        let all: BTreeMap<String, String> = [("X".to_owned(), nasty.to_owned())].into();
        #[expect(clippy::disallowed_methods, reason = "a real shell verifies the quoting")]
        let output = std::process::Command::new("sh")
            .arg("-c")
            .arg(shell(&all) + "printf %s \"$X\"")
            .output()
            .expect("sh runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout), nasty);
        assert!(systemd(&all).starts_with(r#"X="it's \"\$HOME\" \`id\` \\ "#));
        assert_eq!(
            serde_json::from_str::<BTreeMap<String, String>>(&json(&all)).expect("JSON"),
            all
        );
    }
}
