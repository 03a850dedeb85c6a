//! Inspects every certificate in the PKI directory for `pki show`.

use std::path::Path;

use base::certificates::HolderRole;
use serde::Serialize;
use spec::tls::BUNDLE_FILE;
use tls::{Certificate, CertificateFiles, Usage, authority, issuer::ISSUER_FILE};

use crate::{
    issue::{pair, purpose_of, stem_of},
    issuers::has_issuer,
    rotate::RotationState,
    store::{AUTHORITY, ISSUERS, NEXT, PEOPLE, PkiError, Store, leaf},
};

/// The JSON document of `pki show`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CertificateListing {
    /// Version of this document.
    pub schema: u32,
    /// `None` if the directory has no CA, as on a host.
    pub rotation: Option<RotationState>,
    pub certificates: Vec<ListedCertificate>,
    /// The valid certificates of users and applications that have no file in this directory.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub elsewhere: Vec<RecordedCertificate>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RecordedCertificate {
    pub holder: String,
    pub role: HolderRole,
    pub serial: String,
    pub days_left: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ListedCertificate {
    /// The path relative to the PKI directory.
    pub file: String,
    /// Its subject; empty if the file cannot be read.
    pub subject: String,
    pub role: ListedRole,
    /// DNS names and IP addresses.
    pub names: Vec<String>,
    /// RFC 3339.
    pub expires: Option<String>,
    /// Whole days; negative once it has expired.
    pub days_left: Option<i64>,
    pub state: CertificateState,
    /// The problem and its fix.
    pub problem: Option<String>,
}

base::open_enum! {
    /// The role in a certificate, or else the name of its file.
    pub enum ListedRole {
        Authority = "authority",
        Issuer = "issuer",
        Agent = "agent",
        Operator = "operator",
        Reader = "reader",
        Server = "server",
        Peer = "peer",
        Client = "client",
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(into = "&str")]
pub enum CertificateState {
    Good,
    Expiring,
    Expired,
    Unusable,
    Revoked,
    /// It is valid, but its user has been removed.
    Orphaned,
}

impl From<CertificateState> for &'static str {
    fn from(state: CertificateState) -> Self {
        match state {
            CertificateState::Good => "good",
            CertificateState::Expiring => "expiring",
            CertificateState::Expired => "expired",
            CertificateState::Unusable => "unusable",
            CertificateState::Revoked => "revoked",
            CertificateState::Orphaned => "orphaned",
        }
    }
}

impl Store {
    /// Inspects all certificates. An unreadable file is part of the result, not an error.
    pub fn show(&self) -> Result<CertificateListing, PkiError> {
        let has_authority = self.exists(&self.dir.join(AUTHORITY))?;
        let rotation = if has_authority { Some(self.state()?) } else { None };
        let mut certificates = Vec::new();
        for dir in [AUTHORITY, NEXT] {
            let file = self.dir.join(dir).join(BUNDLE_FILE);
            if self.exists(&file)? {
                certificates.extend(self.bundle(&file, &ListedRole::Authority));
            }
        }
        let trusted: Vec<String> = certificates.iter().map(|ca| ca.subject.clone()).collect();
        for record in self.list(&self.dir.join(ISSUERS))? {
            // A removed host's record outlives its CA.
            if leaf(&record.path).is_ok_and(|issuer| trusted.contains(&issuer.issuer)) {
                certificates.extend(self.bundle(&record.path, &ListedRole::Issuer));
            }
        }
        for dir in self.holder_dirs()? {
            if has_issuer(&dir) && has_authority {
                // The host renews its certificates; any here are only the first ones.
                continue;
            }
            if has_issuer(&dir) {
                certificates.extend(self.bundle(&dir.join(ISSUER_FILE), &ListedRole::Issuer));
            }
            for file in self.leaves(&dir)? {
                certificates.push(self.leaf_shown(&dir, &file));
            }
        }
        let mut elsewhere = Vec::new();
        if has_authority {
            let ledger = self.ledger()?;
            elsewhere.extend(ledger.unrevoked().map(|it| RecordedCertificate {
                holder: it.holder.clone(),
                role: it.role,
                serial: it.serial.clone(),
                days_left: it.days_left(base::unix_ms(self.now)),
            }));
            elsewhere.retain(|it| it.role != HolderRole::Host && it.days_left >= 0);
            elsewhere.sort_by(|a, b| a.holder.cmp(&b.holder));
            for listed in &mut certificates {
                let Ok(certificate) = leaf(&self.dir.join(&listed.file)) else { continue };
                let serial = base::hex(&certificate.serial);
                elsewhere.retain(|it| it.serial != serial);
                if ledger.is_revoked(&certificate) {
                    (listed.state, listed.problem) = (CertificateState::Revoked, None);
                }
            }
        }
        Ok(CertificateListing { schema: 1, rotation, certificates, elsewhere })
    }

    /// Warnings about applications whose last certificate has expired, and has no file here to
    /// renew, as after a rebuild.
    pub fn expired_elsewhere(&self) -> Vec<String> {
        let ledger = self.ledger().unwrap_or_default();
        let mut last = base::certificates::newest(ledger.unrevoked(), 0);
        last.retain(|it| {
            it.role == HolderRole::Client
                && it.days_left(base::unix_ms(self.now)) < 0
                && leaf(&self.dir.join(PEOPLE).join(&it.holder).join("client.pem")).is_err()
        });
        let warnings = last.iter().map(|it| {
            let (holder, command) = (&it.holder, it.renewal_command());
            format!("warning: the last recorded certificate of {holder} has expired. If it is still needed, run `{command}`")
        });
        warnings.collect()
    }

    fn bundle(&self, file: &Path, role: &ListedRole) -> Vec<ListedCertificate> {
        match authority::inspect(file) {
            Ok(all) => all.iter().map(|it| self.described(file, it, role, None)).collect(),
            Err(error) => vec![self.unreadable(file, role, &error.to_string())],
        }
    }

    fn leaf_shown(&self, dir: &Path, file: &Path) -> ListedCertificate {
        let stem = stem_of(file);
        let certificate = match authority::inspect(file) {
            Ok(mut all) => all.swap_remove(0),
            Err(error) => return self.unreadable(file, &stem.into(), &error.to_string()),
        };
        let usage = match purpose_of(&certificate, &stem) {
            authority::Purpose::Client | authority::Purpose::Person(_) => Usage::Client,
            _ => Usage::Both,
        };
        let (certificate_file, key) = pair(dir, &stem);
        let files = CertificateFiles { certificate: certificate_file, key };
        let checked = tls::check(&files, &dir.join(BUNDLE_FILE), usage, &[], self.now);
        let problem = checked.err().map(|error| error.to_string());
        let role = certificate.role().map_or(stem, |role| role.to_string());
        self.described(file, &certificate, &role.into(), problem)
    }

    fn described(
        &self,
        file: &Path,
        certificate: &Certificate,
        role: &ListedRole,
        problem: Option<String>,
    ) -> ListedCertificate {
        let is_due = if file.parent().is_some_and(has_issuer) && !certificate.is_authority {
            certificate.is_overdue(self.now)
        } else {
            self.is_due(file, certificate)
        };
        let state = if self.now > certificate.not_after {
            CertificateState::Expired
        } else if problem.is_some() {
            CertificateState::Unusable
        } else if is_due {
            CertificateState::Expiring
        } else {
            CertificateState::Good
        };
        let problem = problem.or_else(|| outdated(certificate));
        ListedCertificate {
            file: self.relative(file),
            subject: certificate.subject.clone(),
            role: role.clone(),
            names: certificate.names(),
            expires: Some(certificate.expires()),
            days_left: Some(certificate.days_left(self.now)),
            state,
            problem,
        }
    }

    fn unreadable(&self, file: &Path, role: &ListedRole, problem: &str) -> ListedCertificate {
        ListedCertificate {
            file: self.relative(file),
            subject: String::new(),
            role: role.clone(),
            names: Vec::new(),
            expires: None,
            days_left: None,
            state: CertificateState::Unusable,
            problem: Some(problem.to_owned()),
        }
    }

    fn relative(&self, file: &Path) -> String {
        file.strip_prefix(&self.dir).unwrap_or(file).display().to_string()
    }
}

/// Describes a flaw that earlier releases issued certificates with. They remain usable.
fn outdated(certificate: &Certificate) -> Option<String> {
    let flaw = if certificate.is_unrestricted_reader() {
        "stock etcd lets this reader change keys"
    } else if certificate.constrains_addresses && certificate.issuer_for().is_some() {
        "clients that use BoringSSL reject this issuer"
    } else {
        return None;
    };
    Some(format!("{flaw}; see \"Upgrade the certificates\" in docs/guarantees/earlier-builds.md"))
}
