//! Reports when the certificates of users and applications expire.

use std::time::{Duration, UNIX_EPOCH};

use base::certificates::{IssuedCertificate, newest};
use control::TrustRecord;
use serde::{Deserialize, Serialize};
use spec::ClusterSpec;

use crate::certificates::lapsed::lapsed;

/// The newest certificate of a user or application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCertificateReport {
    pub holder: String,
    /// `operator`, `reader` or `client`.
    pub role: String,
    pub serial: String,
    /// RFC 3339.
    pub expires: String,
    /// Whole days until expiry; negative afterwards.
    pub days_left: i64,
    /// Two sentences: the problem and its remedy.
    pub warning: Option<String>,
}

impl ClientCertificateReport {
    /// One report for each holder.
    pub fn list<'a>(
        unrevoked: impl Iterator<Item = &'a IssuedCertificate>,
        now_ms: u64,
    ) -> Vec<Self> {
        newest(unrevoked, now_ms).into_iter().map(|it| Self::of(it, now_ms)).collect()
    }

    fn of(certificate: &IssuedCertificate, now_ms: u64) -> Self {
        let expires = tls::shown_time(UNIX_EPOCH + Duration::from_millis(certificate.expires_ms));
        let days_left = certificate.days_left(now_ms);
        let warning = certificate.is_due(now_ms).then(|| {
            let when = match days_left {
                ..0 => "expired".to_owned(),
                0 => "expires within a day,".to_owned(),
                1 => "expires in 1 day,".to_owned(),
                days => format!("expires in {days} days,"),
            };
            format!(
                "its certificate {when} {expires}. Run `{}` on a workstation, and \
                 install the new files",
                certificate.renewal_command()
            )
        });
        Self {
            holder: certificate.holder.clone(),
            role: certificate.role.to_string(),
            serial: certificate.serial.clone(),
            expires,
            days_left,
            warning,
        }
    }

    /// For example, `client patroni`.
    pub(crate) fn owner(&self) -> String {
        format!("{} {}", self.role, self.holder)
    }
}

/// Reports the recorded certificates, except those of CAs that the PEM `bundle` no longer has. An
/// unreadable bundle hides none.
pub(super) fn recorded(
    trust: &TrustRecord,
    spec: &ClusterSpec,
    bundle: &str,
    now_ms: u64,
) -> Vec<ClientCertificateReport> {
    let authorities = tls::authority::parse_all(bundle);
    let usable = trust.issued.values().filter(|it| {
        !trust.revoked.contains(&it.serial)
            && (authorities.is_empty() || authorities.iter().any(|ca| ca.subject == it.authority))
    });
    let mut all = ClientCertificateReport::list(usable.clone(), now_ms);
    all.extend(
        lapsed(usable, spec, now_ms).into_iter().map(|it| ClientCertificateReport::of(it, now_ms)),
    );
    all
}
