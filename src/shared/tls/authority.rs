//! The manager's certificate authority, stored in a directory.
//!
//! `ca.pem` is the bundle that all hosts trust: the current CA first, then older ones until a
//! rotation is finished. `ca-key.pem` is the signing key, which need not be on any host that runs a
//! node. docs/internals/decisions/0010 describes how certificates carry roles.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use disk::Disk;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    NameConstraints, SanType,
};
use time::OffsetDateTime;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

pub use crate::certificate::BACKDATED;
use crate::{
    certificate::{Certificate, shown},
    error::TlsError,
    file_cache::FileCache,
    identity, pem, reader,
    role::{HOST_URN, ISSUER_URN, ROLE_URN, Role},
};

/// The name of the CA bundle in the CA directory.
pub const BUNDLE_FILE: &str = "ca.pem";
/// The name of the signing key in the CA directory.
pub const KEY_FILE: &str = "ca-key.pem";
/// The names that every host's certificates are also valid for.
pub const LOOPBACK: [&str; 3] = ["127.0.0.1", "::1", "localhost"];
/// The lifetime of a CA: ten years.
pub const AUTHORITY_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);
/// The default lifetime of other certificates: one year.
pub const LEAF_LIFETIME: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The intended use of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Purpose {
    /// The agent on this `host` of the spec, as both server and client.
    Agent(String),
    /// A node's peer connections, as both server and client.
    Peer,
    /// A node's client port.
    Server,
    /// A client of the nodes. With authentication enabled, the common name is the etcd user.
    Client,
    /// A client of the agents, with this role.
    Person(Role),
}

/// The parameters of a certificate to issue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// Empty for a certificate without a common name.
    pub common_name: String,
    /// The DNS names and IP addresses to include as subject alternative names.
    pub hosts: Vec<String>,
    pub purpose: Purpose,
    /// The validity period, counted from now.
    pub lifetime: Duration,
}

/// A certificate and its key, as PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Issued {
    pub certificate: String,
    /// The private key, in PKCS#8.
    pub key: String,
}

impl std::fmt::Debug for Issued {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Issued").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

impl Issued {
    /// Writes both files durably, readable only by their owner. The key is written first, so a
    /// reader that finds the certificate also finds its key.
    ///
    /// # Errors
    /// [`TlsError::Write`].
    pub fn save(&self, disk: &dyn Disk, certificate: &Path, key: &Path) -> Result<(), TlsError> {
        write(disk, key, &self.key)?;
        write(disk, certificate, &self.certificate)
    }
}

/// A CA with its signing key.
#[derive(Debug)]
pub struct Authority {
    certificate: String,
    key: String,
    /// Earlier CA certificates that are still trusted, as PEM.
    older: Vec<String>,
}

impl Authority {
    /// Generates a new CA.
    ///
    /// # Errors
    /// [`TlsError::Issue`].
    pub fn create(name: &str, now: SystemTime) -> Result<Self, TlsError> {
        let key = crate::key::generate()?;
        let mut params = params(name, now, AUTHORITY_LIFETIME)?;
        // One level of intermediates: the hosts' issuers.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key)?.pem();
        Ok(Self { certificate, key: key.serialize_pem(), older: Vec::new() })
    }

    /// Loads the CA from its directory.
    ///
    /// # Errors
    /// Fails if a file is missing or invalid, or if the key does not match the certificate.
    pub fn load(dir: &Path) -> Result<Self, TlsError> {
        Self::parse(&pem::read(&dir.join(BUNDLE_FILE))?, &pem::read(&dir.join(KEY_FILE))?, dir)
    }

    /// Like [`Authority::load`], from the content of the files.
    ///
    /// # Errors
    /// The same, with the paths that the files would have in `dir`.
    pub fn parse(certificates: &[u8], key: &[u8], dir: &Path) -> Result<Self, TlsError> {
        let (bundle, key_file) = (dir.join(BUNDLE_FILE), dir.join(KEY_FILE));
        let mut all = pem::parse_certificates(certificates, &bundle)?
            .into_iter()
            .map(|der| pem::certificate_text(&der));
        let certificate =
            all.next().ok_or_else(|| TlsError::NoCertificate { file: bundle.clone() })?;
        let older = all.collect();
        // Parse the key first, because this gives more precise errors.
        pem::parse_key(key, &key_file)?;
        let key = String::from_utf8_lossy(key).into_owned();
        let pair = KeyPair::from_pem(&key).map_err(|error| TlsError::BadKey {
            file: key_file.clone(),
            reason: error.to_string(),
        })?;
        let authority = Self { certificate, key, older };
        if !authority.is_of(&pair, &bundle)? {
            return Err(TlsError::KeyMismatch { certificate: bundle, key: key_file });
        }
        Ok(authority)
    }

    fn is_of(&self, pair: &KeyPair, bundle: &Path) -> Result<bool, TlsError> {
        let der = pem::first_certificate(self.certificate.as_bytes(), bundle)?;
        let (_, parsed) = X509Certificate::from_der(&der).map_err(|error| {
            TlsError::BadCertificate { file: bundle.to_owned(), reason: error.to_string() }
        })?;
        Ok(parsed.public_key().subject_public_key.data.as_ref() == pair.public_key_raw())
    }

    /// Writes the key and the bundle, readable only by their owner.
    ///
    /// # Errors
    /// [`TlsError::Write`].
    pub fn save(&self, disk: &dyn Disk, dir: &Path) -> Result<(), TlsError> {
        let made = disk.create_dir_all(dir);
        made.map_err(|source| TlsError::Write { file: dir.to_owned(), source })?;
        write(disk, &dir.join(KEY_FILE), &self.key)?;
        write(disk, &dir.join(BUNDLE_FILE), &self.bundle())
    }

    /// Returns the PEM bundle that all hosts must trust: this CA, followed by the earlier ones.
    #[must_use]
    pub fn bundle(&self) -> String {
        std::iter::once(&self.certificate).chain(&self.older).map(String::as_str).collect()
    }

    /// Returns this CA's certificate as PEM.
    #[must_use]
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Returns the number of earlier CAs that are still trusted.
    #[must_use]
    pub fn older(&self) -> usize {
        self.older.len()
    }

    /// Starts a rotation: creates a new CA whose bundle still includes this one. Distribute the
    /// bundle to all hosts before using any certificate from the new CA.
    ///
    /// # Errors
    /// [`TlsError::Issue`].
    pub fn succeed(&self, name: &str, now: SystemTime) -> Result<Self, TlsError> {
        let mut next = Self::create(name, now)?;
        next.older.push(self.certificate.clone());
        next.older.extend(self.older.iter().cloned());
        Ok(next)
    }

    /// Finishes a rotation by removing the earlier CAs from the bundle. None of their certificates
    /// may still be in use.
    pub fn drop_older(&mut self) {
        self.older.clear();
    }

    /// Issues a certificate with a new key.
    ///
    /// # Errors
    /// [`TlsError::Issue`], for example for an invalid host name.
    pub fn issue(&self, request: &Request, now: SystemTime) -> Result<Issued, TlsError> {
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, KeyPair::from_pem(&self.key)?)?;
        let key = crate::key::generate()?;
        let certificate = leaf_params(request, now)?.signed_by(&key, &issuer)?;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// Signs the PEM request from [`crate::issuer::request`] as the issuer of `host`, and returns
    /// the certificate as PEM. The issuer is for `host`, `names` and loopback, and expires with
    /// this CA. Only the public key is taken from the request.
    ///
    /// Its name constraints cover only DNS names, because BoringSSL rejects a chain that constrains
    /// IP addresses. Our programs check the addresses themselves.
    ///
    /// # Errors
    /// [`TlsError::NoIssuers`], or [`TlsError::Issue`] for an invalid request or name.
    pub fn sign_issuer(
        &self,
        request: &str,
        host: &str,
        names: &[String],
        now: SystemTime,
    ) -> Result<String, TlsError> {
        let file = Path::new(BUNDLE_FILE);
        let der = pem::first_certificate(self.certificate.as_bytes(), file)?;
        let own = identity::parse(file, &der)?;
        if path_length(&der) == Some(0) {
            return Err(TlsError::NoIssuers { subject: own.subject });
        }
        let key = CertificateSigningRequestParams::from_pem(request)?.public_key;
        let host = host.trim_matches(['[', ']']);
        let mut params = params(&format!("{host} issuer {}", shown(now)), now, Duration::ZERO)?;
        params.not_after = own.not_after.into();
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let mut permitted_subtrees = Vec::new();
        let given = names.iter().map(|name| name.trim_matches(['[', ']']));
        for name in std::iter::once(host).chain(given).chain(LOOPBACK) {
            let alternative = alternative_name(name)?;
            if !params.subject_alt_names.contains(&alternative) {
                params.subject_alt_names.push(alternative);
                permitted_subtrees.extend(dns_subtree(name));
            }
        }
        params.name_constraints =
            Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
        params.subject_alt_names.push(SanType::URI(format!("{ISSUER_URN}{host}").try_into()?));
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, KeyPair::from_pem(&self.key)?)?;
        Ok(params.signed_by(&key, &issuer)?.pem())
    }
}

/// Parses every certificate in PEM text, and skips invalid ones.
#[must_use]
pub fn parse_all(text: &str) -> Vec<Certificate> {
    use rustls::pki_types::{CertificateDer, pem::PemObject};
    let all = CertificateDer::pem_slice_iter(text.as_bytes()).flatten();
    all.filter_map(|der| Certificate::parse(&der).ok()).collect()
}

/// The SHA-256 fingerprint of every certificate in PEM text, in lower-case hexadecimal.
#[must_use]
pub fn fingerprints(text: &str) -> Vec<String> {
    use rustls::pki_types::{CertificateDer, pem::PemObject};
    // rustls exposes its hash functions only through cipher suites.
    let suite = rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256.tls13();
    let all = CertificateDer::pem_slice_iter(text.as_bytes()).flatten();
    all.filter_map(|der| Some(base::hex(suite?.common.hash_provider.hash(&der).as_ref()))).collect()
}

fn path_length(der: &[u8]) -> Option<u32> {
    let (_, parsed) = X509Certificate::from_der(der).ok()?;
    parsed.basic_constraints().ok()??.value.path_len_constraint
}

fn alternative_name(host: &str) -> Result<SanType, TlsError> {
    Ok(match host.parse::<IpAddr>() {
        Ok(ip) => SanType::IpAddress(ip),
        Err(_) => SanType::DnsName(host.try_into()?),
    })
}

/// The narrowest name constraint that permits `host`, or `None` for an IP address.
fn dns_subtree(host: &str) -> Option<GeneralSubtree> {
    let is_name = host.parse::<IpAddr>().is_err();
    is_name.then(|| GeneralSubtree::DnsName(host.trim_start_matches("*.").to_owned()))
}

/// Returns the parameters of a certificate that is not a CA.
pub(crate) fn leaf_params(
    request: &Request,
    now: SystemTime,
) -> Result<CertificateParams, TlsError> {
    let mut params = params(&request.common_name, now, request.lifetime)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages(&request.purpose);
    for host in &request.hosts {
        params.subject_alt_names.push(alternative_name(host)?);
    }
    for uri in uris(&request.purpose) {
        params.subject_alt_names.push(SanType::URI(uri.as_str().try_into()?));
    }
    Ok(params)
}

/// Parses every certificate in a PEM file.
///
/// # Errors
/// Fails if the file cannot be read or a certificate is invalid.
pub fn inspect(file: &Path) -> Result<Vec<Certificate>, TlsError> {
    static PARSED: FileCache<Vec<Certificate>> = FileCache::new();
    PARSED.get(&[file], || {
        pem::certificates(file)?.iter().map(|der| identity::parse(file, der)).collect()
    })
}

fn usages(purpose: &Purpose) -> Vec<ExtendedKeyUsagePurpose> {
    match purpose {
        // etcd also uses its server certificate as a client certificate.
        Purpose::Agent(_) | Purpose::Peer | Purpose::Server => {
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
        }
        Purpose::Person(Role::Reader) => {
            vec![ExtendedKeyUsagePurpose::Other(reader::USAGE.to_vec())]
        }
        Purpose::Client | Purpose::Person(_) => vec![ExtendedKeyUsagePurpose::ClientAuth],
    }
}

fn uris(purpose: &Purpose) -> Vec<String> {
    match purpose {
        Purpose::Agent(host) => {
            vec![format!("{ROLE_URN}{}", Role::Agent), format!("{HOST_URN}{host}")]
        }
        Purpose::Person(role) => vec![format!("{ROLE_URN}{role}")],
        Purpose::Peer | Purpose::Server | Purpose::Client => Vec::new(),
    }
}

/// Returns the parameters common to all certificates.
pub(crate) fn params(
    common_name: &str,
    now: SystemTime,
    lifetime: Duration,
) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = DistinguishedName::new();
    if common_name.is_empty() {
        // A certificate without alternative names must have a subject.
        params.distinguished_name.push(DnType::OrganizationName, "etcd client");
    } else {
        params.distinguished_name.push(DnType::CommonName, common_name);
    }
    params.not_before = OffsetDateTime::from(now - BACKDATED);
    params.not_after = OffsetDateTime::from(now + lifetime);
    Ok(params)
}

pub(crate) fn write(disk: &dyn Disk, file: &Path, text: &str) -> Result<(), TlsError> {
    disk::replace(disk, file, text.as_bytes())
        .map_err(|source| TlsError::Write { file: PathBuf::from(file), source })
}
