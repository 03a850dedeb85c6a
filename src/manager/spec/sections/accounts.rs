//! Reads and validates `[[user]]`, `[[role]]` and `[auth] enabled`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use crate::{
    accounts::{Access, Accounts, DECLARED_MAX, Login, ROOT, User},
    cluster::ClusterSpec,
    diagnostic::{Code, Report, nearest},
    keys::Table,
    paths::{legal_name_with, path},
    raw::{RawSpec, Section},
};

pub(super) fn read(raw: &RawSpec, base: &Path, report: &mut Report<'_>) -> Accounts {
    let auth = raw.section(Table::Auth);
    let enabled = auth.switch("enabled").map(|on| *on.value);
    let mut accounts = Accounts { enabled, ..Accounts::default() };
    for (name, section) in by_name(Table::Role, &raw.roles, raw, report) {
        if name == ROOT {
            let remedy = "remove this table; a user can have the role without it";
            report.error(Code::IllegalName, &section.span, "the role `root` is built in", remedy);
        }
        let granted = accounts.roles.entry(name).or_default();
        for access in [Access::Read, Access::Write, Access::ReadWrite] {
            for prefix in section.urls(access.key()).iter().flat_map(|it| it.value) {
                access.add_to(granted, prefix.value.clone());
            }
        }
    }
    for (name, section) in by_name(Table::User, &raw.users, raw, report) {
        let user =
            User { roles: roles(section, &accounts, report), login: login(section, base, report) };
        let is_manager = auth.text("user").is_some_and(|it| it.value == name);
        // R20
        if (is_manager || name == ROOT) && !user.roles.contains(ROOT) {
            let reason = format!("user {name} needs the role `root` to manage the cluster");
            report.error(Code::KeysConflict, &section.span, reason, "add \"root\" to `roles`");
        }
        let shared = path(auth, "password-file", base).map(|it| Login::PasswordFile(it.value));
        if is_manager && user.login != Login::Certificate && Some(&user.login) != shared.as_ref() {
            let reason = format!("[auth] already sets the password of {name}");
            let remedy = "remove `login` and `password-file` from this table";
            report.error(Code::KeysConflict, &section.span, reason, remedy);
        }
        accounts.users.insert(name, user);
    }
    accounts
}

/// Warns of users that are named after a host. An error would reject specs that are applied.
pub(super) fn check_names(spec: &ClusterSpec, raw: &RawSpec, report: &mut Report<'_>) {
    for name in raw.users.iter().filter_map(|user| user.text("name")) {
        if let Some(reason) = spec.exposes_user(name.value) {
            let remedy =
                "choose another name; `etcd-manager user rotate` replaces an existing user";
            report.warning(Code::IllegalName, &name.span, reason, remedy);
        }
    }
}

/// The tables that have a valid and unique name.
fn by_name<'a>(
    table: Table,
    sections: &'a [Section],
    raw: &RawSpec,
    report: &mut Report<'_>,
) -> BTreeMap<String, &'a Section> {
    let (kind, mut found) = (table.name(), BTreeMap::new());
    if let Some(extra) = sections.get(DECLARED_MAX) {
        let reason = format!("{} {kind}s exceed the limit of {DECLARED_MAX}", sections.len());
        report.error(Code::OutOfRange, &extra.span, reason, "manage the others with etcdctl");
    }
    for section in sections.iter().take(DECLARED_MAX) {
        if !raw.broken && section.given("name").is_none() {
            let remedy = format!("add `name = \"...\"` to this {}", table.header());
            report.error(
                Code::MissingKey,
                &section.span,
                format!("the {kind} has no name"),
                remedy,
            );
        }
        if let Some(given) = section.text("name")
            && let Some(name) = legal_name_with(Some('@'), &format!("{kind} name"), &given, report)
            && found.insert(name, section).is_some()
        {
            let reason = format!("duplicate {kind} name {:?}", given.value);
            report.error(Code::DuplicateName, &given.span, reason, "merge the two tables");
        }
    }
    found
}

fn roles(user: &Section, accounts: &Accounts, report: &mut Report<'_>) -> BTreeSet<String> {
    let given = user.urls("roles").map_or(&[][..], |it| it.value);
    let known = || accounts.roles.keys().map(String::as_str).chain([ROOT]);
    for role in given.iter().filter(|role| !known().any(|name| name == role.value)) {
        let remedy = match nearest(&role.value, known()) {
            Some(near) => format!("did you mean `{near}`?"),
            None => "declare it in a [[role]] table".to_owned(),
        };
        report.error(
            Code::IllegalName,
            &role.span,
            format!("unknown role {:?}", role.value),
            remedy,
        );
    }
    given.iter().map(|role| role.value.clone()).collect()
}

fn login(user: &Section, base: &Path, report: &mut Report<'_>) -> Login {
    match (user.text("login").map(|it| it.value), path(user, "password-file", base)) {
        (None | Some("password"), Some(file)) => Login::PasswordFile(file.value),
        (Some("password"), None) => Login::Password,
        (None | Some("certificate"), None) => Login::Certificate,
        (Some(other), _) => {
            let span = user.given("login").unwrap_or(&user.span);
            let remedy = "use \"password\", or \"certificate\" without `password-file`";
            report.error(Code::OutOfRange, span, format!("invalid `login` {other:?}"), remedy);
            Login::Certificate
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Loaded, SpecErrors};

    fn parse(tables: &str) -> Result<Loaded, SpecErrors> {
        let text = format!("[cluster]\nname = 'c'\n[[node]]\nname = 'n'\nhost = 'h'\n{tables}");
        crate::parse("/c/cluster.toml".as_ref(), &text)
    }

    #[test]
    fn access_to_one_prefix_adds_up() {
        let spec = parse("[[role]]\nname = 'r'\nread = ['/a', '/b']\nwrite = '/a'").unwrap().spec;
        let expected = [("/a".to_owned(), Access::ReadWrite), ("/b".to_owned(), Access::Read)];
        assert_eq!(spec.accounts.roles["r"], expected.into());
    }

    #[test]
    fn mistakes_are_errors_with_a_remedy() {
        for (tables, expected) in [
            ("[[role]]\nname = 'reader'\n[[user]]\nname = 'u'\nroles = 'raeder'", "mean `reader`"),
            ("[[role]]\nname = 'root'", "built in"),
            ("[[user]]\nname = 'root'", "needs the role `root`"),
            ("[[user]]\nname = 'u'\n[[user]]\nname = 'u'", "duplicate user"),
            ("[[user]]\nroles = 'root'", "has no name"),
            ("[user]\nname = 'u'", "double brackets"),
            ("[[user]]\nname = 'u'\nlogin = 'certificate'\npassword-file = 'p'", "invalid `login`"),
        ] {
            let error = parse(tables).unwrap_err().to_string();
            assert!(error.contains(expected), "{tables}: {error}");
        }
    }

    #[test]
    fn an_email_address_is_a_name() {
        for table in ["user", "role"] {
            let named = |name: &str| parse(&format!("[[{table}]]\nname = '{name}'"));
            named("ann@example.com").unwrap();
            assert!(named("@ann").is_err() && named("ann@a/b").is_err());
        }
    }

    #[test]
    fn a_user_named_after_a_stock_host_is_a_warning() {
        let warnings = |binary: &str, user: &str| {
            let tls = "[tls]\nmode = 'managed'\nclient-cert-user = true";
            parse(&format!("{binary}\n{tls}\n[[user]]\nname = '{user}'")).unwrap().warnings.len()
        };
        let stock = "binary = '/usr/bin/etcd'";
        assert_eq!(warnings(stock, "h"), warnings(stock, "app") + 1);
        assert_eq!(warnings("", "h"), warnings("", "app"));
    }
}
