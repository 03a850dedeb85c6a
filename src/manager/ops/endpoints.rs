//! Connects to an etcd cluster by its client URLs, without a spec or an agent.

mod agreement;
pub(crate) mod answer;
pub(crate) mod members;
pub(crate) mod reader;
pub(crate) mod v2_listing;
pub(crate) mod view;

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use base::{Clock as _, SystemClock};
use client::{Client, ClientError, ClientOptions, Credential};
use tls::{CertificateFiles, ClientSettings, ClientTls, Roots};
use tonic::Code;

use crate::outcome::{Failure, USAGE};

const OPTIONS: ClientOptions = ClientOptions {
    connect_timeout: Duration::from_secs(3),
    request_timeout: Duration::from_secs(30),
};

/// A cluster's addresses and credentials.
#[derive(Debug, Clone)]
pub struct EndpointOptions {
    pub urls: Vec<String>,
    /// Whether the URLs in the member list may be contacted too.
    pub discovers_members: bool,
    pub cacert: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub login: Option<(String, Password)>,
    /// Whether the environment tells etcdctl not to verify the server, which is never followed.
    pub asks_to_skip_verification: bool,
    pub names: OptionNames,
}

#[derive(Clone)]
pub enum Password {
    File(PathBuf),
    Text(String),
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Password").finish_non_exhaustive()
    }
}

/// How a command spells the options, for its errors.
#[derive(Debug, Clone, Copy)]
pub struct OptionNames {
    urls: &'static str,
    /// Precedes `user` and `password-file`.
    prefix: &'static str,
}

impl OptionNames {
    pub const ENDPOINTS: Self = Self { urls: "--endpoints", prefix: "--" };
    pub const FROM: Self = Self { urls: "--from", prefix: "--from-" };

    /// The client's own texts for login errors refer to the spec, which does not apply here.
    pub(crate) fn describe(self, error: &ClientError) -> String {
        let prefix = self.prefix;
        match error {
            ClientError::NoUser => format!(
                "it requires authentication. Pass {prefix}user and {prefix}password-file, or a client certificate of a user with the role `root`"
            ),
            ClientError::WrongUser { endpoint, user, .. } => {
                format!(
                    "{endpoint} rejected user {user:?}. Correct {prefix}user or {prefix}password-file"
                )
            }
            ClientError::Refused { code: Code::PermissionDenied, .. } => {
                format!("{error}. Use a user with the role `root`")
            }
            _ => error.to_string(),
        }
    }
}

/// Describes an error of a command that was given `--endpoints`.
pub(crate) fn describe(error: &ClientError) -> String {
    let text = login_problem(error).unwrap_or_else(|| error.to_string());
    base::layout::printable(&text)
}

/// The cause and the next step if etcd rejected the caller. It is the same for every member.
pub(crate) fn login_problem(error: &ClientError) -> Option<String> {
    const LOGIN: &str = "ETCDCTL_USER and ETCDCTL_PASSWORD, or --user and --password-file";
    match error {
        ClientError::NoUser => Some(format!(
            "it requires authentication. Log in as a user with the role `root`: use {LOGIN}, or a client certificate"
        )),
        ClientError::WrongUser { user, .. } => {
            Some(format!("etcd rejected user {user:?} or its password. Correct {LOGIN}"))
        }
        ClientError::Refused { message, .. } => missing_role(message),
        _ => None,
    }
}

/// etcd's maintenance calls deny access without a gRPC code, so only its message tells.
pub(crate) fn missing_role(message: &str) -> Option<String> {
    let text =
        "permission denied. The user needs the role `root`: `etcdctl user grant-role NAME root`";
    let is_denial = matches!(message, "auth: permission denied" | "etcdserver: permission denied");
    is_denial.then(|| text.to_owned())
}

/// One client per URL. None has connected yet.
pub(crate) struct Endpoints {
    pub(crate) clients: Vec<Client>,
    /// For HTTP/1 requests.
    pub(crate) page_tls: Option<ClientTls>,
    tls: Option<ClientTls>,
    credential: Option<Arc<Credential>>,
}

impl Endpoints {
    pub(crate) fn urls(&self) -> Vec<&str> {
        self.clients.iter().flat_map(Client::endpoints).collect()
    }

    fn client(&self, urls: &[&str]) -> Result<Client, ClientError> {
        let client = Client::with_tls(urls, OPTIONS, self.tls.as_ref())?;
        Ok(client.with_credential(self.credential.clone()))
    }
}

impl EndpointOptions {
    pub(crate) fn endpoints(&self) -> Result<Endpoints, Failure> {
        let wants_tls = self.cacert.is_some() || self.cert.is_some();
        let urls = self.urls.iter().map(|text| complete_url(text, wants_tls, self.names));
        let urls = urls.collect::<Result<Vec<_>, _>>().map_err(|why| Failure::new(USAGE, why))?;
        let has_tls = urls.iter().any(|url| url.starts_with("https://"));
        let mut endpoints = Endpoints {
            clients: Vec::new(),
            tls: has_tls.then(|| self.tls(&["h2"])).transpose()?,
            page_tls: has_tls.then(|| self.tls(&[])).transpose()?,
            credential: self.credential()?,
        };
        for url in &urls {
            let invalid = |error| Failure::new(USAGE, format!("{}: {error}", self.names.urls));
            let client = endpoints.client(&[url.as_str()]).map_err(invalid)?;
            endpoints.clients.push(client);
        }
        Ok(endpoints)
    }

    /// Lines about likely causes of a failed connection or login, which etcd's errors do not name.
    pub(crate) fn suspicions(&self) -> String {
        let mut text = String::new();
        let certificate =
            self.cert.as_ref().and_then(|it| tls::authority::inspect(it).ok()?.into_iter().next());
        if let Some(expired) = certificate.filter(|it| it.not_after < SystemClock.wall()) {
            let date = tls::shown_time(expired.not_after);
            text.push_str(&format!("\nThe client certificate expired at {date}. Renew it"));
        }
        if let Some((_, Password::File(file))) = &self.login
            && file.is_file()
            && disk::read_small_text(file)
                .is_ok_and(|it| it.trim_end_matches(['\n', '\r']) != it.trim())
        {
            text.push_str("\nThe password file starts or ends with white space, which counts as part of the password");
        }
        if self.asks_to_skip_verification {
            text.push_str("\nETCDCTL_INSECURE_SKIP_TLS_VERIFY is not supported. Pass the server's CA to --cacert, and use an address that its certificate names");
        }
        text
    }

    pub(crate) fn without_login(&self) -> Self {
        Self { login: None, ..self.clone() }
    }

    fn tls(&self, protocols: &[&str]) -> Result<ClientTls, Failure> {
        self.tls_trusting(self.cacert.clone().map_or(Roots::System, Roots::File), protocols)
    }

    pub(crate) fn tls_trusting(
        &self,
        roots: Roots,
        protocols: &[&str],
    ) -> Result<ClientTls, Failure> {
        let files = self.cert.clone().zip(self.key.clone());
        let identity = files.map(|(certificate, key)| CertificateFiles { certificate, key });
        let mut settings = ClientSettings::new(identity, roots);
        settings.protocols = protocols.iter().map(|&name| name.to_owned()).collect();
        ClientTls::new(settings).map_err(|error| {
            let (option, cause) = (self.names.urls, base::ErrorChain(&error));
            Failure::new(USAGE, format!("cannot load the TLS files for {option}: {cause}"))
        })
    }

    fn credential(&self) -> Result<Option<Arc<Credential>>, Failure> {
        let Some((user, password)) = &self.login else { return Ok(None) };
        let prefix = self.names.prefix;
        if user.contains(':') {
            let text = format!(
                "{prefix}user takes only a name. Put the password in {prefix}password-file"
            );
            return Err(Failure::new(USAGE, text));
        }
        let password = match password {
            Password::Text(text) => text.clone(),
            Password::File(file) => {
                // The file may be a pipe.
                let content = disk::read_small(file).map_err(|error| {
                    Failure::new(USAGE, format!("cannot read {prefix}password-file: {error}"))
                })?;
                String::from_utf8_lossy(&content).trim_end_matches(['\n', '\r']).to_owned()
            }
        };
        Ok(Some(Credential::new(user.clone(), move || Ok(password.clone()))))
    }
}

/// Adds a missing scheme. An error never repeats the text, which may contain a password.
fn complete_url(text: &str, wants_tls: bool, names: OptionNames) -> Result<String, String> {
    let OptionNames { urls, prefix } = names;
    let text = text.trim().trim_end_matches('/');
    if text.contains('@') {
        return Err(format!(
            "{urls} must not contain credentials. Use {prefix}user and {prefix}password-file"
        ));
    }
    match (text.split_once("://"), wants_tls) {
        (Some(("http", _)), true) => {
            Err(format!("{urls} has an http:// URL, but TLS options are given. Use https://"))
        }
        (Some(("http" | "https", _)), _) => Ok(text.to_owned()),
        (Some(_), _) => Err(format!("{urls} takes http:// and https:// URLs")),
        (None, true) => Ok(format!("https://{text}")),
        (None, false) => Ok(format!("http://{text}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_get_a_scheme_and_never_carry_a_password() {
        let complete = |text, wants_tls| complete_url(text, wants_tls, OptionNames::FROM);
        assert_eq!(complete("a:2379/", false).unwrap(), "http://a:2379");
        assert_eq!(complete("a:2379", true).unwrap(), "https://a:2379");
        assert_eq!(complete("https://a:2379", false).unwrap(), "https://a:2379");
        assert!(complete("http://a:2379", true).is_err());
        assert!(complete("unix://a:2379", false).is_err());
        assert!(!complete("http://root:secret@a:2379", false).unwrap_err().contains("secret"));
    }
}
