//! Parses node hosts and URLs, applying etcd's rules before etcd sees them.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use crate::raw::Located;

/// Host and port of a URL such as `http://[::1]:2379`.
#[must_use]
pub fn host_and_port(url: &str) -> Option<(&str, &str)> {
    url.split_once("://")?.1.trim_end_matches('/').rsplit_once(':')
}

/// Whether a URL uses plaintext on an address other than loopback.
#[must_use]
pub fn is_exposed_plaintext(url: &str) -> bool {
    let host = host_and_port(url).and_then(|(host, _)| Host::parse(host.trim_matches(['[', ']'])));
    url.trim_start().starts_with("http://") && !host.is_some_and(|it| it.is_loopback())
}

/// An IP address or a lowercase host name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Host {
    Ip(IpAddr),
    Name(String),
}

impl Host {
    /// Parses an IP address or a host name.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Ok(ip) = text.parse() {
            return Some(Self::Ip(ip));
        }
        let label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
                && !label.starts_with('-')
                && !label.ends_with('-')
        };
        // An all-numeric last label is a mistyped IP address, not a name.
        let numeric =
            text.rsplit('.').next().is_some_and(|last| last.chars().all(|c| c.is_ascii_digit()));
        let legal = text.len() <= 253 && text.split('.').all(label) && !numeric;
        legal.then(|| Self::Name(text.to_ascii_lowercase()))
    }

    pub(crate) fn is_loopback(&self) -> bool {
        match self {
            Self::Ip(ip) => ip.is_loopback(),
            Self::Name(name) => name == "localhost",
        }
    }

    pub(crate) const fn is_wildcard(&self) -> bool {
        match self {
            Self::Ip(ip) => ip.is_unspecified(),
            Self::Name(_) => false,
        }
    }

    /// Whether the two may refer to the same network interface.
    fn meets(&self, other: &Self) -> bool {
        self == other
            || self.is_wildcard()
            || other.is_wildcard()
            || (self.is_localhost() && other.is_localhost())
    }

    fn is_localhost(&self) -> bool {
        match self {
            Self::Ip(ip) => {
                [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)].contains(ip)
            }
            Self::Name(name) => name == "localhost",
        }
    }

    /// A key that identifies the machine. All loopback addresses share one.
    pub(crate) fn machine(&self) -> String {
        if self.is_loopback() { "loopback".to_owned() } else { self.to_string() }
    }
}

/// Formats the host for a URL, with IPv6 in brackets.
impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(IpAddr::V6(ip)) => write!(f, "[{ip}]"),
            Self::Ip(ip) => write!(f, "{ip}"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

/// A client or peer URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) tls: bool,
    pub(crate) host: Host,
    pub(crate) port: u16,
}

/// Whether a URL is listened on or advertised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Listen,
    Advertise,
}

/// The reason and the suggested fix.
type Refused = (String, String);

impl Address {
    pub(crate) const fn plain(host: Host, port: u16) -> Self {
        Self { tls: false, host, port }
    }

    /// Reads `http://HOST:PORT` or `https://HOST:PORT`.
    pub(crate) fn parse(text: &str, purpose: Purpose) -> Result<Self, Refused> {
        let refuse = |reason: &str, remedy: String| Err((format!("URL {text:?} {reason}"), remedy));
        let Some((scheme, rest)) = text.split_once("://") else {
            let bare = text.trim_start_matches('/');
            return refuse("has no scheme", format!("write \"http://{bare}\""));
        };
        let tls = match scheme {
            "http" => false,
            "https" => true,
            _ => return refuse("has an unsupported scheme", "use http or https".to_owned()),
        };
        if rest.contains(['/', '?', '#', '@']) || rest.contains(char::is_whitespace) {
            let remedy = "remove everything except the scheme, host and port";
            return refuse("has more than a host and a port", remedy.to_owned());
        }
        let bracketed = rest.starts_with('[');
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !port.contains(']') => (host, port),
            _ => {
                return refuse("has no port", format!("add the port, as in \"{text}:2379\""));
            }
        };
        let Some(port) = port.parse::<u16>().ok().filter(|port| *port > 0) else {
            return refuse("has an invalid port", "use a port from 1 to 65535".to_owned());
        };
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let host = match Host::parse(bare) {
            Some(host) if bracketed == matches!(host, Host::Ip(IpAddr::V6(_))) => host,
            _ => {
                let remedy = "use an IP address (IPv6 in brackets) or a host name";
                return refuse("has an invalid host", remedy.to_owned());
            }
        };
        match (purpose, &host) {
            (Purpose::Listen, Host::Name(name)) if name != "localhost" => refuse(
                "cannot be listened on, because it has a host name",
                "etcd binds only to IP addresses: use the machine's address, or 0.0.0.0 for all"
                    .to_owned(),
            ),
            (Purpose::Advertise, host) if host.is_wildcard() => refuse(
                "advertises a wildcard address",
                "use the address or name at which others reach this node".to_owned(),
            ),
            _ => Ok(Self { tls, host, port }),
        }
    }

    /// Whether two listeners on one machine would conflict.
    pub(crate) fn collides(&self, other: &Self) -> bool {
        self.port == other.port && self.host.meets(&other.host)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "https" } else { "http" };
        write!(f, "{scheme}://{}:{}", self.host, self.port)
    }
}

/// A node's listen and advertise URLs for clients or for peers.
#[derive(Debug, Default)]
pub(crate) struct Urls {
    pub(crate) listen: Vec<Located<Address>>,
    pub(crate) advertise: Vec<Located<Address>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn legal_urls_keep_their_text() {
        for text in ["http://10.0.34.15:2380", "https://etcd-1.example.org:2379", "http://[::1]:80"]
        {
            let address = Address::parse(text, Purpose::Advertise).expect(text);
            assert_eq!(address.to_string(), text);
        }
    }

    #[test]
    fn each_illegal_url_is_refused_for_its_own_reason() {
        for (text, reason) in [
            ("10.0.0.1:2380", "no scheme"),
            ("http://10.0.0.1", "no port"),
            ("http://[::1]", "no port"),
            ("http://10.0.0.1:0", "invalid port"),
            ("http://10.0.0.1:99999", "invalid port"),
            ("http://10.0.0.1:2380/", "more than a host and a port"),
            ("http://u@h:1", "more than a host and a port"),
            ("http://300.1.1.1:2380", "invalid host"),
            ("http://::1:2380", "invalid host"),
            ("http://[10.0.0.1]:2380", "invalid host"),
            ("http://:2380", "invalid host"),
            ("unix://x:1", "unsupported scheme"),
            ("http://0.0.0.0:2380", "wildcard"),
        ] {
            let (found, remedy) = Address::parse(text, Purpose::Advertise).expect_err(text);
            assert!(found.contains(reason), "{text}: {found}");
            assert!(!remedy.is_empty());
        }
        let named = Address::parse("http://db1:2380", Purpose::Listen).expect_err("a name");
        assert!(named.0.contains("has a host name"));
    }

    #[test]
    fn a_wildcard_listener_collides_with_every_address_of_its_port() {
        let parse = |text| Address::parse(text, Purpose::Listen).expect(text);
        assert!(parse("http://0.0.0.0:1").collides(&parse("http://10.0.0.1:1")));
        assert!(parse("http://localhost:1").collides(&parse("http://127.0.0.1:1")));
        assert!(!parse("http://10.0.0.2:1").collides(&parse("http://10.0.0.1:1")));
        assert!(!parse("http://10.0.0.1:2").collides(&parse("http://10.0.0.1:1")));
    }
}
