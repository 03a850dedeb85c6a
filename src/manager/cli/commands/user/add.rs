//! `user add`: declares a user and its role, writes its credentials and applies the spec.

use std::path::PathBuf;

use agent::UserList;
use clap::Args;
use ops::{
    certificates, connect,
    outcome::{Failure, Outcome, REFUSED, USAGE},
    reporter::{Output, Reporter},
};
use spec::{
    ClusterSpec, Loaded,
    accounts::{Access, Login},
    edit::{self, Edit, Setting},
};
use wire::agentpb::SetPasswordRequest;

use super::{change::Change, credentials::Credentials, list};
use crate::{
    edit_spec::{self, Base, EditArgs},
    generation,
    ui::{Session, confirm},
};

#[derive(Debug, Args)]
pub(super) struct Add {
    /// Name of the user, and of the role that holds its prefixes
    name: String,
    /// Allow reading and writing the keys that start with this. Repeatable
    #[arg(long = "prefix", value_name = "PREFIX", value_parser = prefix)]
    prefixes: Vec<String>,
    /// Allow only reading the keys that start with this. Repeatable
    #[arg(long = "read-prefix", value_name = "PREFIX", value_parser = prefix)]
    read_prefixes: Vec<String>,
    /// Grant a role of the spec, or `root`. Repeatable
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    /// Log in with a generated password, as Patroni and other clients of the JSON gateway must.
    /// Implied if certificates do not name users in this cluster
    #[arg(long)]
    password: bool,
    /// Set the password in etcd to the one in the user's directory; generate one only if there is
    /// none. Clients with another one lose access at once. For a new password, use `user rotate`
    #[arg(long, conflicts_with = "no_apply")]
    reset_password: bool,
    /// Directory of the credentials on the application's machine, for the connection settings
    /// [default: as before, else /etc/NAME/etcd]
    #[arg(long, value_name = "DIR")]
    install_dir: Option<PathBuf>,
    #[command(flatten)]
    how: EditArgs,
}

/// An unset shell variable must not grant all keys.
fn prefix(text: &str) -> Result<String, &'static str> {
    let all = "an empty prefix means all keys; if you intend that, declare the role in the spec";
    if text.is_empty() { Err(all) } else { Ok(text.to_owned()) }
}

pub(super) async fn run(add: &Add, session: &mut Session) -> Result<Outcome, Failure> {
    let how = &add.how;
    let base = &edit_spec::base(how, session).await?;
    let name = generation::current(&base.before.spec.accounts, &add.name);
    if name != add.name {
        session.note(&format!("{} was rotated, and its user is now {name}", add.name));
    }
    let change = Change { base, after: &edited(add, name, base)?, how };
    Box::pin(create(&change, name, add.install_dir.clone(), add.reset_password, session)).await
}

/// Writes the credentials of a user of the edited spec, and applies that spec.
pub(super) async fn create(
    change: &Change<'_>,
    name: &str,
    install_dir: Option<PathBuf>,
    reset_password: bool,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let (&Change { base, after, how }, environment) = (change, &*session.environment());
    let has_password = has_generated_password(name, reset_password, &after.spec)?;
    let credentials = Credentials::find(&after.spec, name, how, environment)?;
    let install_dir = install_dir.unwrap_or_else(|| credentials.install_dir());
    if let Some(text) = host::password_warning(&credentials.password_file()) {
        session.warning(&format!("{text}\nIf that is unintended, correct the file and run: etcd-manager user add {name} --reset-password"));
    }
    if how.no_apply {
        credentials.check(&[])?;
        base.save(after, how, session)?;
        credentials.write(&install_dir)?;
        credentials.describe(&install_dir, how.request.output, session);
        session.error(&format!("To create the user, run `etcd-manager user add {name}`"));
        return Ok(Outcome::Done);
    }
    let mut agent = connect::require_agent(&after.spec, &how.request.agent_options).await?;
    let existing = list::fetch(&mut agent).await?;
    check_unused(name, &base.before.spec, &after.spec, &existing)?;
    let (issued, revoked) = certificates::recorded(&mut agent).await.unwrap_or_default();
    credentials.check(&revoked)?;
    credentials.warn_of_second_certificate(&issued, &revoked, session);
    let exists = existing.users.iter().any(|user| user.name == name && user.exists);
    let had_password = credentials.has_password();
    if has_password && exists && !reset_password && !had_password {
        let text = format!(
            "user {name} exists, and its password is not on this machine. Copy the file `password` from the application's machine to {}, creating its directory, and try again\nOr replace it, which locks out clients that use it: etcd-manager user add {name} --reset-password",
            credentials.password_file().display()
        );
        return Err(Failure::new(REFUSED, text));
    }
    let before = credentials.written().filter(|_| reset_password);
    if reset_password && exists && existing.enabled {
        let applied = connect::applied_spec(&mut agent, "").await?.unwrap_or_default();
        session.error(&reset_notice(name, before.is_some()));
        if !how.dry_run && confirm::needs_consent(&applied, session) {
            confirm::require("Reset the password?", session)?;
        }
    }
    if how.dry_run {
        let outcome = change.dry_run(session).await?;
        if has_password && !exists {
            session.error(&format!("Without --dry-run, this command first creates {name}, and then also grants its roles"));
        }
        return Ok(outcome);
    }
    change.review(session).await?;
    if let Some(password) = credentials.write(&install_dir)? {
        let user = name.to_owned();
        agent.set_password(SetPasswordRequest { user, password, replace: reset_password }).await?;
    }
    if reset_password {
        session.error(&if had_password {
            format!("{name} has the password from its existing file; no new one was generated")
        } else {
            format!("{name} has a new password; clients with the old one are now rejected")
        });
    }
    // A new password is no change of the spec.
    if !reset_password || how.request.output == Output::Json || !base.diff(after, how).is_empty() {
        base.save(after, how, session)?;
    }
    let outcome = change.apply(session).await?;
    if before.is_none() || before != credentials.written() || how.request.output == Output::Json {
        credentials.describe(&install_dir, how.request.output, session);
    }
    if !after.spec.accounts.enabled.unwrap_or(existing.enabled) {
        session.error(list::NOT_ENFORCED);
    }
    Ok(outcome)
}

/// Names the clients that `--reset-password` locks out.
fn reset_notice(name: &str, is_file_unchanged: bool) -> String {
    let application = generation::application(name);
    if is_file_unchanged {
        return format!(
            "note: the password file of {name} is unchanged, so only clients with another password lose access\nFor a new password, run: etcd-manager user rotate {application}"
        );
    }
    format!(
        "warning: if the password of {name} changes, its clients lose access until they have the new one. Patroni then demotes its primary\nTo change it without an outage, use this instead: etcd-manager user rotate {application}"
    )
}

/// Whether this command manages the user's password. `--reset-password` requires that.
fn has_generated_password(
    name: &str,
    reset_password: bool,
    spec: &ClusterSpec,
) -> Result<bool, Failure> {
    let has_password = spec.accounts.users[name].login == Login::Password;
    if reset_password && !has_password {
        let text = format!(
            "{name} has no generated password. If it has a `password-file`, change that on every host and run `etcd-manager apply`. Otherwise set `login = \"password\"` in its [[user]]"
        );
        return Err(Failure::new(USAGE, text));
    }
    Ok(has_password)
}

/// Refuses to take over a user or role that was created by other means, and whose access would change.
fn check_unused(
    name: &str,
    before: &ClusterSpec,
    after: &ClusterSpec,
    existing: &UserList,
) -> Result<(), Failure> {
    let has_user = existing.users.iter().any(|user| user.name == name && !user.roles.is_empty());
    let kind = if has_user && before.accounts.users != after.accounts.users {
        "user"
    } else if existing.roles.contains(name) && before.accounts.roles != after.accounts.roles {
        "role"
    } else {
        return Ok(());
    };
    let text = format!(
        "{kind} {name} exists in etcd but not in the spec, so nothing was changed. Choose another name, or declare it in a [[{kind}]] table and review `etcd-manager plan`"
    );
    Err(Failure::new(REFUSED, text))
}

/// The spec with this user. If it has the user already, the options must agree with it.
fn edited(add: &Add, name: &str, base: &Base) -> Result<Loaded, Failure> {
    let before = &base.before;
    let accounts = &before.spec.accounts;
    let list =
        |key, items: &[String]| (!items.is_empty()).then(|| (key, Setting::List(items.to_vec())));
    let access = Vec::from_iter(
        list("read-write", &add.prefixes).into_iter().chain(list("read", &add.read_prefixes)),
    );
    let own_role = (!access.is_empty()).then(|| add.name.clone());
    let roles = Vec::from_iter(own_role.into_iter().chain(add.roles.clone()));
    if let Some(user) = accounts.users.get(name) {
        let mut requested = std::collections::BTreeMap::new();
        for (access, prefixes) in
            [(Access::ReadWrite, &add.prefixes), (Access::Read, &add.read_prefixes)]
        {
            prefixes.iter().for_each(|prefix| access.add_to(&mut requested, prefix.clone()));
        }
        let agrees = (requested.is_empty() || accounts.roles.get(&add.name) == Some(&requested))
            && (roles.is_empty() || user.roles == roles.into_iter().collect())
            && !(add.password && user.login == Login::Certificate);
        let text = format!(
            "the spec already has user {name}, with other settings. Change its [[user]] or [[role]] table, and run `etcd-manager apply`"
        );
        return if agrees { Ok(before.clone()) } else { Err(Failure::new(USAGE, text)) };
    }
    if let Some(reason) = before.spec.exposes_user(name) {
        let text = format!("cannot add the user: {reason}\nChoose another name");
        return Err(Failure::new(REFUSED, text));
    }
    let Some(roles) = list("roles", &roles) else {
        // The file may still declare a user that a later revision has removed.
        let declared = &base.file().spec.accounts;
        if let Some(user) = declared.users.get(name)
            && !(add.password && user.login == Login::Certificate)
        {
            return edit::copy_user(before, name, user, declared).map_err(edit_spec::failure);
        }
        return Err(Failure::new(
            USAGE,
            format!("user {name} would have no access: pass --prefix, --read-prefix or --role"),
        ));
    };
    let has_password = add.password || !before.spec.has_certificate_users();
    let login = has_password.then(|| ("login", Setting::Text("password".to_owned())));
    let tables = [("role", access), ("user", [roles].into_iter().chain(login).collect())];
    let tables = tables.into_iter().filter(|(_, keys)| !keys.is_empty());
    let edits = tables.map(|(list, keys)| (list, Edit::Add { name: name.to_owned(), keys }));
    edit::edit_accounts(before, &Vec::from_iter(edits)).map_err(edit_spec::failure)
}
