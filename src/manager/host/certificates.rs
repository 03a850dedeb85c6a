//! Validates a node's certificates on its own host before it starts, and reports when they expire.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

use serde::{Deserialize, Serialize};
use spec::{
    ClusterSpec, Launch, NodeSpec,
    tls::{MANAGER_SHOWS, MANAGER_TRUSTS, client_hosts, peer_hosts},
};
use supervise::{ShimConfig, child::Account};
use tls::{Certificate, CertificateFiles, TlsError, Usage, authority, issuer};

use crate::host::HostSettings;

/// The environment variables that name a certificate, each paired with the one that names its CA
/// bundle.
const FILES: [(&str, &str); 4] = [
    ("ETCD_CERT_FILE", "ETCD_TRUSTED_CA_FILE"),
    ("ETCD_PEER_CERT_FILE", "ETCD_PEER_TRUSTED_CA_FILE"),
    ("ETCD_CLIENT_CERT_FILE", "ETCD_TRUSTED_CA_FILE"),
    (MANAGER_SHOWS[0], MANAGER_TRUSTS),
];

/// The advice for a certificate that no agent renews, before and after it expires.
const RENEW: [&str; 2] = ["renew it", "issue a new one"];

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
    if let Some((user, account)) = user.zip(account) {
        faults.extend(unreadable(user, &account, &pairs(node)));
    }
    for pair in pairs(node) {
        let files = [&pair.files.certificate, &pair.files.key];
        if let Some(fault) = files.into_iter().chain(&pair.authorities).find_map(|it| not_pem(it)) {
            faults.push(fault);
            continue;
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

/// Rejects a file without opening it, because reading it could block the agent or exhaust its memory.
fn not_pem(file: &Path) -> Option<String> {
    const MAX_MIB: u64 = 4;
    let metadata = fs::metadata(file).ok()?;
    (!metadata.is_file() || metadata.len() > MAX_MIB << 20).then(|| {
        format!(
            "{} is not a regular file of at most {MAX_MIB} MiB; name a PEM file",
            file.display()
        )
    })
}

/// Names every directory and file that keeps a node's user from its certificates, and the commands
/// that grant access.
fn unreadable(user: &str, account: &Account, pairs: &[Pair]) -> Option<String> {
    let mut obstacles = BTreeSet::new();
    let mut first = None;
    for pair in pairs.iter().filter(|pair| pair.usage != Usage::Client) {
        // `prepare_files` gives such a key to the user.
        let key = Some(&pair.files.key).filter(|key| !is_issued_here(key));
        for file in [&pair.files.certificate].into_iter().chain(key).chain(&pair.authorities) {
            let found = account.obstacles(file).unwrap_or_default();
            first = first.or_else(|| Some((file, found.first()?.clone())));
            obstacles.extend(found);
        }
    }
    let (file, obstacle) = first?;
    let (directories, files): (Vec<_>, Vec<_>) = obstacles.iter().partition(|path| path.is_dir());
    let words = |paths: &[&PathBuf]| {
        let quoted =
            |path: &&PathBuf| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
        paths.iter().map(quoted).collect::<Vec<_>>().join(" ")
    };
    let mut commands = Vec::new();
    if !directories.is_empty() {
        commands.push(format!("chmod a+x {}", words(&directories)));
    }
    if !files.is_empty() {
        commands.push(format!("chown {user} {}", words(&files)));
    }
    let cause = if obstacle.is_dir() {
        format!(", because it may not enter {}", obstacle.display())
    } else {
        String::new()
    };
    let (file, commands) = (file.display(), commands.join(" && "));
    Some(format!("user {user} cannot read {file}{cause}. On that host, run `{commands}`"))
}

/// Whether this is a node's key that the agent created from the host's issuer.
fn is_issued_here(key: &Path) -> bool {
    issuer::NODE_KEYS.iter().any(|name| key.ends_with(name))
        && key.with_file_name(issuer::ISSUER_FILE).exists()
}

/// Before a start, gives the keys that the agent created to the node's user, and creates the
/// revocation list if it is missing.
pub(crate) fn prepare_files(
    settings: &HostSettings,
    spec: &ClusterSpec,
    config: &ShimConfig,
) -> Result<(), CertificateError> {
    let failed = |fault| CertificateError { node: config.node.clone(), faults: vec![fault] };
    let file = |name: &str| config.launch.environment.get(name).map(Path::new);
    let list = file("ETCD_PEER_CRL_FILE").filter(|_| spec.renewal.is_some());
    if let Some(dir) = list.filter(|list| !list.exists()).and_then(Path::parent) {
        let created = issuer::revoke(&*settings.disk, dir, &[], settings.clock.wall());
        created.map_err(|error| failed(error.to_string()))?;
    }
    let Some(user) = &config.launch.user else { return Ok(()) };
    let keys = ["ETCD_KEY_FILE", "ETCD_PEER_KEY_FILE"].into_iter().filter_map(file);
    for key in keys.filter(|key| is_issued_here(key)) {
        give(key, user).map_err(|error| failed(error.to_string()))?;
    }
    Ok(())
}

/// Gives node keys that still belong to root to `user`, as after a host has enrolled again. A key
/// of another user is left to the node that runs as that user.
///
/// # Errors
/// The owner cannot be changed.
pub fn share_new_keys(host_dir: &Path, user: Option<&str>) -> io::Result<()> {
    let Some(user) = user else { return Ok(()) };
    let is_roots = |key: &Path| fs::metadata(key).is_ok_and(|found| found.uid() == 0);
    let keys = issuer::NODE_KEYS.map(|name| host_dir.join(name));
    keys.iter()
        .filter(|key| is_issued_here(key) && is_roots(key))
        .try_for_each(|key| give(key, user))
}

fn give(key: &Path, user: &str) -> io::Result<()> {
    let give = |account: Account| if account.is_own() { Ok(()) } else { account.chown(key) };
    Account::find(user).and_then(give).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot give {} to {user}: {error}", key.display()))
    })
}

/// Whether two specs of a node need the same certificates, in the same files.
pub fn needs_same_certificates(one: &NodeSpec, other: &NodeSpec) -> bool {
    pairs(one) == pairs(other)
}

fn explain(error: &TlsError) -> String {
    match error {
        TlsError::Unreadable { .. } => {
            format!(
                "{error} (copy it to this host, or correct its path in the spec; with the manager's CA, create it with `etcd-manager pki issue`; see docs/pki.md)"
            )
        }
        TlsError::LacksHost { file, host, .. } => {
            let dir = file.parent().unwrap_or(file);
            match issuer::installed(dir).ok().flatten().as_ref().and_then(Certificate::issuer_for) {
                Some(own) => {
                    format!("{error}: `etcd-manager pki issue {own} --renew --san {host}`")
                }
                None => error.to_string(),
            }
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
    let rotate = |file, ca: &Certificate| {
        report(file, ca, ca.is_near_expiry(now), ["rotate the CA"; 2], now)
    };
    if let Some(own) = all.get(1).filter(|above| above.issuer_for().is_some()) {
        let advice = "the agent has not renewed it; see that agent's warnings";
        let leaf = report(file, &all[0], all[0].is_overdue(now), [advice; 2], now);
        let signer = match &authority {
            Some((trusted, authority)) if authority.not_after <= own.not_after => {
                rotate(*trusted, authority)
            }
            _ => rotate(file, own),
        };
        return if own.not_after < all[0].not_after {
            signer
        } else {
            CertificateReport { warning: signer.warning.or(leaf.warning), ..leaf }
        };
    }
    match authority.filter(|(_, authority)| authority.not_after < all[0].not_after) {
        Some((trusted, authority)) => rotate(trusted, &authority),
        None => report(file, &all[0], all[0].is_near_expiry(now), RENEW, now),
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
    is_due: bool,
    [soon, late]: [&str; 2],
    now: SystemTime,
) -> CertificateReport {
    let shown = file.display().to_string();
    let (expires, days) = (certificate.expires(), certificate.days_left(now));
    let warning = if now > certificate.not_after {
        Some(format!("{shown} expired {expires}: {late} (docs/pki.md)"))
    } else if is_due {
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
        let dir = tempfile::tempdir().unwrap();
        let now = SystemClock.wall();
        let authority = Authority::create("it", now).unwrap();
        let mut launch = Launch { binary: "/etcd".into(), user: None, environment: [].into() };
        assert_eq!(first_certificate_to_expire(&launch, now), None, "without TLS");
        for (name, days) in [("ETCD_CERT_FILE", 300), ("ETCD_PEER_CERT_FILE", 100)] {
            let request = Request {
                common_name: name.to_owned(),
                hosts: Vec::new(),
                purpose: Purpose::Peer,
                lifetime: DAY * days,
            };
            let file = dir.path().join(name);
            let issued = authority.issue(&request, now).unwrap();
            issued.save(&RealDisk, &file, &dir.path().join("key")).unwrap();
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
    fn a_renewed_certificate_warns_only_if_it_is_overdue_or_its_ca_expires() {
        let now = SystemClock.wall();
        let warning = |ca_left: Duration, later: Duration| {
            let directory = tempfile::tempdir().unwrap();
            let (dir, lifetime) = (directory.path(), Duration::from_secs(60));
            let ca =
                Authority::create("it", now - authority::AUTHORITY_LIFETIME + ca_left).unwrap();
            let request = issuer::request(&RealDisk, dir).unwrap();
            let signed = ca.sign_issuer(&request, "h1", &[], now).unwrap();
            issuer::install(&RealDisk, dir, "h1", &signed, &ca.bundle(), lifetime, now).unwrap();
            read_certificate(&dir.join("peer.pem"), Some(&dir.join("ca.pem")), now + later).warning
        };
        assert_eq!(warning(DAY * 400, Duration::from_secs(40)), None);
        assert!(warning(DAY * 400, Duration::from_secs(50)).unwrap().contains("peer.pem"));
        assert!(warning(DAY * 20, Duration::ZERO).unwrap().contains("ca.pem"));
    }

    #[test]
    fn a_device_or_a_huge_file_is_rejected_unread() {
        let huge = tempfile::NamedTempFile::new().unwrap();
        huge.as_file().set_len(5 << 20).unwrap();
        for file in [huge.path().to_str().unwrap(), "/dev/null"] {
            let text = format!(
                "[cluster]\nname = 'c'\n[[node]]\nname = 'n'\nhost = '127.0.0.2'\n[tls]\n\
                 mode = 'files'\ncert-file = '{file}'\nkey-file = 'k'\ntrusted-ca-file = 'ca'"
            );
            let spec = spec::parse_draft("/c.toml".as_ref(), &text).unwrap().spec;
            let error = check_certificates(&spec, &spec.nodes[0], SystemClock.wall()).unwrap_err();
            assert!(error.faults[0].contains("at most 4 MiB"), "{error}");
        }
    }

    #[test]
    fn a_ca_that_expires_before_the_certificate_causes_a_warning() {
        let dir = tempfile::tempdir().unwrap();
        let now = SystemClock.wall();
        let old = Authority::create("old", now - authority::AUTHORITY_LIFETIME + DAY * 20).unwrap();
        let new = Authority::create("new", now).unwrap();
        let (file, trusted) = (dir.path().join("peer.pem"), dir.path().join("ca.pem"));
        disk::replace(&RealDisk, &trusted, (new.bundle() + &old.bundle()).as_bytes()).unwrap();
        let signed_by = |authority: &Authority| {
            let (common_name, hosts) = ("n1".to_owned(), Vec::new());
            let request =
                Request { common_name, hosts, purpose: Purpose::Peer, lifetime: DAY * 300 };
            let issued = authority.issue(&request, now).unwrap();
            issued.save(&RealDisk, &file, &dir.path().join("key")).unwrap();
            read_certificate(&file, Some(&trusted), now).warning
        };
        let warning = signed_by(&old).unwrap();
        assert!(warning.contains("ca.pem expires in") && warning.contains("rotate the CA"));
        assert_eq!(signed_by(&new), None, "the old one is still trusted, and no longer needed");
    }
}
