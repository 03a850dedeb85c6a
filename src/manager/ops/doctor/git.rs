//! Finds the secrets below the spec file's directory that git tracks, or would add.

use std::{path::Path, time::Duration};

use agent::doctor::{Check, Finding};
use spec::ClusterSpec;
use tokio::process::Command;

use crate::{host_files, provision::enrol::tokens::shown};

const ANSWER_MAX: Duration = Duration::from_secs(10);
const GUIDE: &str = "docs/pki.md#keep-secrets-out-of-git";

pub(super) async fn check(spec: &ClusterSpec) -> Vec<Finding> {
    if !pki::gitignore::is_in_repository(&spec.source) {
        return Vec::new();
    }
    let tracked = secrets(spec, "--cached").await;
    let Some((tracked, untracked)) = tracked.zip(secrets(spec, "--others").await) else {
        let text = "cannot search the git repository for secrets";
        let remedy = "check that `git ls-files` works in the spec's directory";
        return vec![Finding::not_checked(Check::Permissions, text, remedy)];
    };
    let mut findings = Vec::new();
    if !tracked.is_empty() {
        let text = format!("git tracks secrets: {}", tracked.join(" "));
        let remedy = format!(
            "pass them to `git rm --cached`. They stay in the history, so replace them if it was shared ({GUIDE}#replace-the-ca-and-the-backup-keys)"
        );
        findings.push(Finding::warning(Check::Permissions, text, remedy));
    }
    if !untracked.is_empty() {
        let text = format!("git does not ignore secrets: {}", untracked.join(" "));
        findings.push(Finding::warning(Check::Permissions, text, "add them to .gitignore"));
    }
    findings
}

async fn secrets(spec: &ClusterSpec, selection: &str) -> Option<Vec<String>> {
    let dir = spec.source.parent()?;
    let mut git = Command::new("git");
    // A file system monitor is a program that the repository chooses.
    git.args(["-c", "core.fsmonitor=", "ls-files", "-z", "--exclude-standard", selection]);
    let output = git.current_dir(dir).kill_on_drop(true).output();
    let output = tokio::time::timeout(ANSWER_MAX, output).await.ok()?.ok()?;
    let (listing, named) = (String::from_utf8_lossy(&output.stdout), host_files::secrets(spec));
    let mut found = Vec::new();
    for name in listing.split('\0').map(Path::new) {
        let file = dir.join(name);
        if is_secret(name) || named.contains(file.as_path()) {
            found.push(shown(&file));
        }
    }
    output.status.success().then_some(found)
}

/// Recognises the names that the commands and the manual give to secrets.
fn is_secret(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let is_below = |dir: &str| file.iter().any(|it| it == dir);
    let is_login = ["password", "etcdctl.env", "patroni.yml"].contains(&&*name);
    ["-key.pem", ".key", ".token", "store.env"].iter().any(|end| name.ends_with(end))
        || host_files::is_copy(file)
        || is_below("pki") && is_below("enrolment")
        || is_login && ["people", "credentials", "archive"].into_iter().any(is_below)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_logins_are_secrets_but_certificates_and_templates_are_not() {
        for name in ["offline.key", "p/ca/ca-key.pem", "p/host-files/x", "credentials/a/password"] {
            assert!(is_secret(name.as_ref()), "{name}");
        }
        for name in ["", "cluster.toml", "pki/ca/ca.pem", "templates/patroni.yml"] {
            assert!(!is_secret(name.as_ref()), "{name}");
        }
    }
}
