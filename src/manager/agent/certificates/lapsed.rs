//! Finds the declared users whose certificates have all expired long ago. Pure.

use base::certificates::{IssuedCertificate, newest};
use spec::{ClusterSpec, accounts::Login};

/// The last certificate of each such user. Its record and its warning outlast the usual 30 days.
pub(crate) fn lapsed<'a>(
    unrevoked: impl Iterator<Item = &'a IssuedCertificate>,
    spec: &ClusterSpec,
    now_ms: u64,
) -> Vec<&'a IssuedCertificate> {
    let (tracked, old): (Vec<_>, Vec<_>) = unrevoked.partition(|it| it.is_tracked(now_ms));
    let mut last = newest(old.into_iter(), 0);
    last.retain(|it| {
        spec.accounts.users.get(&it.holder).is_some_and(|user| user.login == Login::Certificate)
            && !tracked.iter().any(|other| other.holder == it.holder)
    });
    last
}

#[cfg(test)]
mod tests {
    use base::certificates::HolderRole;

    use super::*;

    #[test]
    fn a_declared_user_is_reported_until_its_certificate_is_renewed() {
        const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;
        let mut spec = plan::fixture::spec(1, "");
        let user = spec::accounts::User { roles: [].into(), login: Login::Certificate };
        spec.accounts.users.insert("app".to_owned(), user);
        let all =
            [("app", 0), ("retired", 0), ("app", 2)].map(|(holder, year)| IssuedCertificate {
                serial: String::new(),
                holder: holder.to_owned(),
                role: HolderRole::Client,
                has_common_name: true,
                authority: String::new(),
                issued_ms: year * YEAR_MS,
                expires_ms: (year + 1) * YEAR_MS,
            });
        assert_eq!(lapsed(all[..2].iter(), &spec, 2 * YEAR_MS), [&all[0]]);
        assert!(lapsed(all.iter(), &spec, 2 * YEAR_MS).is_empty());
    }
}
