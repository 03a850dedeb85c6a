//! Hides a stock etcd member from clients while its empty cluster awaits a restore.
//!
//! Stock etcd cannot be told to refuse requests. It therefore listens on a loopback address that
//! only the agent knows, and clients find the usual port closed.

use sha2::{Digest, Sha256};

use super::Launch;
use crate::variables::SPECIFIED;

const LISTEN: &str = "ETCD_LISTEN_CLIENT_URLS";
/// The variables that open ports for clients.
const CLIENT_LISTENERS: [&str; 2] = [LISTEN, "ETCD_LISTEN_CLIENT_HTTP_URLS"];
const TOKEN: &str = "ETCD_INITIAL_CLUSTER_TOKEN";
const DEFAULT_PORT: u16 = 2379;

impl Launch {
    /// Moves the client listeners to a loopback address that is derived from the cluster token and
    /// the node's name. The port stays the same, because the node has it to itself.
    pub fn hide_from_clients(&mut self) {
        let value = |name: &str| self.environment.get(name).map_or("", String::as_str);
        let port_of = |url: &str| url.rsplit_once(':')?.1.parse::<u16>().ok();
        let port = value(LISTEN).split(',').find_map(port_of).unwrap_or(DEFAULT_PORT);
        let hash = Sha256::digest(format!("{} {}", value(TOKEN), value("ETCD_NAME")));
        // 127.128.0.1 to 127.255.255.254, away from the addresses that people configure.
        let url =
            format!("http://127.{}.{}.{}:{port}", hash[0] | 0x80, hash[1], hash[2].clamp(1, 254));
        for name in CLIENT_LISTENERS {
            if let Some(specified) = self.environment.remove(name) {
                self.environment.insert(format!("{SPECIFIED}{name}"), specified);
            }
        }
        self.environment.insert(LISTEN.to_owned(), url);
    }

    /// This launch as it was before [`Self::hide_from_clients`]. `None` if it is not hidden, or if
    /// `desired` is of the restored cluster, in which a hidden member must be restarted.
    pub(super) fn unhidden(&self, desired: &Self) -> Option<Self> {
        let is_hidden = |it: &Self| it.environment.contains_key(&format!("{SPECIFIED}{LISTEN}"));
        let is_restored = self.environment.get(TOKEN) != desired.environment.get(TOKEN);
        if !is_hidden(self) || is_hidden(desired) || is_restored {
            return None;
        }
        let mut launch = self.clone();
        for name in CLIENT_LISTENERS {
            let specified = launch.environment.remove(&format!("{SPECIFIED}{name}"));
            launch.environment.extend(specified.map(|value| (name.to_owned(), value)));
        }
        Some(launch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn launch(token: &str) -> Launch {
        let variables = [
            (LISTEN, "https://0.0.0.0:4001,http://127.0.0.1:2379"),
            (CLIENT_LISTENERS[1], "http://0.0.0.0:8080"),
            (TOKEN, token),
        ];
        let environment = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Launch { binary: "/usr/bin/etcd".into(), user: None, environment: environment.into() }
    }

    #[test]
    fn a_hidden_member_matches_the_spec_only_until_the_restore() {
        let mut hidden = launch("empty");
        hidden.hide_from_clients();
        let url = &hidden.environment[LISTEN];
        assert!(url.starts_with("http://127.") && url.ends_with(":4001"), "{url}");
        assert!(!url.contains("127.0.") && !url.contains(','), "{url}");
        assert!(!hidden.environment.contains_key(CLIENT_LISTENERS[1]));
        assert!(hidden.changes(&launch("empty")).is_empty());
        assert!(hidden.changes(&hidden).is_empty());
        assert!(!hidden.changes(&launch("restored")).is_empty());
    }
}
