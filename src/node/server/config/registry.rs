//! Settings of v3 discovery: `--discovery-endpoints`, `--discovery-token` and the client's options.

use std::{fmt, path::PathBuf, time::Duration};

use base::flags::Given;
use http::Uri;
use tls::{CertificateFiles, ClientSettings, Roots};

use super::Refusal;

/// The etcd cluster in which the members of a new cluster register.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registry {
    pub endpoints: Vec<RegistryEndpoint>,
    pub token: String,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    /// Zero disables pings.
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    pub tls: ClientSettings,
    pub login: Option<Login>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryEndpoint {
    /// `host:port`.
    pub address: String,
    pub is_secure: bool,
}

/// `--discovery-user` and `--discovery-password`.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    pub user: String,
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Returns `None` if v3 discovery is not configured.
pub(super) fn build(given: &Given) -> Result<Option<Registry>, Refusal> {
    let (endpoints, token) = (given.list("discovery-endpoints"), given.text("discovery-token"));
    if endpoints.is_empty() != token.is_empty() {
        let text = "both --discovery-token and --discovery-endpoints must be set";
        return Err(Refusal::invalid(text.to_owned()));
    }
    if endpoints.is_empty() {
        return Ok(None);
    }
    let tls = tls(given)?;
    let wants_tls = tls.identity.is_some()
        || tls.roots != Roots::System
        || !given.switch("discovery-insecure-transport");
    Ok(Some(Registry {
        endpoints: endpoints.iter().map(|it| endpoint(it, wants_tls)).collect::<Result<_, _>>()?,
        token: token.to_owned(),
        dial_timeout: given.duration_or("discovery-dial-timeout", Duration::from_secs(2)),
        request_timeout: given.duration_or("discovery-request-timeout", Duration::from_secs(5)),
        keepalive_time: given.duration("discovery-keepalive-time"),
        keepalive_timeout: given.duration_or("discovery-keepalive-timeout", Duration::from_secs(6)),
        tls,
        login: login(given)?,
    }))
}

/// As in etcd's client, a scheme decides about TLS. Without one, the TLS flags do.
fn endpoint(text: &str, wants_tls: bool) -> Result<RegistryEndpoint, Refusal> {
    let parse = || {
        let (is_secure, address) = match text.split_once("://") {
            Some(("https", address)) => (true, address),
            Some(("http", address)) => (false, address),
            Some(_) => return None,
            None => (wants_tls, text),
        };
        let uri: Uri = format!("http://{address}").parse().ok()?;
        let address = format!("{}:{}", uri.host()?, uri.port_u16()?);
        Some(RegistryEndpoint { address, is_secure })
    };
    parse().ok_or_else(|| {
        Refusal::invalid(format!(
            "invalid endpoint {text:?} in --discovery-endpoints: use HOST:PORT, http://HOST:PORT or https://HOST:PORT"
        ))
    })
}

fn tls(given: &Given) -> Result<ClientSettings, Refusal> {
    let path = |name: &str| Some(given.text(name)).filter(|it| !it.is_empty()).map(PathBuf::from);
    let identity = match (path("discovery-cert"), path("discovery-key")) {
        (Some(certificate), Some(key)) => Some(CertificateFiles { certificate, key }),
        (None, None) => None,
        _ => {
            let text = "both --discovery-cert and --discovery-key must be set";
            return Err(Refusal::invalid(text.to_owned()));
        }
    };
    let roots = if given.switch("discovery-insecure-skip-tls-verify") {
        Roots::Anyone
    } else {
        path("discovery-cacert").map_or(Roots::System, Roots::File)
    };
    Ok(ClientSettings { protocols: vec!["h2".to_owned()], ..ClientSettings::new(identity, roots) })
}

fn login(given: &Given) -> Result<Option<Login>, Refusal> {
    let (user, password) = match (given.text("discovery-user"), given.text("discovery-password")) {
        (user, "") => user.split_once(':').unwrap_or((user, "")),
        both => both,
    };
    if user.is_empty() != password.is_empty() {
        let text = "both --discovery-user and --discovery-password must be set";
        return Err(Refusal::invalid(text.to_owned()));
    }
    Ok((!user.is_empty()).then(|| Login { user: user.to_owned(), password: password.to_owned() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(flags: &str) -> Result<Option<Registry>, Refusal> {
        let flags = flags.split(' ').map(|flag| format!("--discovery-{flag}"));
        build(&base::flags::read_arguments(&flags.collect::<Vec<_>>())?.given)
    }

    #[test]
    fn a_scheme_decides_about_tls_and_otherwise_the_flags_do() {
        for (more, bare) in [
            ("user=", false),
            ("cacert=/ca", true),
            ("insecure-transport=false", true),
            ("insecure-skip-tls-verify", true),
        ] {
            let flags = format!("token=t endpoints=a:1,http://b:2,https://[::1]:3 {more}");
            let endpoints = read(&flags).unwrap().unwrap().endpoints;
            let found: Vec<_> = endpoints.iter().map(|it| (&*it.address, it.is_secure)).collect();
            assert_eq!(found, [("a:1", bare), ("b:2", false), ("[::1]:3", true)], "{more}");
        }
    }

    #[test]
    fn incomplete_settings_are_refused() {
        assert_eq!(read("user="), Ok(None));
        for flags in [
            "token=t",
            "endpoints=a:1",
            "token=t endpoints=a",
            "token=t endpoints=unix://a:1",
            "token=t endpoints=a:1 cert=/c",
            "token=t endpoints=a:1 user=u",
            "token=t endpoints=a:1 password=p",
        ] {
            assert_eq!(read(flags).unwrap_err().exit, 1, "{flags}");
        }
    }

    #[test]
    fn the_password_may_follow_the_user_and_is_not_printed() {
        let registry = read("token=t endpoints=a:1 user=u:se:cret").unwrap().unwrap();
        assert!(!format!("{registry:?}").contains("cret"));
        assert_eq!(registry.login.unwrap().password, "se:cret");
    }
}
