//! A host's issuer: an intermediate CA whose key never leaves the host, and from which its agent
//! renews the host's four certificates. docs/internals/decisions/0032 describes the trust model.
//!
//! [`request`] creates a key on the host, [`Authority::sign_issuer`] signs it on the machine that
//! has the CA, and [`install`] puts it into use. [`renew`] replaces certificates that are due.
//!
//! [`Authority::sign_issuer`]: crate::authority::Authority::sign_issuer

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use disk::Disk;
use parking_lot::Mutex;
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::pki_types::{CertificateDer, pem::PemObject};

use crate::{
    authority::{self, BUNDLE_FILE, Purpose, Request},
    certificate::Certificate,
    check::{self, Usage},
    error::TlsError,
    host_files::{self, Access},
    identity, pem, provider, revoked,
    settings::{CertificateFiles, Suites},
};

/// The issuer's certificate in a host's directory.
pub const ISSUER_FILE: &str = "issuer.pem";
/// The issuer's key.
pub const ISSUER_KEY_FILE: &str = "issuer-key.pem";
/// The key of an issuer that has been requested but not installed.
pub const NEXT_KEY_FILE: &str = "issuer-next-key.pem";
/// The revocation list that the agent keeps for itself and its nodes. etcd 3.6 and later read only
/// DER.
pub const CRL_FILE: &str = "crl.der";
/// The keys that nodes read. All other keys belong to the agent alone.
pub const NODE_KEYS: [&str; 2] = ["server-key.pem", "peer-key.pem"];
/// The default lifetime of the certificates that an issuer signs: 90 days.
pub const DEFAULT_LIFETIME: Duration = Duration::from_secs(90 * 24 * 60 * 60);

/// Serializes changes, because an agent renews and installs from different tasks.
static CHANGING: Mutex<()> = Mutex::new(());

/// Returns a PEM signing request for a new issuer key. The same key is used until [`install`]
/// succeeds, so an interrupted exchange can be repeated. The key of an installed issuer is never
/// requested again, because it may have been revoked.
///
/// # Errors
/// The directory or the key cannot be read or written.
pub fn request(disk: &dyn Disk, host_dir: &Path) -> Result<String, TlsError> {
    let _changing = CHANGING.lock();
    host_files::create_directory(disk, host_dir)?;
    promote_next_key(disk, host_dir)?;
    let file = host_dir.join(NEXT_KEY_FILE);
    if !file.exists() {
        host_files::write(disk, &file, &crate::key::generate()?.serialize_pem(), Access::Agent)?;
    }
    Ok(CertificateParams::default().serialize_request(&load_key(&file)?)?.pem()?)
}

/// Validates and stores the signed issuer and the CA bundle, then issues the host's four key pairs
/// with the lifetime `lifetime`. `agent.pem` is written last. Idempotent.
///
/// # Errors
/// Nothing changes if the issuer is not for `host`, not for the requested key, or not signed by a
/// CA in `bundle`.
pub fn install(
    disk: &dyn Disk,
    host_dir: &Path,
    host: &str,
    issuer: &str,
    bundle: &str,
    lifetime: Duration,
    now: SystemTime,
) -> Result<(), TlsError> {
    let _changing = CHANGING.lock();
    let file = host_dir.join(ISSUER_FILE);
    let der = pem::first_certificate(issuer.as_bytes(), &file)?;
    let refused = |reason: &str| TlsError::IssuerRefused { reason: reason.to_owned() };
    let keys = [NEXT_KEY_FILE, ISSUER_KEY_FILE].map(|name| host_dir.join(name));
    let key = keys.iter().filter_map(|file| load_key(file).ok()).find(|key| is_for(&der, key));
    let key = key.ok_or_else(|| refused("it was not signed for this host's request"))?;
    let signer = Signer::new(&file, &der, key)?;
    if signer.host != host.trim_matches(['[', ']']) {
        return Err(refused(&format!("it is for {}, not {host}", signer.host)));
    }
    signer.verify(bundle, now)?;
    host_files::open_directory(disk, host_dir)?;
    host_files::write(disk, &host_dir.join(BUNDLE_FILE), bundle, Access::Public)?;
    revoked::extend_list(disk, &host_dir.join(CRL_FILE), &[], now)?;
    host_files::write(disk, &file, &signer.text, Access::Public)?;
    promote_next_key(disk, host_dir)?;
    signer.renew(disk, host_dir, Some(lifetime), now).map(drop)
}

/// The certificate of the host's issuer, or `None` if the host has none.
///
/// # Errors
/// The file exists but cannot be read.
pub fn installed(host_dir: &Path) -> Result<Option<Certificate>, TlsError> {
    let file = host_dir.join(ISSUER_FILE);
    match authority::inspect(&file) {
        Ok(all) => Ok(all.into_iter().next()),
        Err(TlsError::Unreadable { source, .. })
            if source.kind() == std::io::ErrorKind::NotFound =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Replaces each certificate that is missing, unusable or past half of its lifetime, and returns
/// the files written. Without `lifetime`, each keeps its lifetime.
///
/// A routine renewal keeps the key, so that one atomic rename completes it. etcd reads both files
/// at every handshake, and could otherwise see a pair that does not match.
///
/// # Errors
/// The issuer is unusable, or a file cannot be written.
pub fn renew(
    disk: &dyn Disk,
    host_dir: &Path,
    lifetime: Option<Duration>,
    now: SystemTime,
) -> Result<Vec<PathBuf>, TlsError> {
    let _changing = CHANGING.lock();
    promote_next_key(disk, host_dir)?;
    let (file, key_file) = (host_dir.join(ISSUER_FILE), host_dir.join(ISSUER_KEY_FILE));
    let (der, key) = (pem::certificates(&file)?.swap_remove(0), load_key(&key_file)?);
    if !is_for(&der, &key) {
        return Err(TlsError::KeyMismatch { certificate: file, key: key_file });
    }
    Signer::new(&file, &der, key)?.renew(disk, host_dir, lifetime, now)
}

/// Replaces the host's CA bundle.
///
/// # Errors
/// Nothing changes if the bundle would reject one of the host's own certificates.
pub fn trust(
    disk: &dyn Disk,
    host_dir: &Path,
    bundle: &str,
    now: SystemTime,
) -> Result<(), TlsError> {
    let _changing = CHANGING.lock();
    for stem in ["agent", "server", "peer", "client"] {
        let file = host_dir.join(format!("{stem}.pem"));
        check::against_text(&pem::certificates(&file)?, bundle, Usage::Client, now)
            .map_err(|reason| TlsError::BundleRefused { file: file.clone(), reason })?;
    }
    host_files::write(disk, &host_dir.join(BUNDLE_FILE), bundle, Access::Public)
}

/// Adds serial numbers, in hexadecimal, to the host's revocation list, and creates the list if it
/// is missing. Returns whether the file changed.
///
/// # Errors
/// The list cannot be written.
pub fn revoke(
    disk: &dyn Disk,
    host_dir: &Path,
    serials: &[String],
    now: SystemTime,
) -> Result<bool, TlsError> {
    let _changing = CHANGING.lock();
    revoked::extend_list(disk, &host_dir.join(CRL_FILE), serials, now)
}

/// The hexadecimal serial numbers in the host's revocation list. Empty if it cannot be read.
#[must_use]
pub fn revoked_serials(host_dir: &Path) -> Vec<String> {
    revoked::Revoked::load(&host_dir.join(CRL_FILE)).unwrap_or_default().serials()
}

/// Whether a certificate must be replaced to keep the lifetime `lifetime`.
fn is_due(certificate: &Certificate, lifetime: Duration, now: SystemTime) -> bool {
    let left = certificate.not_after.duration_since(now).unwrap_or_default();
    now < certificate.not_before
        || left <= lifetime / 2
        || certificate.lifetime().as_secs() != lifetime.as_secs()
}

/// An issuer with its key.
struct Signer {
    host: String,
    certificate: Certificate,
    text: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Signer {
    fn new(file: &Path, der: &CertificateDer<'_>, key: KeyPair) -> Result<Self, TlsError> {
        let certificate = identity::parse(file, der)?;
        let host = certificate.issuer_for().map(str::to_owned).ok_or_else(|| {
            TlsError::IssuerRefused { reason: format!("{} is not an issuer", certificate.subject) }
        })?;
        let text = pem::certificate_text(der);
        let issuer = Issuer::from_ca_cert_pem(&text, key)?;
        Ok(Self { host, certificate, text, issuer })
    }

    /// The host's certificates by file stem. All carry the host's names: Go before 1.15 rejects a
    /// certificate without any under a CA with name constraints.
    fn requests(&self, lifetime: Duration) -> [(&'static str, Request); 4] {
        let request = |common_name: &str, purpose| Request {
            common_name: common_name.to_owned(),
            hosts: self.certificate.names(),
            purpose,
            lifetime,
        };
        [
            ("server", request(&self.host, Purpose::Server)),
            ("peer", request(&self.host, Purpose::Peer)),
            ("client", request("root", Purpose::Client)),
            ("agent", request(&self.host, Purpose::Agent(self.host.clone()))),
        ]
    }

    /// Returns the certificate, followed by the issuer's.
    fn sign(&self, request: &Request, key: &KeyPair, now: SystemTime) -> Result<String, TlsError> {
        let mut params = authority::leaf_params(request, now)?;
        // By default the serial number is derived from the key, which renewals share.
        let mut serial = [0; 16];
        let random = provider::provider(&Suites::default()).secure_random.fill(&mut serial);
        random.map_err(|_failed| rcgen::Error::RingUnspecified)?;
        params.serial_number = Some(serial.to_vec().into());
        Ok(params.signed_by(key, &self.issuer)?.pem() + &self.text)
    }

    /// Checks that `bundle` accepts a certificate from this issuer.
    fn verify(&self, bundle: &str, now: SystemTime) -> Result<(), TlsError> {
        let [.., (_, request)] = self.requests(DEFAULT_LIFETIME);
        let sample = self.sign(&request, &crate::key::generate()?, now)?;
        let chain: Vec<_> = CertificateDer::pem_slice_iter(sample.as_bytes()).flatten().collect();
        check::against_text(&chain, bundle, Usage::Both, now)
            .map_err(|reason| TlsError::IssuerRefused { reason })
    }

    fn renew(
        &self,
        disk: &dyn Disk,
        host_dir: &Path,
        lifetime: Option<Duration>,
        now: SystemTime,
    ) -> Result<Vec<PathBuf>, TlsError> {
        let mut written = Vec::new();
        for (stem, mut request) in self.requests(lifetime.unwrap_or(DEFAULT_LIFETIME)) {
            let key_name = format!("{stem}-key.pem");
            let files = CertificateFiles {
                certificate: host_dir.join(format!("{stem}.pem")),
                key: host_dir.join(&key_name),
            };
            let chain = authority::inspect(&files.certificate).unwrap_or_default();
            let is_ours = chain.get(1) == Some(&self.certificate) && check::is_pair(&files);
            if is_ours {
                request.lifetime = lifetime.unwrap_or_else(|| chain[0].lifetime());
                if !is_due(&chain[0], request.lifetime, now) {
                    continue;
                }
                let text = self.sign(&request, &load_key(&files.key)?, now)?;
                host_files::write(disk, &files.certificate, &text, Access::Public)?;
            } else {
                let key = crate::key::generate()?;
                let is_for_nodes = NODE_KEYS.contains(&key_name.as_str());
                let access = if is_for_nodes { Access::SameOwner } else { Access::Agent };
                let text = self.sign(&request, &key, now)?;
                host_files::write_pair(disk, &files, &text, &key.serialize_pem(), access)?;
            }
            written.push(files.certificate);
        }
        Ok(written)
    }
}

/// Puts the requested key into use once its certificate is stored. This also completes an
/// interrupted [`install`].
fn promote_next_key(disk: &dyn Disk, host_dir: &Path) -> Result<(), TlsError> {
    let (next, file) = (host_dir.join(NEXT_KEY_FILE), host_dir.join(ISSUER_KEY_FILE));
    let Ok(key) = load_key(&next) else { return Ok(()) };
    if !pem::certificates(&host_dir.join(ISSUER_FILE)).is_ok_and(|all| is_for(&all[0], &key)) {
        return Ok(());
    }
    disk.rename(&next, &file).map_err(|source| TlsError::Write { file, source })
}

fn load_key(file: &Path) -> Result<KeyPair, TlsError> {
    KeyPair::from_pem(&String::from_utf8_lossy(&pem::read(file)?))
        .map_err(|error| TlsError::BadKey { file: file.to_owned(), reason: error.to_string() })
}

fn is_for(certificate: &[u8], key: &KeyPair) -> bool {
    Certificate::public_key(certificate).is_ok_and(|found| found.ends_with(key.public_key_raw()))
}
