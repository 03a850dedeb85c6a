//! Test certificates, issued with the manager's own CA code.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::Result;
use base::{Clock, SystemClock};
use disk::RealDisk;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use tempfile::TempDir;
use tls::{
    CertificateFiles,
    authority::{Authority, KEY_FILE, Purpose, Request},
};

/// A CA and a directory of the certificates that it issued.
pub(super) struct Pki {
    dir: TempDir,
    pub(super) authority: Authority,
}

/// Replaces a file by renaming a new one over it, as tools do.
#[expect(clippy::disallowed_methods, reason = "a test's file need not be durable")]
pub(super) fn put(file: &Path, text: &str) -> Result<()> {
    use std::os::unix::fs::PermissionsExt;
    let draft = file.with_extension("new");
    fs::write(&draft, text)?;
    fs::set_permissions(&draft, fs::Permissions::from_mode(0o600))?;
    Ok(fs::rename(&draft, file)?)
}

impl Pki {
    pub(super) fn new(name: &str) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("etcd-it-pki-").tempdir()?;
        let pki = Self { dir, authority: Authority::create(name, SystemClock.wall())? };
        put(&pki.bundle(), &pki.authority.bundle())?;
        Ok(pki)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn bundle(&self) -> PathBuf {
        self.path("ca.pem")
    }

    /// A client certificate with only a common name.
    pub(super) fn client(&self, name: &str) -> Result<CertificateFiles> {
        self.issue(name, (name, &[]), Purpose::Client, SystemClock.wall())
    }

    /// A member certificate for loopback.
    pub(super) fn member(&self, name: &str) -> Result<CertificateFiles> {
        self.issue(name, (name, &["127.0.0.1", "localhost"]), Purpose::Peer, SystemClock.wall())
    }

    /// A client certificate that expired yesterday.
    pub(super) fn expired(&self, name: &str) -> Result<CertificateFiles> {
        let yesterday = SystemClock.wall() - Duration::from_secs(24 * 3600);
        self.issue(name, (name, &[]), Purpose::Client, yesterday)
    }

    /// Issues `file`.pem and `file`-key.pem.
    pub(super) fn issue(
        &self,
        file: &str,
        (common_name, hosts): (&str, &[&str]),
        purpose: Purpose,
        now: SystemTime,
    ) -> Result<CertificateFiles> {
        let request = Request {
            common_name: common_name.to_owned(),
            hosts: hosts.iter().map(|&host| host.to_owned()).collect(),
            purpose,
            lifetime: Duration::from_secs(3600),
        };
        let issued = self.authority.issue(&request, now)?;
        self.save(file, &issued.certificate, &issued.key)
    }

    /// A client certificate whose subject has two common names.
    pub(super) fn two_names(&self, first: &str, last: &str) -> Result<CertificateFiles> {
        let dir = self.path("authority");
        self.authority.save(&RealDisk, &dir)?;
        let signer = KeyPair::from_pem(&fs::read_to_string(dir.join(KEY_FILE))?)?;
        let issuer = Issuer::from_ca_cert_pem(self.authority.certificate(), signer)?;
        let (mut params, key) =
            (CertificateParams::default(), KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?);
        params.distinguished_name.push(DnType::CommonName, first);
        // rcgen keeps one value for each type, so the second is given by the type's number.
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), last);
        let certificate = params.signed_by(&key, &issuer)?;
        self.save(&format!("{first}-{last}"), &certificate.pem(), &key.serialize_pem())
    }

    /// Writes `file`.pem and `file`-key.pem.
    pub(super) fn save(
        &self,
        file: &str,
        certificate: &str,
        key: &str,
    ) -> Result<CertificateFiles> {
        let files = CertificateFiles {
            certificate: self.path(&format!("{file}.pem")),
            key: self.path(&format!("{file}-key.pem")),
        };
        put(&files.key, key)?;
        put(&files.certificate, certificate)?;
        Ok(files)
    }

    /// The mutual TLS flags for one side. `prefix` is empty or `peer-`.
    pub(super) fn mutual(
        &self,
        prefix: &str,
        files: &CertificateFiles,
    ) -> Vec<(&'static str, String)> {
        let names = match prefix {
            "peer-" => [
                "--peer-cert-file",
                "--peer-key-file",
                "--peer-trusted-ca-file",
                "--peer-client-cert-auth",
            ],
            _ => ["--cert-file", "--key-file", "--trusted-ca-file", "--client-cert-auth"],
        };
        let shown = |path: &Path| path.display().to_string();
        let values = [
            shown(&files.certificate),
            shown(&files.key),
            shown(&self.bundle()),
            "true".to_owned(),
        ];
        names.into_iter().zip(values).collect()
    }
}
