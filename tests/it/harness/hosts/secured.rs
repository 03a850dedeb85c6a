//! Hosts whose agents use mutual TLS, and users with client certificates.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use hyper_util::rt::TokioIo;
use tls::{CertificateFiles, ClientSettings, ClientTls, Roots};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use super::{AgentsHave, Hosts, joined, netns};

impl Hosts {
    /// Like [`Hosts::plaintext`], with certificates from `etcd-manager pki` for agents and nodes. `ann`
    /// is an operator and the default identity, and `bob` is a reader.
    pub(crate) fn with_tls(count: u8, extra: &str) -> Result<Self> {
        Self::with_tls_and(count, extra, |_root| Ok(String::new()))
    }

    /// Like [`Hosts::with_tls`], with more `[allow]` lines, which `allow` builds from the test's
    /// directory.
    pub(crate) fn with_tls_and(
        count: u8,
        extra: &str,
        allow: impl FnOnce(&Path) -> Result<String>,
    ) -> Result<Self> {
        let mut hosts = Self::without_agents(count, 0)?;
        hosts.allow = allow(hosts.root.path())?;
        hosts.certified(extra)
    }

    /// Like [`Hosts::with_tls`], with another program for the nodes.
    pub(crate) fn with_tls_of(binary: PathBuf, count: u8, extra: &str) -> Result<Self> {
        let mut hosts = Self::without_agents(count, 0)?;
        hosts.binary = Some(binary);
        hosts.certified(extra)
    }

    pub(super) fn certified(mut self, extra: &str) -> Result<Self> {
        let hosts = &mut self;
        hosts.agents_have = AgentsHave::Tls;
        hosts.write_managed_spec(extra)?;
        hosts.certify(&["init", "--file", "cluster.toml"])?;
        hosts.certify(&["issue", "ann", "--for", "operator"])?;
        hosts.certify(&["issue", "bob", "--for", "reader"])?;
        hosts.shows = Some(hosts.person("ann"));
        for number in hosts.all.clone() {
            hosts.start_agent(number)?;
        }
        Ok(self)
    }

    /// Writes the operator's spec, with managed TLS.
    pub(crate) fn write_managed_spec(&self, extra: &str) -> Result<()> {
        let managed = format!("[tls]\nmode = \"managed\"\ndir = \"{}\"\n", self.pki().display());
        self.write_spec(&(managed + extra))
    }

    /// Calls a host's agent with the certificate `NAME.pem` from a directory.
    ///
    /// # Errors
    /// If the certificate cannot be loaded, or `work` fails.
    pub(crate) fn call<T: Send + 'static, F: Future<Output = Result<T>>>(
        &self,
        (dir, name): (PathBuf, &str),
        number: u8,
        work: impl FnOnce(Channel) -> F + Send + 'static,
    ) -> Result<T> {
        let pair = CertificateFiles {
            certificate: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}-key.pem")),
        };
        let called = self.network.on(super::OPERATOR, move || {
            let mut settings = ClientSettings::new(Some(pair), Roots::File(dir.join("ca.pem")));
            settings.protocols = vec!["h2".to_owned()];
            let tls = ClientTls::new(settings)?;
            let host = netns::address(number);
            let dial = service_fn(move |_| {
                let (tls, host) = (tls.clone(), host.clone());
                async move {
                    let io = TcpStream::connect((host.as_str(), 2378)).await?;
                    tls.connect(&host, io).await.map(TokioIo::new)
                }
            });
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async move {
                // The name is never resolved: the connector dials the host.
                let endpoint = Endpoint::from_static("http://agent");
                work(endpoint.connect_with_connector_lazy(dial)).await
            })
        });
        joined(called)
    }

    /// The certificates of a host.
    pub(crate) fn certificates_of(&self, number: u8) -> PathBuf {
        let pki = match self.production {
            Some(_) => self.file(number, "/etc/etcd-manager/pki"),
            None => self.pki(),
        };
        pki.join("hosts").join(self.host(number))
    }

    /// The PKI directory, which all hosts of the test share.
    pub(crate) fn pki(&self) -> PathBuf {
        self.root.path().join("pki")
    }

    /// A user's certificate directory.
    pub(crate) fn person(&self, name: &str) -> PathBuf {
        self.pki().join("people").join(name)
    }

    /// Runs `etcd-manager pki …`, which must succeed.
    pub(crate) fn certify(&self, arguments: &[&str]) -> Result<()> {
        let dir = self.pki().display().to_string();
        let said = self.run(&[&["pki"], arguments, &["--dir", &dir]].concat())?;
        ensure!(said.code == 0, "pki {arguments:?}: {said:?}");
        Ok(())
    }

    /// The client certificate options, without dashes, and their files.
    pub(super) fn shown(&self) -> Vec<(&'static str, String)> {
        let Some(dir) = &self.shows else { return Vec::new() };
        let file = |name: &str| dir.join(name).display().to_string();
        let words = [("cert", "client.pem"), ("key", "client-key.pem"), ("cacert", "ca.pem")];
        words.map(|(option, name)| (option, file(name))).into()
    }
}
