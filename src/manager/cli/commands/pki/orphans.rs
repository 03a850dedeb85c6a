//! Finds the certificates from `user add` whose users have been removed, for `pki show`.

use std::path::Path;

use pki::{
    show::{CertificateListing, CertificateState, ListedCertificate, ListedRole},
    store::Store,
};

use crate::{
    certificates::{locate::PkiLocation, records},
    variables::{REMOVED_FILE, VARIABLES_FILE},
};

/// Compares with the cluster's users, or with the spec's if no agent answers.
pub(super) async fn mark(shown: &mut CertificateListing, found: &PkiLocation, store: &Store) {
    let has = |file: &Path| store.dir.join(file).exists();
    if shown.certificates.iter().all(|it| user_of(it, has).is_none()) {
        return;
    }
    let (users, source) = match (records::users(found, store).await, &found.spec) {
        (Some(users), _) => (users, "cluster"),
        (None, Some(spec)) => (spec.accounts.users.keys().cloned().collect(), "spec"),
        (None, None) => return,
    };
    for listed in &mut shown.certificates {
        check(listed, has, &users, source);
    }
}

fn check(
    listed: &mut ListedCertificate,
    has: impl Fn(&Path) -> bool,
    users: &[String],
    source: &str,
) {
    let Some(user) = user_of(listed, &has).filter(|user| !users.contains(user)) else { return };
    let remedy = if has(&Path::new(&listed.file).with_file_name(VARIABLES_FILE)) {
        format!("If the user was removed, run `etcd-manager user remove {user}`")
    } else {
        format!("`etcd-manager pki revoke {user}` requires `renew = true` under [tls]")
    };
    listed.state = CertificateState::Orphaned;
    listed.problem = Some(format!(
        "the {source} has no user {user}, but this certificate is not revoked. {remedy}"
    ));
}

/// The user for which `user add` has written a certificate that is still valid.
fn user_of(listed: &ListedCertificate, has: impl Fn(&Path) -> bool) -> Option<String> {
    let holder = Path::new(&listed.file).parent()?;
    let name = holder.file_name()?.to_str()?;
    let is_valid = listed.role == ListedRole::Client
        && [CertificateState::Good, CertificateState::Expiring].contains(&listed.state);
    let is_added = [VARIABLES_FILE, REMOVED_FILE].iter().any(|file| has(&holder.join(file)));
    (is_valid && is_added).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_certificate_of_a_removed_user_is_orphaned() {
        let files = ["kept/etcdctl.env", "gone/etcdctl.env", "unrevoked/user-removed"];
        let has = |path: &Path| files.iter().any(|file| path.ends_with(file));
        for (name, state, expected) in [
            ("kept", CertificateState::Good, CertificateState::Good),
            ("gone", CertificateState::Good, CertificateState::Orphaned),
            ("gone", CertificateState::Revoked, CertificateState::Revoked),
            ("unrevoked", CertificateState::Good, CertificateState::Orphaned),
            ("from-pki-issue", CertificateState::Good, CertificateState::Good),
        ] {
            let mut listed = ListedCertificate {
                file: format!("{name}/client.pem"),
                subject: String::new(),
                role: ListedRole::Client,
                names: Vec::new(),
                expires: None,
                days_left: None,
                state,
                problem: None,
            };
            check(&mut listed, has, &["kept".to_owned()], "spec");
            assert_eq!(listed.state, expected, "{name}");
        }
    }
}
