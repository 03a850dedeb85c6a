//! Replaces the hosts in the text of a recovered spec.

use std::collections::BTreeMap;

use spec::{ClusterSpec, Loaded, agent_file::normal_host, tls::bare};
use toml_edit::{
    DocumentMut, Formatted, Item, KeyMut,
    visit_mut::{self, VisitMut},
};

use crate::outcome::{BAD_SPEC, Failure, USAGE};

/// The spec's hosts in file order, without duplicates.
pub(crate) fn hosts_of(spec: &ClusterSpec) -> Vec<String> {
    let mut hosts = Vec::new();
    for node in &spec.nodes {
        if !hosts.contains(&node.host) {
            hosts.push(node.host.clone());
        }
    }
    hosts
}

/// Replaces the hosts in order, in each `host` key and in the URL lists.
pub(super) fn substitute(stored: &Loaded, hosts: &[String]) -> Result<Loaded, Failure> {
    let old = hosts_of(&stored.spec);
    if old.len() != hosts.len() {
        let text = format!(
            "give one host for each host of the stored spec ({}); you gave {}. To change the cluster's size, edit the recovered spec before `restore`",
            old.join(", "),
            hosts.len()
        );
        return Err(Failure::new(USAGE, text));
    }
    let document = stored.text.parse::<DocumentMut>();
    let mut document = document.map_err(|error| Failure::new(BAD_SPEC, error.to_string()))?;
    let hosts = old.into_iter().zip(hosts.iter().cloned()).collect();
    Substitution { hosts, key: String::new() }.visit_document_mut(&mut document);
    Ok(spec::parse(&stored.spec.source, &document.to_string())?)
}

struct Substitution {
    /// The new host for each old one.
    hosts: BTreeMap<String, String>,
    /// The key of the value that is being visited.
    key: String,
}

impl Substitution {
    fn host(&self, old: &str) -> Option<&str> {
        self.hosts.get(&normal_host(old)?).map(String::as_str)
    }

    fn url(&self, url: &str) -> Option<String> {
        let (old, _) = spec::host_and_port(url)?;
        let new = self.host(old).filter(|new| *new != old)?;
        // etcd cannot listen on a name.
        let is_name = bare(new).parse::<std::net::IpAddr>().is_err();
        let new = if is_name && self.key.starts_with("listen") { "0.0.0.0" } else { new };
        Some(url.replacen(&format!("://{old}"), &format!("://{new}"), 1))
    }
}

impl VisitMut for Substitution {
    fn visit_table_like_kv_mut(&mut self, key: KeyMut<'_>, node: &mut Item) {
        key.get().clone_into(&mut self.key);
        visit_mut::visit_table_like_kv_mut(self, key, node);
    }

    fn visit_string_mut(&mut self, node: &mut Formatted<String>) {
        let old = node.value();
        let new = if self.key == "host" {
            bare(self.host(old).unwrap_or(old)).to_owned()
        } else if self.key.ends_with("urls") {
            let urls = old.split(',').map(|url| self.url(url).unwrap_or_else(|| url.to_owned()));
            urls.collect::<Vec<_>>().join(",")
        } else {
            return;
        };
        let decor = node.decor().clone();
        *node = Formatted::new(new);
        *node.decor_mut() = decor;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text([first, second]: [&str; 2], listen: &str) -> String {
        format!(
            r#"[cluster]
name = "127.0.0.2"
[[node]]
name = "a"
host = "{}" # rack 1
listen-client-urls = ["http://{listen}:2379"]
advertise-client-urls = ["http://{first}:2379", "http://127.0.0.22:2379"]
[[node]]
name = "b"
host = "{second}"
"#,
            bare(first)
        )
    }

    #[test]
    fn hosts_are_replaced_once_and_only_in_addresses() {
        let stored = text(["127.0.0.2", "127.0.0.3"], "127.0.0.2");
        let stored = spec::parse("/w/cluster.toml".as_ref(), &stored).unwrap();
        for (hosts, listen) in [
            (["127.0.0.2", "127.0.0.3"], "127.0.0.2"),
            (["127.0.0.3", "127.0.0.2"], "127.0.0.3"),
            (["[::1]", "127.0.0.3"], "[::1]"),
            (["a.invalid", "b.invalid"], "0.0.0.0"),
        ] {
            let new = substitute(&stored, &hosts.map(str::to_owned)).unwrap();
            assert_eq!(new.text, text(hosts, listen));
        }
        assert_eq!(substitute(&stored, &["a.invalid".to_owned()]).unwrap_err().code, USAGE);
    }
}
