//! Certificate revocation lists. As in etcd, a chain is rejected if any of its serial numbers is
//! listed, regardless of the issuer.

use std::{collections::BTreeSet, path::Path, time::SystemTime};

use disk::Disk;
use rcgen::{CertificateRevocationListParams, Issuer, KeyIdMethod, RevokedCertParams};
use x509_parser::{prelude::FromDer, revocation_list::CertificateRevocationList};

use crate::{
    authority::{self, AUTHORITY_LIFETIME},
    certificate::significant,
    error::TlsError,
    host_files::{self, Access},
    pem,
};

/// Serial numbers, big-endian without leading zeroes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Revoked(BTreeSet<Vec<u8>>);

impl Revoked {
    pub(crate) fn load(file: &Path) -> Result<Self, TlsError> {
        let der = pem::revocations(file)?;
        let (_, list) = CertificateRevocationList::from_der(&der).map_err(|error| {
            TlsError::BadRevocations { file: file.to_owned(), reason: error.to_string() }
        })?;
        Ok(Self(
            list.iter_revoked_certificates().map(|one| significant(one.raw_serial())).collect(),
        ))
    }

    pub(crate) fn serials(&self) -> Vec<String> {
        self.0.iter().map(|serial| base::hex(serial)).collect()
    }

    pub(crate) fn contains(&self, serial: &[u8]) -> bool {
        self.0.contains(serial)
    }
}

/// Adds hexadecimal serial numbers to a list, and recreates a missing or damaged list. Returns
/// whether the file changed.
///
/// Neither etcd nor this crate checks a list's signature, so a temporary key signs it. That also
/// works on a host that has no issuer yet.
pub(crate) fn extend_list(
    disk: &dyn Disk,
    file: &Path,
    serials: &[String],
    now: SystemTime,
) -> Result<bool, TlsError> {
    let before = Revoked::load(file).ok();
    let mut list = before.clone().unwrap_or_default();
    list.0.extend(serials.iter().filter_map(|serial| from_hex(serial)));
    if before.as_ref() == Some(&list) {
        return Ok(false);
    }
    let entry = |serial: &Vec<u8>| RevokedCertParams {
        serial_number: serial.clone().into(),
        revocation_time: now.into(),
        reason_code: None,
        invalidity_date: None,
    };
    let params = CertificateRevocationListParams {
        this_update: now.into(),
        next_update: (now + AUTHORITY_LIFETIME).into(),
        crl_number: (u64::try_from(list.0.len()).unwrap_or_default() + 1).into(),
        issuing_distribution_point: None,
        revoked_certs: list.0.iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    let signer = authority::params("etcd-manager agent", now, AUTHORITY_LIFETIME)?;
    let signed = params.signed_by(&Issuer::new(signer, crate::key::generate()?))?;
    host_files::write_bytes(disk, file, signed.der(), Access::Public)?;
    Ok(true)
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    Some(significant(&hex::decode(text).ok()?)).filter(|serial| !serial.is_empty())
}
