//! The fields of an X.509 certificate, and its expiry and renewal times.

use std::{
    net::IpAddr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, prelude::FromDer};

use crate::{
    reader,
    role::{HOST_URN, ISSUER_URN, ROLE_URN, Role},
};

/// How far the start of a certificate's validity is backdated, for hosts whose clocks are behind.
pub const BACKDATED: Duration = Duration::from_secs(60 * 60);

/// How long before expiry the warnings start.
const RENEW_BEFORE: Duration = Duration::from_secs(30 * 24 * 60 * 60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The parts of a certificate that decisions or reports need.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each reports another X.509 extension")]
pub struct Certificate {
    /// `CN=…, O=…`
    pub subject: String,
    /// The subject of the certificate that signed it.
    pub issuer: String,
    /// The identifiers of its issuer's key and of its own, if it has them.
    pub issuer_key: Option<Vec<u8>>,
    pub own_key: Option<Vec<u8>>,
    /// Common name; empty if it has none.
    pub common_name: String,
    /// The DNS names among the subject alternative names.
    pub dns: Vec<String>,
    /// The IP addresses among the subject alternative names.
    pub ips: Vec<IpAddr>,
    /// The URIs among the subject alternative names.
    pub uris: Vec<String>,
    /// Serial number, big-endian, without leading zeroes.
    pub serial: Vec<u8>,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
    /// Whether the certificate has `CA:TRUE`.
    pub is_authority: bool,
    /// Whether it has name constraints on IP addresses, which BoringSSL rejects.
    pub constrains_addresses: bool,
    /// Whether it has the extended key usage of readers, which only agents accept.
    pub has_reader_usage: bool,
}

impl Certificate {
    /// Parses a DER certificate.
    ///
    /// # Errors
    /// Returns the parser's message.
    pub fn parse(der: &[u8]) -> Result<Self, String> {
        let (_, parsed) = X509Certificate::from_der(der).map_err(|error| error.to_string())?;
        let mut certificate = Self {
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            issuer_key: parsed.extensions().iter().find_map(|it| match it.parsed_extension() {
                x509_parser::extensions::ParsedExtension::AuthorityKeyIdentifier(key) => {
                    Some(key.key_identifier.as_ref()?.0.to_vec())
                }
                _ => None,
            }),
            own_key: parsed.extensions().iter().find_map(|it| match it.parsed_extension() {
                x509_parser::extensions::ParsedExtension::SubjectKeyIdentifier(key) => {
                    Some(key.0.to_vec())
                }
                _ => None,
            }),
            // Like Go, use the last common name: in `CN=Users, CN=ann` it names the holder.
            common_name: parsed
                .subject()
                .iter_common_name()
                .last()
                .and_then(|name| name.as_str().ok())
                .unwrap_or_default()
                .to_owned(),
            dns: Vec::new(),
            ips: Vec::new(),
            uris: Vec::new(),
            serial: significant(parsed.raw_serial()),
            not_before: from_unix(parsed.validity().not_before.timestamp()),
            not_after: from_unix(parsed.validity().not_after.timestamp()),
            is_authority: parsed.is_ca(),
            constrains_addresses: constrains_addresses(&parsed),
            has_reader_usage: reader::has_usage(&parsed),
        };
        let names = parsed.subject_alternative_name().map_err(|error| error.to_string())?;
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::DNSName(name) => certificate.dns.push((*name).to_owned()),
                GeneralName::URI(uri) => certificate.uris.push((*uri).to_owned()),
                GeneralName::IPAddress(bytes) => certificate.ips.extend(ip(bytes)),
                _ => {}
            }
        }
        Ok(certificate)
    }

    /// Extracts the `SubjectPublicKeyInfo` from a DER certificate.
    ///
    /// # Errors
    /// Returns the parser's message.
    pub fn public_key(der: &[u8]) -> Result<Vec<u8>, String> {
        let (_, parsed) = X509Certificate::from_der(der).map_err(|error| error.to_string())?;
        Ok(parsed.public_key().raw.to_vec())
    }

    /// Whether the certificate has a DNS name or IP address that a client could verify.
    #[must_use]
    pub fn names_a_host(&self) -> bool {
        !self.dns.is_empty() || !self.ips.is_empty()
    }

    /// Returns the holder's role (docs/internals/decisions/0010), or `None` unless the certificate names
    /// exactly one valid role.
    #[must_use]
    pub fn role(&self) -> Option<Role> {
        let mut roles = self.uris.iter().filter_map(|uri| uri.strip_prefix(ROLE_URN));
        let role = Role::parse(roles.next()?);
        role.filter(|_| roles.next().is_none())
    }

    /// Whether this is a reader's certificate that stock etcd accepts as a client's.
    #[must_use]
    pub fn is_unrestricted_reader(&self) -> bool {
        self.role() == Some(Role::Reader) && !self.has_reader_usage
    }

    /// Returns the spec host that an agent's certificate was issued for.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        let mut hosts = self.uris.iter().filter_map(|uri| uri.strip_prefix(HOST_URN));
        let host = hosts.next()?;
        hosts.next().is_none().then_some(host)
    }

    /// Returns the host whose issuer this is (docs/internals/decisions/0032).
    #[must_use]
    pub fn issuer_for(&self) -> Option<&str> {
        self.uris.iter().find_map(|uri| uri.strip_prefix(ISSUER_URN))
    }

    /// Returns the lifetime of a certificate that the manager issued, without the backdating.
    #[must_use]
    pub fn lifetime(&self) -> Duration {
        self.not_after.duration_since(self.not_before).unwrap_or_default().saturating_sub(BACKDATED)
    }

    /// Whether a certificate that an agent renews at half of its lifetime should have been replaced
    /// long ago.
    #[must_use]
    pub fn is_overdue(&self, now: SystemTime) -> bool {
        now + RENEW_BEFORE.min(self.lifetime() / 4) >= self.not_after
    }

    /// DNS names and IP addresses, as text.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.dns.iter().cloned().chain(self.ips.iter().map(ToString::to_string)).collect()
    }

    /// Returns the whole days until expiry; negative if the certificate has expired.
    #[must_use]
    pub fn days_left(&self, now: SystemTime) -> i64 {
        let days =
            |time: Duration| i64::try_from(time.as_secs() / DAY.as_secs()).unwrap_or(i64::MAX);
        match self.not_after.duration_since(now) {
            Ok(left) => days(left),
            Err(over) => -1 - days(over.duration()),
        }
    }

    /// Whether renewal is due: in the last thirty days, or in the last third of the lifetime if
    /// that is shorter.
    #[must_use]
    pub fn is_near_expiry(&self, now: SystemTime) -> bool {
        let last_days = self.not_after.checked_sub(RENEW_BEFORE).unwrap_or(UNIX_EPOCH);
        now >= self.renew_at().max(last_days)
    }

    /// Returns the expiry time in RFC 3339 format, in UTC.
    #[must_use]
    pub fn expires(&self) -> String {
        shown(self.not_after)
    }

    /// Returns the time to renew the certificate: two thirds through its lifetime.
    #[must_use]
    pub fn renew_at(&self) -> SystemTime {
        let lifetime = self.not_after.duration_since(self.not_before).unwrap_or_default();
        self.not_before + lifetime * 2 / 3
    }
}

/// Formats a time as RFC 3339 in UTC, with whole seconds.
#[must_use]
pub fn shown(at: SystemTime) -> String {
    let seconds = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let time = OffsetDateTime::from_unix_timestamp(i64::try_from(seconds).unwrap_or(i64::MAX));
    time.ok().and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}

fn constrains_addresses(certificate: &X509Certificate<'_>) -> bool {
    let constraints = certificate.name_constraints().ok().flatten();
    let mut subtrees =
        constraints.iter().filter_map(|it| it.value.permitted_subtrees.as_ref()).flatten();
    subtrees.any(|subtree| matches!(subtree.base, GeneralName::IPAddress(_)))
}

fn from_unix(seconds: i64) -> SystemTime {
    let distance = Duration::from_secs(seconds.unsigned_abs());
    let time = if seconds < 0 {
        UNIX_EPOCH.checked_sub(distance)
    } else {
        UNIX_EPOCH.checked_add(distance)
    };
    time.unwrap_or(UNIX_EPOCH)
}

pub(crate) fn significant(serial: &[u8]) -> Vec<u8> {
    serial.iter().copied().skip_while(|byte| *byte == 0).collect()
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(four) = <[u8; 4]>::try_from(bytes) {
        return Some(IpAddr::from(four));
    }
    <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from)
}
