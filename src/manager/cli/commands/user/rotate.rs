//! `user rotate`: gives an application a second user with the same roles, and later deletes the first.
//! The spec's users are the only record of a rotation, so any workstation can finish it.

use std::{collections::BTreeSet, path::PathBuf};

use agent::UserRow;
use base::certificates::{HolderRole, IssuedCertificate};
use clap::Args;
use ops::{
    certificates, connect,
    outcome::{Failure, OK, Outcome, REFUSED, USAGE},
    reporter::Reporter,
};
use spec::{ClusterSpec, accounts::Login, edit};

use super::{add, change::Change, credentials::Credentials, list, remove};
use crate::{
    edit_spec::{self, Base, EditArgs},
    generation,
    ui::{Session, text::invocation_for},
};

#[derive(Debug, Args)]
pub(super) struct Rotate {
    /// Name of the application, as given to `user add`
    name: String,
    /// Delete the old user and revoke its certificates, once every client has the new credentials
    #[arg(long)]
    retire_old: bool,
    /// Directory of the credentials on the application's machine, for the connection settings
    /// [default: as before on this machine, else /etc/NAME/etcd]
    #[arg(long, value_name = "DIR", conflicts_with = "retire_old")]
    install_dir: Option<PathBuf>,
    #[command(flatten)]
    how: EditArgs,
}

/// The cluster's users and valid certificates. Empty with `--no-apply`, which asks no agent.
#[derive(Default)]
struct Found {
    users: Vec<UserRow>,
    certificates: Vec<IssuedCertificate>,
}

impl Found {
    async fn fetch(spec: &ClusterSpec, how: &EditArgs) -> Result<Self, Failure> {
        let mut found = Self::default();
        if how.no_apply {
            return Ok(found);
        }
        let mut agent = connect::require_agent(spec, &how.request.agent_options).await?;
        found.users = list::fetch(&mut agent).await?.users;
        found.users.retain(|it| it.exists);
        if spec.renewal.is_some() {
            let (issued, revoked) = certificates::recorded(&mut agent).await.map_err(|error| {
                Failure::failed(format!("cannot list the certificates: {error}"))
            })?;
            found
                .certificates
                .extend(issued.into_iter().filter(|it| !revoked.contains(&it.serial)));
        }
        Ok(found)
    }

    /// The predecessors of `new` that still have a declaration, a user or a certificate.
    fn predecessors<'a>(&'a self, declared: &[&'a str], new: &str) -> BTreeSet<&'a str> {
        let holders = self.certificates.iter().map(|it| it.holder.as_str());
        let all = self.users.iter().map(|it| it.name.as_str()).chain(holders);
        all.chain(declared.iter().copied()).filter(|it| generation::precedes(it, new)).collect()
    }

    /// Whether etcd has the user with all of these roles.
    fn has_user(&self, name: &str, roles: &BTreeSet<String>) -> bool {
        self.users.iter().any(|it| it.name == name && it.roles.is_superset(roles))
    }
}

pub(super) async fn run(rotate: &Rotate, session: &mut Session) -> Result<Outcome, Failure> {
    let Rotate { name, how, .. } = rotate;
    let base = edit_spec::base(how, session).await?;
    let spec = &base.before.spec;
    let declared = generation::declared(&spec.accounts, name);
    let Some(&newest) = declared.last() else {
        let text = format!("the spec has no user {name:?}; see `etcd-manager user list`");
        return Err(Failure::new(USAGE, text));
    };
    let found = Box::pin(Found::fetch(spec, how)).await?;
    let old = found.predecessors(&declared, newest);
    for user in old.iter().copied().chain([newest]) {
        if generation::is_managers(spec, user) {
            let text = format!(
                "cannot rotate {user}: the manager needs this user\nTo change its password, see docs/access/authentication.md"
            );
            return Err(Failure::new(REFUSED, text));
        }
        if found.certificates.iter().any(|it| it.holder == user && it.role != HolderRole::Client)
            || Credentials::find(spec, user, how, &session.environment)?.are_personal()
        {
            let text = format!(
                "cannot rotate {user}: its certificate is a person's, for the agents\nTo renew or revoke it, see docs/handbook/certificates.md"
            );
            return Err(Failure::new(REFUSED, text));
        }
    }
    if !rotate.retire_old {
        return Box::pin(start(rotate, &base, (declared[0], newest), session)).await;
    }
    if old.is_empty() {
        session.error(&format!("nothing to retire: {newest} is the application's only user"));
    } else if !how.no_apply && !found.has_user(newest, &spec.accounts.users[newest].roles) {
        let text = format!(
            "nothing was retired: the new user {newest} or its roles are missing in etcd\nCreate it with: etcd-manager user add {newest}"
        );
        return Err(Failure::new(REFUSED, text));
    }
    for (at, user) in old.into_iter().enumerate() {
        session.error(&format!("Once {user} is retired, clients that have not switched to {newest} lose access; this command cannot detect them."));
        let later =
            if at > 0 { Some(Box::pin(edit_spec::base(how, session)).await?) } else { None };
        let base = later.as_ref().unwrap_or(&base);
        let outcome = Box::pin(remove::delete(user, base, how, session)).await?;
        if outcome.code() != OK {
            return Ok(outcome);
        }
        if how.no_apply {
            session.error("After the apply, repeat this command without --no-apply to revoke the old certificates");
        }
    }
    Ok(Outcome::Done)
}

/// Adds the next user, or completes the newest one while an older one is still declared.
async fn start(
    rotate: &Rotate,
    base: &Base,
    (old, newest): (&str, &str),
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let (how, before) = (&rotate.how, &base.before);
    let accounts = &before.spec.accounts;
    let (new, after) = if old == newest {
        let (new, user) = (generation::next(old), &accounts.users[old]);
        if matches!(user.login, Login::PasswordFile(_)) {
            let text = format!(
                "cannot generate a password for {old}, because it has a `password-file`\nApply a [[user]] named {new} with the same roles and another file, then repeat this command"
            );
            return Err(Failure::new(REFUSED, text));
        }
        let after = edit::copy_user(before, &new, user, accounts).map_err(edit_spec::failure)?;
        (new, after)
    } else {
        session.error(&format!("continuing the rotation from {old} to {newest}"));
        (newest.to_owned(), before.clone())
    };
    let mut last = Credentials::find(&after.spec, &new, how, environment)?;
    if !last.were_written() {
        last = Credentials::find(&after.spec, old, how, environment)?;
    }
    let install_dir = rotate.install_dir.clone().unwrap_or_else(|| last.install_dir());
    let change = Change { base, after: &after, how };
    let outcome = Box::pin(add::create(&change, &new, Some(install_dir), false, session)).await?;
    if outcome.code() == OK && !how.dry_run && !how.no_apply && !session.is_step {
        let command = ["user", "rotate", generation::application(old), "--retire-old"];
        let invocation = invocation_for(&how.request.spec.file, &how.request.agent_options);
        session.error(&format!(
            "\nThe new user is {new}, and {old} keeps its access. Replace the files on every client, update any user name and password in its configuration, and reload or restart it. Then run:\n  {}",
            invocation.complete(&command.map(str::to_owned).to_vec().into())
        ));
    }
    Ok(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_rotation_is_recognised_from_etcds_users() {
        let row = |name: &str| UserRow {
            name: name.to_owned(),
            exists: true,
            login: None,
            roles: BTreeSet::new(),
            access: BTreeSet::new(),
        };
        let users = ["app", "app.gen3", "app.gen4", "api"].map(row).into();
        let found = Found { users, certificates: Vec::new() };
        let old = found.predecessors(&["app.gen2", "app.gen3"], "app.gen3");
        assert_eq!(Vec::from_iter(old), ["app", "app.gen2"]);
        assert!(found.has_user("app.gen3", &BTreeSet::new()));
        assert!(!found.has_user("app.gen3", &BTreeSet::from(["app".to_owned()])));
        assert!(!found.has_user("app.gen2", &BTreeSet::new()));
    }
}
