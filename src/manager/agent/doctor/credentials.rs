//! Checks a host's certificates and passwords, and the keys and credentials that its backups need.

use std::{collections::BTreeSet, fs::File, io, path::Path, time::Duration};

use backup::Keyring;
use base::ErrorChain;
use bucket::{Credentials, Expiry, Selection};
use spec::{ClusterSpec, tls::MANAGER_SHOWS};
use tls::{CertificateFiles, issuer};

use super::{Check, ENROL, Finding, Subject};
use crate::config_warnings::check_agent_file;

const RENEW: &str = "renew or replace it as docs/access/certificates.md describes";
/// How long before their expiry the store credentials are reported.
const EXPIRY_NOTICE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

pub(super) fn certificates(subject: &Subject) -> Vec<Finding> {
    if subject.awaits_enrolment() {
        let text = "this host receives its certificates when it is enrolled";
        return vec![Finding::not_checked(Check::Certificates, text, ENROL)];
    }
    let mut findings = leaves(subject);
    let agents = subject.agent_file.iter().flat_map(|file| &file.tls).map(|it| &*it.certificate);
    let nodes = subject.nodes().filter_map(|node| node.flags.get("peer-cert-file")).map(Path::new);
    let dirs: BTreeSet<&Path> = agents.chain(nodes).filter_map(Path::parent).collect();
    for dir in dirs {
        let Ok(Some(own)) = issuer::installed(dir) else { continue };
        findings.extend(issuer_key(subject, dir, own.issuer_for().unwrap_or("HOST")));
    }
    findings
}

/// Returns a finding if the certificate has expired, and only the stopped agent is needed to renew it.
fn awaits_agent(subject: &Subject, file: &Path) -> Option<Finding> {
    let (dir, now) = (file.parent()?, subject.clock.wall());
    let own = issuer::installed(dir).ok()??;
    let leaf = tls::authority::inspect(file).ok()?.into_iter().next()?;
    let is_renewable = !subject.is_agent && now < own.not_after && has_issuer_key(dir);
    (is_renewable && now > leaf.not_after).then(|| {
        let text = format!("the certificate in {} expired at {}", file.display(), leaf.expires());
        Finding::problem(Check::Certificates, text, "start the agent; it renews this certificate")
    })
}

fn has_issuer_key(dir: &Path) -> bool {
    let matches = |key: &&str| {
        let (certificate, key) = (dir.join(issuer::ISSUER_FILE), dir.join(key));
        tls::is_pair(&CertificateFiles { certificate, key })
    };
    // After an interrupted installation, the next renewal puts the requested key into use.
    [issuer::ISSUER_KEY_FILE, issuer::NEXT_KEY_FILE].iter().any(matches)
}

/// Returns a finding unless the issuer in `dir` has a usable key.
fn issuer_key(subject: &Subject, dir: &Path, host: &str) -> Option<Finding> {
    if has_issuer_key(dir) {
        return None;
    }
    let key = dir.join(issuer::ISSUER_KEY_FILE);
    let text = format!(
        "{} is missing or unusable, so the agent cannot renew this host's certificates",
        key.display()
    );
    let remedy = if subject.host.is_empty() {
        format!("run `etcd-manager pki issue {host} --renew`")
    } else {
        format!(
            "run `etcd-manager token {host}` on the workstation, `etcd-manager join --again` with \
             that token on the host, then `etcd-manager apply` (docs/hosts/join.md)"
        )
    };
    unreadable(subject, Check::Certificates, &key)
        .or_else(|| Some(Finding::problem(Check::Certificates, text, remedy)))
}

/// Checks the certificates of the agent and the nodes.
fn leaves(subject: &Subject) -> Vec<Finding> {
    let now = subject.clock.wall();
    let mut findings = Vec::new();
    let expiry = |file: &Path, trusted: Option<&Path>| {
        let report = host::read_certificate(file, trusted, now);
        let expires = report.expires.unwrap_or_default();
        match report.warning {
            Some(warning) => Finding::warning(Check::Certificates, warning, RENEW),
            None => Finding::passed(
                Check::Certificates,
                format!("{} is valid until {expires}", report.file),
            ),
        }
    };
    if let Some(file) = &subject.agent_file
        && let Some(tls) = &file.tls
    {
        let known = unreadable(subject, Check::Certificates, &tls.key);
        let known = known.or_else(|| awaits_agent(subject, &tls.certificate));
        findings.push(known.unwrap_or_else(|| match check_agent_file(file, now) {
            Ok(()) => expiry(&tls.certificate, Some(&tls.trusted)),
            Err(error) => {
                Finding::problem(Check::Certificates, ErrorChain(&error).to_string(), RENEW)
            }
        }));
    }
    // The check of the permissions covers the nodes' user.
    let Some(spec) = subject.spec.as_deref() else { return findings };
    let spec = ClusterSpec { user: None, ..spec.clone() };
    for node in subject.nodes() {
        let file = |flag: &str| node.flags.get(flag).filter(|it| !it.is_empty()).map(Path::new);
        // The nodes' user may be able to read the first two keys, but not the manager's.
        let managers = node.environment.get(MANAGER_SHOWS[1]).map(Path::new);
        let mut keys = ["key-file", "peer-key-file"].into_iter().filter_map(file).chain(managers);
        let shown = node.environment.get(MANAGER_SHOWS[0]).map(Path::new);
        let certificates =
            ["cert-file", "peer-cert-file"].into_iter().filter_map(file).chain(shown);
        let expired = Vec::from_iter(certificates.filter_map(|it| awaits_agent(subject, it)));
        if let Some(finding) = keys.find_map(|key| unreadable(subject, Check::Certificates, key)) {
            findings.push(finding);
        } else if !expired.is_empty() {
            findings.extend(expired);
        } else if let Err(error) = host::check_certificates(&spec, node, now) {
            let faults = error.faults.into_iter();
            findings
                .extend(faults.map(|fault| Finding::problem(Check::Certificates, fault, RENEW)));
        } else {
            for prefix in ["", "peer-"] {
                let trusted = file(&format!("{prefix}trusted-ca-file"));
                findings.extend(file(&format!("{prefix}cert-file")).map(|it| expiry(it, trusted)));
            }
        }
    }
    findings
}

pub(super) fn backups(subject: &Subject) -> Vec<Finding> {
    let Some(backup) = subject.spec.as_ref().and_then(|spec| spec.backup.as_ref()) else {
        return Vec::new();
    };
    let disk = &*subject.disk;
    let mut findings = Vec::new();
    if let Some(file) = &backup.key_file {
        findings.push(unreadable(subject, Check::Backups, file).unwrap_or_else(|| {
            match Keyring::load(disk, file, &backup.recipients) {
                Ok(_) => Finding::passed(Check::Backups, format!("{} is usable", file.display())),
                Err(error) => Finding::problem(
                    Check::Backups,
                    ErrorChain(&error).to_string(),
                    "copy the cluster's key file to this host, with mode 0600",
                ),
            }
        }));
    }
    let file = backup.credentials_file.as_deref();
    // Without a file, the credentials are in the agent's environment.
    for url in backup.stores.iter().filter(|_| subject.is_agent || file.is_some()) {
        let denied = file.and_then(|file| unreadable(subject, Check::Backups, file));
        findings.extend(denied.or_else(|| {
            let error = Credentials::load(url, disk, file, &subject.variables).err()?;
            let text = format!("{url}: {}", ErrorChain(&error));
            Some(Finding::problem(
                Check::Backups,
                text,
                "correct the credentials (docs/backups/object-stores.md)",
            ))
        }));
    }
    if let Some(file) = file
        && let Ok(selection) = Selection::load(&backup.stores, disk, file, &subject.variables)
    {
        findings.extend(store_warnings(subject, file, &selection));
    }
    findings
}

fn store_warnings(subject: &Subject, file: &Path, selection: &Selection) -> Vec<Finding> {
    let mut findings = Vec::new();
    // A single machine may use the operator's own file in place.
    if !subject.host.is_empty() && !selection.unused.is_empty() {
        findings.push(Finding::warning(
            Check::Backups,
            format!("{} has keys that no store uses: {}", file.display(), selection.unused.join(", ")),
            "remove those sections, and replace their keys (docs/backups/object-stores.md#remove-unused-profiles)",
        ));
    }
    let soon = humantime::format_rfc3339_seconds(subject.clock.wall() + EXPIRY_NOTICE);
    let soon = Expiry::At(soon.to_string());
    if let Some(expiry) = selection.expiry().filter(|it| **it < soon) {
        let remedy = "install long-lived credentials (docs/backups/destinations.md#the-hosts-secrets), unless another program renews this file";
        findings.push(Finding::warning(Check::Backups, expiry.warning(file), remedy));
    }
    findings
}

pub(super) fn passwords(subject: &Subject) -> Vec<Finding> {
    let files = subject.spec.iter().flat_map(|spec| spec.password_files().into_values());
    let remedy = "if that is unintended, change the password (docs/access/authentication.md#invisible-characters-in-a-password)";
    let warnings = files.filter_map(|file| host::password_warning(file));
    warnings.map(|text| Finding::warning(Check::Settings, text, remedy)).collect()
}

/// A file that the command line may not read can still be fine for the agent.
fn unreadable(subject: &Subject, check: Check, file: &Path) -> Option<Finding> {
    let error = File::open(file).err().filter(|_| !subject.is_agent)?;
    let text = format!("cannot read {}: {error}", file.display());
    (error.kind() == io::ErrorKind::PermissionDenied)
        .then(|| Finding::not_checked(check, text, "run `doctor` as the agent's user"))
}
