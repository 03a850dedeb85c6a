//! The options that locate the source and authenticate to it.

use std::{path::PathBuf, sync::Arc, time::Duration};

use client::{Client, ClientOptions, Credential};
use tls::{CertificateFiles, ClientSettings, ClientTls, Roots};

use crate::outcome::{Failure, USAGE};

const OPTIONS: ClientOptions = ClientOptions {
    connect_timeout: Duration::from_secs(3),
    request_timeout: Duration::from_secs(30),
};

/// The source's addresses and credentials.
#[derive(Debug)]
pub struct SourceOptions {
    /// Client URLs of the source.
    pub from: Vec<String>,
    /// CA file to verify the source's certificates.
    pub from_cacert: Option<PathBuf>,
    /// Client certificate for the source.
    pub from_cert: Option<PathBuf>,
    /// Private key of `from_cert`.
    pub from_key: Option<PathBuf>,
    /// A user of the source with the role `root`.
    pub from_user: Option<String>,
    /// File with the password of `from_user`.
    pub from_password_file: Option<PathBuf>,
}

/// One client per URL. None has connected yet.
pub(super) struct Endpoints {
    pub(super) clients: Vec<Client>,
    /// For HTTP/1 requests.
    pub(super) page_tls: Option<ClientTls>,
}

impl Endpoints {
    pub(super) fn urls(&self) -> Vec<&str> {
        self.clients.iter().flat_map(Client::endpoints).collect()
    }
}

impl SourceOptions {
    pub(super) fn endpoints(&self) -> Result<Endpoints, Failure> {
        let wants_tls = self.from_cacert.is_some() || self.from_cert.is_some();
        let urls = self.from.iter().map(|text| complete_url(text, wants_tls));
        let urls = urls.collect::<Result<Vec<_>, _>>().map_err(|why| Failure::new(USAGE, why))?;
        let has_tls = urls.iter().any(|url| url.starts_with("https://"));
        let tls = has_tls.then(|| self.tls(&["h2"])).transpose()?;
        let page_tls = has_tls.then(|| self.tls(&[])).transpose()?;
        let credential = self.credential()?;
        let connect = |url: &String| match Client::with_tls(&[url], OPTIONS, tls.as_ref()) {
            Ok(client) => Ok(client.with_credential(credential.clone())),
            Err(error) => Err(Failure::new(USAGE, format!("--from: {error}"))),
        };
        Ok(Endpoints { clients: urls.iter().map(connect).collect::<Result<_, _>>()?, page_tls })
    }

    fn tls(&self, protocols: &[&str]) -> Result<ClientTls, Failure> {
        let files = self.from_cert.clone().zip(self.from_key.clone());
        let identity = files.map(|(certificate, key)| CertificateFiles { certificate, key });
        let roots = self.from_cacert.clone().map_or(Roots::System, Roots::File);
        let mut settings = ClientSettings::new(identity, roots);
        settings.protocols = protocols.iter().map(|&name| name.to_owned()).collect();
        ClientTls::new(settings).map_err(|error| {
            let cause = base::ErrorChain(&error);
            Failure::new(USAGE, format!("cannot load the TLS files for the source: {cause}"))
        })
    }

    fn credential(&self) -> Result<Option<Arc<Credential>>, Failure> {
        let (Some(user), Some(file)) = (&self.from_user, &self.from_password_file) else {
            return Ok(None);
        };
        if user.contains(':') {
            let text = "--from-user takes only a name. Put the password in --from-password-file";
            return Err(Failure::new(USAGE, text));
        }
        // The file may be a pipe.
        let content = std::fs::read(file).map_err(|error| {
            Failure::new(USAGE, format!("cannot read --from-password-file: {error}"))
        })?;
        let password = String::from_utf8_lossy(&content).trim_end_matches(['\n', '\r']).to_owned();
        Ok(Some(Credential::new(user.clone(), move || Ok(password.clone()))))
    }
}

/// Adds a missing scheme. An error never repeats the text, which may contain a password.
fn complete_url(text: &str, wants_tls: bool) -> Result<String, &'static str> {
    let text = text.trim().trim_end_matches('/');
    if text.contains('@') {
        return Err(
            "--from must not contain credentials. Use --from-user and --from-password-file",
        );
    }
    match (text.split_once("://"), wants_tls) {
        (Some(("http", _)), true) => {
            Err("--from has an http:// URL, but TLS options are given. Use https://")
        }
        (Some(("http" | "https", _)), _) => Ok(text.to_owned()),
        (Some(_), _) => Err("--from takes http:// and https:// URLs"),
        (None, true) => Ok(format!("https://{text}")),
        (None, false) => Ok(format!("http://{text}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_get_a_scheme_and_never_carry_a_password() {
        assert_eq!(complete_url("a:2379/", false).unwrap(), "http://a:2379");
        assert_eq!(complete_url("a:2379", true).unwrap(), "https://a:2379");
        assert_eq!(complete_url("https://a:2379", false).unwrap(), "https://a:2379");
        assert!(complete_url("http://a:2379", true).is_err());
        assert!(complete_url("unix://a:2379", false).is_err());
        assert!(!complete_url("http://root:secret@a:2379", false).unwrap_err().contains("secret"));
    }
}
