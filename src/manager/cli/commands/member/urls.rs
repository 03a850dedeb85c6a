//! Makes the explicit URLs of a node follow a change of its host. An adopted node has all four lists.

use std::{collections::BTreeSet, net::IpAddr};

use spec::{NodeSpec, edit::Setting, host_and_port, tls::bare};

/// Keys of a `[[node]]`, with their new values.
pub(super) type Keys = Vec<(&'static str, Setting)>;

/// Flags with listen addresses, which no option of `member move` sets.
const LISTEN_FLAGS: [&str; 2] = ["listen-client-http-urls", "listen-metrics-urls"];

/// One of a node's URL lists.
struct List<'a> {
    key: &'static str,
    option: &'static str,
    port_key: &'static str,
    urls: &'a [String],
}

fn lists(node: &NodeSpec) -> [List<'_>; 4] {
    [
        ("listen-peer-urls", "--listen-peer-url", "peer-port", &node.listen_peer_urls),
        ("advertise-peer-urls", "--peer-url", "peer-port", &node.advertise_peer_urls),
        ("listen-client-urls", "--listen-client-url", "client-port", &node.listen_client_urls),
        ("advertise-client-urls", "--client-url", "client-port", &node.advertise_client_urls),
    ]
    .map(|(key, option, port_key, urls)| List { key, option, port_key, urls })
}

/// The further keys that an edit with `keys` needs. `given` holds the keys of the node's table.
///
/// The error names every option that is needed because a new value cannot be derived.
pub(super) fn follow(
    node: &NodeSpec,
    given: &BTreeSet<String>,
    keys: &[(&'static str, Setting)],
) -> Result<Keys, String> {
    let value = |key: &str| keys.iter().find(|(set, _)| *set == key).map(|(_, value)| value);
    let host = match value("host") {
        Some(Setting::Text(host)) => Some(host.as_str()),
        _ => None,
    };
    let lists = lists(node);
    let changes_port = |list: &List<'_>| match value(list.key) {
        Some(Setting::List(urls)) => !ports(urls).is_subset(&ports(list.urls)),
        _ => false,
    };
    let (mut followers, mut needed) = (Keys::new(), Vec::new());
    for list in lists.iter().filter(|list| given.contains(list.key) && value(list.key).is_none()) {
        let List { key, option, port_key, urls } = *list;
        let keeps_port = value(port_key).is_none();
        if host.is_none() && keeps_port {
            continue;
        }
        let mut side = lists.iter().filter(|other| other.port_key == port_key);
        let host = host.filter(|_| keeps_port && !side.any(changes_port));
        match host.and_then(|host| on_host(list, &node.host, host)) {
            Some(moved) if moved == urls => {}
            Some(moved) => followers.push((key, Setting::List(moved))),
            None if keeps_port || !is_listen(list) => {
                needed.push(format!("pass {option} (`{key}` is {})", urls.join(",")));
            }
            None => needed.push(format!(
                "pass {option} instead of --{port_key} (`{key}` is {})",
                urls.join(",")
            )),
        }
    }
    // A new incarnation runs on another machine, which cannot bind to the old address.
    for flag in LISTEN_FLAGS.into_iter().filter(|_| value("incarnation").is_some()) {
        // A flag that comes from `metrics-port` follows the host.
        let urls =
            node.flag_keys.get(flag).and_then(|_| node.flags.get(flag)).map_or("", String::as_str);
        let mut hosts = urls.split(',').filter_map(host_and_port).map(|(host, _)| host);
        if hosts.any(|host| is_same(host, &node.host) && !is_loopback(host)) {
            let other = if flag == "listen-metrics-urls" {
                ", or replace it with `metrics-port`"
            } else {
                ""
            };
            needed
                .push(format!("first change the flag `{flag}` in the spec (it is {urls}){other}"));
        }
    }
    if needed.is_empty() {
        return Ok(followers);
    }
    Err(format!(
        "cannot move {}: the spec sets URLs for it whose new values are ambiguous. Repeat an option for several URLs, and listen on IP addresses:\n  {}",
        node.name,
        needed.join("\n  ")
    ))
}

/// The list with `old` replaced by `new`. `None` if a URL may belong to the old machine under another name, or if a listener would
/// get a host name, to which etcd does not bind.
fn on_host(list: &List<'_>, old: &str, new: &str) -> Option<Vec<String>> {
    let mut moved = Vec::new();
    for url in list.urls {
        let ((scheme, _), (host, port)) = (url.split_once("://")?, host_and_port(url)?);
        let is_portable = ip(host).is_some_and(|ip| ip.is_unspecified())
            || is_loopback(host) && list.key != "advertise-peer-urls";
        let url = match (is_same(host, old), ip(new)) {
            _ if scheme.starts_with("unix") => url.clone(),
            (true, Some(IpAddr::V6(new))) => format!("{scheme}://[{new}]:{port}"),
            (true, None) if is_listen(list) => return None,
            (true, _) => format!("{scheme}://{new}:{port}"),
            (false, _) if is_portable => url.clone(),
            (false, _) => return None,
        };
        if !moved.contains(&url) {
            moved.push(url);
        }
    }
    Some(moved)
}

fn is_listen(list: &List<'_>) -> bool {
    list.key.starts_with("listen-")
}

fn ports(urls: &[String]) -> BTreeSet<&str> {
    urls.iter().filter_map(|url| host_and_port(url)).map(|(_, port)| port).collect()
}

fn ip(host: &str) -> Option<IpAddr> {
    bare(host).parse().ok()
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || ip(host).is_some_and(|ip| ip.is_loopback())
}

/// The spec's parser has normalised both.
fn is_same(one: &str, other: &str) -> bool {
    bare(one) == bare(other)
}

#[cfg(test)]
mod tests {
    use spec::edit::{self, Edit};

    use super::*;

    const ADOPTED: &str = r#"[cluster]
name = "c"
[[node]]
name = "n1"
host = "10.0.0.1"
listen-client-urls = ["http://10.0.0.1:31379", "http://127.0.0.1:31379"]
advertise-client-urls = ["http://10.0.0.1:31379"]
listen-peer-urls = ["http://0.0.0.0:31380"]
advertise-peer-urls = ["http://10.0.0.1:31380"]
"#;

    /// Moves the node to another machine, and returns its four lists.
    fn moved(text: &str, host: &str, mut keys: Keys) -> Result<[String; 4], String> {
        let source = std::path::Path::new("/c/cluster.toml");
        let node = spec::parse(source, text).map_err(|it| it.to_string())?.spec.nodes.remove(0);
        keys.push(("host", Setting::Text(host.to_owned())));
        keys.push(("incarnation", Setting::Number(2)));
        let followers = follow(&node, &edit::keys_of(text, "n1"), &keys)?;
        keys.extend(followers);
        let after = edit::edit(source, text, &Edit::Set { name: node.name, keys });
        let after = after.map_err(|it| it.to_string())?;
        Ok(lists(&after.spec.nodes[0]).map(|list| list.urls.join(",")))
    }

    fn list(key: &'static str, url: &str) -> Keys {
        vec![(key, Setting::List(vec![url.to_owned()]))]
    }

    #[test]
    fn the_old_host_is_replaced_and_ports_and_other_listeners_are_kept() {
        for (host, shown) in [("10.0.0.4", "10.0.0.4"), ("fd00::4", "[fd00::4]")] {
            let expected = [
                "http://0.0.0.0:31380".to_owned(),
                format!("http://{shown}:31380"),
                format!("http://{shown}:31379,http://127.0.0.1:31379"),
                format!("http://{shown}:31379"),
            ];
            assert_eq!(moved(ADOPTED, host, Keys::new()), Ok(expected));
        }
        let listen = list("listen-client-urls", "http://10.0.0.4:31379");
        assert_eq!(moved(ADOPTED, "h4", listen).unwrap()[3], "http://h4:31379");
    }

    #[test]
    fn one_refusal_names_everything_that_is_ambiguous() {
        let needed = |text: &str, host, keys| {
            let refusal = moved(text, host, keys).unwrap_err();
            let second_word = |line: &str| line.split_whitespace().nth(1).unwrap().to_owned();
            refusal.lines().skip(1).map(second_word).collect::<Vec<_>>()
        };
        assert_eq!(needed(ADOPTED, "h4", Keys::new()), ["--listen-client-url"]);
        let named = ADOPTED.replace("host = \"10.0.0.1\"", "host = \"h1\"");
        let all = ["--peer-url", "--listen-client-url", "--client-url"];
        assert_eq!(needed(&named, "10.0.0.4", Keys::new()), all);
        let port = vec![("peer-port", Setting::Number(2380))];
        assert_eq!(needed(ADOPTED, "10.0.0.4", port), ["--listen-peer-url", "--peer-url"]);
        let url = list("advertise-peer-urls", "http://10.0.0.4:2380");
        assert_eq!(needed(ADOPTED, "10.0.0.4", url), ["--listen-peer-url"]);
        let metrics =
            format!("{ADOPTED}[node.flags]\nlisten-metrics-urls = \"http://10.0.0.1:2381\"\n");
        let refusal = moved(&metrics, "10.0.0.4", Keys::new()).unwrap_err();
        assert!(refusal.contains("`listen-metrics-urls`"), "{refusal}");
    }
}
