//! The files that a spec can name on hosts that `join` has set up.

use std::fs;

use anyhow::{Result, ensure};
use wire::agentpb::{PlanRequest, agent_client::AgentClient};

use crate::harness::{hosts::Hosts, safety::ensure_safety};

/// The names in a private directory: a file, none, a link, and a path through a file.
const NAMES: [&str; 4] = ["file", "missing", "link", "file/below"];

/// Why the agent refuses to plan a spec with this certificate file, whose path becomes `FILE`.
fn refusal(hosts: &Hosts, user: &str, file: &str) -> Result<String> {
    let mut spec: toml::Table = fs::read_to_string(hosts.spec())?.parse()?;
    let tls = format!(
        "mode = 'files'\ncert-file = '{file}'\nkey-file = '{file}'\ntrusted-ca-file = '{file}'\n\
         restrict-peers = false"
    );
    spec.insert("tls".to_owned(), tls.parse::<toml::Table>()?.into());
    let (text, source) = (toml::to_string(&spec)?, hosts.spec().display().to_string());
    let status = hosts.call((hosts.person(user), "client"), 15, |channel| async move {
        Ok(AgentClient::new(channel).plan(PlanRequest { text, source }).await.err())
    })?;
    Ok(status.map_or_default(|status| status.message().replace(file, "FILE")))
}

/// Checks that a reader gets the same refusal for each of [`NAMES`] in a directory that only root can
/// read. Returns that refusal.
fn refusal_for_reader(hosts: &Hosts, dir: &str) -> Result<String> {
    hosts
        .shell(15, &format!("mkdir -m 700 {dir} && cd {dir} && echo x >file && ln -s file link"))?;
    let all = NAMES.iter().map(|name| refusal(hosts, "viewer", &format!("{dir}/{name}")));
    let mut all = all.collect::<Result<Vec<_>>>()?;
    all.dedup();
    ensure_safety!(all.len() == 1, "a reader can tell the files of {dir} apart: {all:#?}");
    Ok(all.concat())
}

pub(super) fn check_limits(hosts: &Hosts) -> Result<()> {
    let outside = refusal_for_reader(hosts, "/etc/private")?;
    ensure!(outside.contains("`files`"), "{outside}");

    hosts.succeed(&["backup", "keygen", "backup.key"])?;
    let key = hosts.install_secret(hosts.spec().with_file_name("backup.key"))?;
    let password = "/etc/etcd-manager/root.password";
    for number in [15, 16] {
        hosts.shell(number, &format!("umask 077 && echo secret >{password}"))?;
    }
    hosts.set(&format!(
        "[auth]\nuser = 'root'\npassword-file = '{password}'\n[backup]\nkey-file = '{key}'"
    ))?;
    hosts.apply()?;
    hosts.succeed(&["backup", "create"])?;

    hosts.set("[backup]\nkey-file = '/etc/private/file'")?;
    let output = hosts.run(&["apply"])?;
    ensure!(output.code == 5 && output.err.contains("`files`"), "{output:?}");

    let allowed = refusal_for_reader(hosts, "/etc/etcd-manager/private")?;
    ensure!(allowed.contains(crate::harness::phrases::access::CAUSE_HIDDEN), "{allowed}");
    let detailed = refusal(hosts, "ann", "/etc/etcd-manager/private/missing")?;
    ensure!(detailed.contains("FILE"), "{detailed}");
    Ok(())
}
