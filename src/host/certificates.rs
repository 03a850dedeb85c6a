//! Validates a node's certificates on its own host before it starts, and reports when they expire.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::SystemTime,
};

use serde::{Deserialize, Serialize};
use spec::{
    ClusterSpec, Launch, NodeSpec,
    tls::{MANAGER_SHOWS, MANAGER_TRUSTS, client_hosts, peer_hosts},
};
use supervise::child::Account;
use tls::{Certificate, CertificateFiles, TlsError, Usage, authority};

/// The environment variables that name a certificate, each paired with the one that names its CA
/// bundle.
const FILES: [(&str, &str); 4] = [
    ("ETCD_CERT_FILE", "ETCD_TRUSTED_CA_FILE"),
    ("ETCD_PEER_CERT_FILE", "ETCD_PEER_TRUSTED_CA_FILE"),
    ("ETCD_CLIENT_CERT_FILE", "ETCD_TRUSTED_CA_FILE"),
    (MANAGER_SHOWS[0], MANAGER_TRUSTS),
];

/// The expiry status of a node's or an agent's certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateReport {
    pub file: String,
    /// Expiry time in RFC 3339; absent if the file is unreadable.
    pub expires: Option<String>,
    /// Whole days until expiry; negative afterwards.
    pub days_left: Option<i64>,
    /// A current or imminent problem, with advice.
    pub warning: Option<String>,
}

/// A node's certificates cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the certificates of node {node} cannot be used: {}", faults.join("; "))]
pub struct CertificateError {
    pub node: String,
    /// Each problem names the file and the fix.
    pub faults: Vec<String>,
}

/// Checks that the node can serve with the certificate files that the spec names.
///
/// # Errors
/// All problems found.
pub fn check_certificates(
    spec: &ClusterSpec,
    node: &NodeSpec,
    now: SystemTime,
) -> Result<(), CertificateError> {
    let mut faults = Vec::new();
    let user = spec.user.as_deref();
    let account = user.and_then(|user| Account::find(user).ok()).filter(|it| !it.is_own());
    for pair in pairs(node) {
        if let Some(account) = account.as_ref().filter(|_| pair.usage != Usage::Client) {
            let files = [&pair.files.certificate, &pair.files.key].into_iter();
            let refused = |file: &&PathBuf| matches!(account.may_read(file), Ok(false));
            faults.extend(files.chain(&pair.authorities).find(refused).map(|file| {
                format!(
                    "user {} cannot read {}; change its owner with `chown`",
                    user.unwrap_or_default(),
                    file.display()
                )
            }));
        }
        let hosts: Vec<String> = pair.hosts.into_iter().collect();
        let checked = match &pair.authorities {
            Some(authorities) => tls::check(&pair.files, authorities, pair.usage, &hosts, now),
            None => continue,
        };
        if let Err(error) = checked {
            faults.push(explain(&error));
        }
    }
    faults.dedup();
    if faults.is_empty() {
        return Ok(());
    }
    Err(CertificateError { node: node.name.clone(), faults })
}

/// Whether two specs of a node need the same certificates, in the same files.
pub fn needs_same_certificates(one: &NodeSpec, other: &NodeSpec) -> bool {
    pairs(one) == pairs(other)
}

fn explain(error: &TlsError) -> String {
    match error {
        TlsError::Unreadable { .. } => {
            format!(
                "{error} (create it with `etcd-manager pki issue` and copy it to this host; see docs/pki.md)"
            )
        }
        _ => error.to_string(),
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Pair {
    files: CertificateFiles,
    authorities: Option<PathBuf>,
    usage: Usage,
    hosts: BTreeSet<String>,
}

fn pairs(node: &NodeSpec) -> Vec<Pair> {
    let file = |name: &str| {
        let given = node.flags.get(name).or_else(|| node.environment.get(name));
        given.filter(|path| !path.is_empty()).map(PathBuf::from)
    };
    let pair = |certificate: &str, key: &str| {
        Some(CertificateFiles { certificate: file(certificate)?, key: file(key)? })
    };
    let trusted = || file("trusted-ca-file").or_else(|| file(MANAGER_TRUSTS));
    let mut pairs = Vec::new();
    if let Some(files) = pair("cert-file", "key-file") {
        let (authorities, hosts) = (trusted(), client_hosts(node));
        pairs.push(Pair { files, authorities, usage: Usage::Server, hosts });
    }
    if let Some(files) = pair("peer-cert-file", "peer-key-file") {
        let (authorities, hosts) = (file("peer-trusted-ca-file"), peer_hosts(node));
        pairs.push(Pair { files, authorities, usage: Usage::Both, hosts });
    }
    let shown = pair(MANAGER_SHOWS[0], MANAGER_SHOWS[1])
        .or_else(|| pair("client-cert-file", "client-key-file"));
    if let Some(files) = shown {
        let hosts = BTreeSet::new();
        pairs.push(Pair { files, authorities: trusted(), usage: Usage::Client, hosts });
    }
    pairs
}

/// Reports the launch's certificate or CA that expires first, or `None` without TLS. An unreadable
/// file takes precedence.
pub fn first_certificate_to_expire(launch: &Launch, now: SystemTime) -> Option<CertificateReport> {
    let file = |name| launch.environment.get(name).filter(|file| !file.is_empty()).map(Path::new);
    let reports = FILES.into_iter().filter_map(|(shown, trusted)| {
        Some(read_certificate(file(shown)?, file(trusted).or_else(|| file(MANAGER_TRUSTS)), now))
    });
    reports.min_by_key(|report| report.days_left)
}

/// Returns a message if the node's client-facing or peer certificate has expired.
pub(crate) fn expired(launch: &Launch, now: SystemTime) -> Option<String> {
    let shown = FILES[..2].iter().filter_map(|(name, _)| launch.environment.get(*name));
    shown.filter(|file| !file.is_empty()).find_map(|file| {
        let found = read_certificate(Path::new(file), None, now);
        let expires = found.expires.filter(|_| found.days_left.is_some_and(|days| days < 0))?;
        Some(format!("{file} expired {expires}: clients and peers refuse new connections"))
    })
}

/// Reports the expiry of the certificate in `file`, or of its CA in `trusted` if that expires
/// first.
pub fn read_certificate(file: &Path, trusted: Option<&Path>, now: SystemTime) -> CertificateReport {
    let shown = file.display().to_string();
    let all = match authority::inspect(file) {
        Ok(all) => all,
        Err(error) => {
            let warning = Some(error.to_string());
            return CertificateReport { file: shown, expires: None, days_left: None, warning };
        }
    };
    let authority =
        trusted.and_then(|trusted| Some((trusted, authority_of(all.last()?, trusted)?)));
    match authority.filter(|(_, authority)| authority.not_after < all[0].not_after) {
        Some((trusted, authority)) => report(trusted, &authority, ["rotate the CA"; 2], now),
        None => report(file, &all[0], ["renew it", "issue a new one"], now),
    }
}

/// Finds the certificate's issuer in `trusted`. If several match, takes the one that expires last.
fn authority_of(certificate: &Certificate, trusted: &Path) -> Option<Certificate> {
    let all = authority::inspect(trusted).ok()?.into_iter();
    all.filter(|one| one.subject == certificate.issuer).max_by_key(|one| one.not_after)
}

/// `soon` and `late` are the advice for a certificate that is about to expire, and for one that has
/// expired.
fn report(
    file: &Path,
    certificate: &Certificate,
    [soon, late]: [&str; 2],
    now: SystemTime,
) -> CertificateReport {
    let shown = file.display().to_string();
    let (expires, days) = (certificate.expires(), certificate.days_left(now));
    let warning = if now > certificate.not_after {
        Some(format!("{shown} expired {expires}: {late} (docs/pki.md)"))
    } else if certificate.is_near_expiry(now) {
        Some(format!("{shown} expires in {days} days, {expires}: {soon} (docs/pki.md)"))
    } else {
        None
    };
    CertificateReport { file: shown, expires: Some(expires), days_left: Some(days), warning }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use base::{Clock, SystemClock};
    use disk::RealDisk;
    use tls::authority::{Authority, Purpose, Request};

    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    #[test]
    fn the_first_certificate_to_expire_is_reported_in_time() {
        let folder = tempfile::tempdir().unwrap();
        let now = SystemClock.wall();
        let authority = Authority::create("it", now).unwrap();
        let mut launch = Launch { binary: "/etcd".into(), user: None, environment: [].into() };
        assert_eq!(first_certificate_to_expire(&launch, now), None, "without TLS");
        for (name, days) in [("ETCD_CERT_FILE", 300), ("ETCD_PEER_CERT_FILE", 100)] {
            let request = Request {
                common_name: name.to_owned(),
                hosts: Vec::new(),
                purpose: Purpose::Peer,
                life: DAY * days,
            };
            let file = folder.path().join(name);
            let issued = authority.issue(&request, now).unwrap();
            issued.save(&RealDisk, &file, &folder.path().join("key")).unwrap();
            launch.environment.insert(name.to_owned(), file.display().to_string());
        }
        let first = first_certificate_to_expire(&launch, now).unwrap();
        assert!(first.file.ends_with("ETCD_PEER_CERT_FILE") && first.warning.is_none());
        assert!(first.days_left.is_some_and(|days| (99..=100).contains(&days)), "{first:?}");
        let later = first_certificate_to_expire(&launch, now + DAY * 80).unwrap();
        assert!(later.warning.unwrap().contains("renew it"));
        assert_eq!(expired(&launch, now + DAY * 99), None);
        let ill = expired(&launch, now + DAY * 101).unwrap();
        assert!(ill.contains("ETCD_PEER_CERT_FILE expired 20"), "{ill}");
        let over = first_certificate_to_expire(&launch, now + DAY * 101).unwrap();
        assert!(over.warning.unwrap().contains("expired"));
        launch.environment.insert("ETCD_CERT_FILE".to_owned(), "/nowhere.pem".to_owned());
        let missing = first_certificate_to_expire(&launch, now).unwrap();
        assert!(missing.days_left.is_none() && missing.warning.unwrap().contains("/nowhere.pem"));
    }

    #[test]
    fn a_ca_that_expires_before_the_certificate_causes_a_warning() {
        let folder = tempfile::tempdir().unwrap();
        let now = SystemClock.wall();
        let old = Authority::create("old", now - authority::AUTHORITY_LIFE + DAY * 20).unwrap();
        let new = Authority::create("new", now).unwrap();
        let (file, trusted) = (folder.path().join("peer.pem"), folder.path().join("ca.pem"));
        disk::replace(&RealDisk, &trusted, (new.bundle() + &old.bundle()).as_bytes()).unwrap();
        let signed_by = |authority: &Authority| {
            let (common_name, hosts) = ("n1".to_owned(), Vec::new());
            let request = Request { common_name, hosts, purpose: Purpose::Peer, life: DAY * 300 };
            let issued = authority.issue(&request, now).unwrap();
            issued.save(&RealDisk, &file, &folder.path().join("key")).unwrap();
            read_certificate(&file, Some(&trusted), now).warning
        };
        let warning = signed_by(&old).unwrap();
        assert!(warning.contains("ca.pem expires in") && warning.contains("rotate the CA"));
        assert_eq!(signed_by(&new), None, "the old one is still trusted, and no longer needed");
    }
}
