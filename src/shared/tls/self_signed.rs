//! The self-signed certificates of `--auto-tls` and `--peer-auto-tls`, generated once and reused at
//! each start.

use std::{
    net::IpAddr,
    path::Path,
    time::{Duration, SystemTime},
};

use disk::Disk;
use rcgen::{DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose, SanType};

use crate::{
    authority::{self, Issued},
    error::TlsError,
    identity, pem,
    settings::CertificateFiles,
};

const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Returns `cert.pem` and `key.pem` (etcd's names) in `dir`, generating them if they are missing
/// or expired. `hosts` are the listeners' hosts, and `years` is `--self-signed-cert-validity`.
///
/// # Errors
/// Fails if `years` is 0, the directory is not writable or an existing certificate cannot be read.
pub fn ensure(
    disk: &dyn Disk,
    dir: &Path,
    hosts: &[String],
    years: u32,
    now: SystemTime,
) -> Result<CertificateFiles, TlsError> {
    let files = CertificateFiles { certificate: dir.join("cert.pem"), key: dir.join("key.pem") };
    if years == 0 {
        return Err(TlsError::Settings(
            "selfSignedCertValidity is invalid,it should be greater than 0".to_owned(),
        ));
    }
    let there = |file: &Path| {
        disk.exists(file).map_err(|source| TlsError::Unreadable { file: file.to_owned(), source })
    };
    if there(&files.certificate)? && there(&files.key)? {
        let found = pem::certificates(&files.certificate)?;
        let found = identity::parse(&files.certificate, &found[0])?;
        if now < found.not_after {
            return Ok(files);
        }
        tracing::warn!(file = %files.certificate.display(), "the generated certificate has expired; generating a new one");
    }
    let issued = make(hosts, years, now)?;
    let made = disk.create_dir_all(dir);
    made.map_err(|source| TlsError::Write { file: dir.to_owned(), source })?;
    issued.save(disk, &files.certificate, &files.key)?;
    tracing::warn!(certificate = %files.certificate.display(), "automatically generated certificates");
    Ok(files)
}

fn make(hosts: &[String], years: u32, now: SystemTime) -> Result<Issued, TlsError> {
    let key = crate::key::generate()?;
    let mut params = authority::params("", now, YEAR * years)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    for host in hosts {
        params.subject_alt_names.push(match host.parse::<IpAddr>() {
            Ok(ip) => SanType::IpAddress(ip),
            Err(_) => SanType::DnsName(host.as_str().try_into()?),
        });
    }
    let certificate = params.self_signed(&key)?;
    Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
}
