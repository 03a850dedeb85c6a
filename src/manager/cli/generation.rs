//! Names the successive users of one application: `app`, `app.gen2`, `app.gen3` and so on. etcd has one
//! password for each user, so credentials that overlap need two users.

use spec::{
    ClusterSpec,
    accounts::{Accounts, ROOT},
};

const SEPARATOR: &str = ".gen";

fn split(user: &str) -> (&str, u32) {
    let numbered = user.rsplit_once(SEPARATOR).and_then(|(application, digits)| {
        let number: u32 = digits.parse().ok()?;
        (number > 1 && number.to_string() == digits).then_some((application, number))
    });
    numbered.unwrap_or((user, 1))
}

/// R20: the manager needs these users, so they have no generations.
pub(crate) fn is_managers(spec: &ClusterSpec, name: &str) -> bool {
    name == ROOT || spec.auth.as_ref().is_some_and(|auth| auth.user == name)
}

pub(crate) fn application(user: &str) -> &str {
    split(user).0
}

pub(crate) fn next(user: &str) -> String {
    let (application, number) = split(user);
    format!("{application}{SEPARATOR}{}", u64::from(number) + 1)
}

pub(crate) fn precedes(old: &str, new: &str) -> bool {
    application(old) == application(new) && split(old) < split(new)
}

/// The declared users of the same application as `name`, oldest first.
pub(crate) fn declared<'a>(accounts: &'a Accounts, name: &str) -> Vec<&'a str> {
    let users = accounts.users.keys().map(String::as_str);
    let mut users = Vec::from_iter(users.filter(|it| application(it) == application(name)));
    users.sort_by_key(|it| split(it).1);
    users
}

/// The user that has replaced `name`, if that one is retired. Otherwise `name` itself.
pub(crate) fn current<'a>(accounts: &'a Accounts, name: &'a str) -> &'a str {
    let newest = declared(accounts, name).pop();
    newest.filter(|it| precedes(name, it) && !accounts.users.contains_key(name)).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use spec::accounts::{Login, User};

    use super::*;

    #[test]
    fn only_numbered_names_belong_to_an_application() {
        let user = User { roles: [].into(), login: Login::Password };
        let names = ["app.gen10", "app.gen9", "app-2", "app.gen02", "app.gen1", "app.general"];
        let users = names.map(|name| (name.to_owned(), user.clone())).into();
        let accounts = Accounts { users, ..Accounts::default() };
        assert_eq!(declared(&accounts, "app"), ["app.gen9", "app.gen10"]);
        assert_eq!(current(&accounts, "app"), "app.gen10");
        for name in ["app.gen9", "app.gen11", "app-2", "other"] {
            assert_eq!(current(&accounts, name), name);
        }
        assert_eq!([next("app"), next("app.gen9")], ["app.gen2", "app.gen10"]);
        assert!(!precedes("api", "app.gen2") && !precedes("app.gen2", "app.gen2"));
    }
}
