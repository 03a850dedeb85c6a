//! `user remove`: deletes a user and its own role, and revokes an application's certificates.

use clap::Args;
use ops::{
    connect,
    outcome::{Failure, OK, Outcome, REFUSED, USAGE},
    reporter::Reporter,
};
use spec::{
    Loaded,
    edit::{self, Edit},
};

use super::{change::Change, credentials::Credentials, list};
use crate::{
    edit_spec::{self, Base, EditArgs},
    generation::{self, is_managers},
    restarts::close_connections,
    ui::Session,
};

#[derive(Debug, Args)]
pub(super) struct Remove {
    /// Name of the user
    name: String,
    #[command(flatten)]
    how: EditArgs,
}

pub(super) async fn run(remove: &Remove, session: &mut Session) -> Result<Outcome, Failure> {
    let Remove { name, how } = remove;
    let base = edit_spec::base(how, session).await?;
    let spec = &base.before.spec;
    if is_managers(spec, name) {
        return Err(Failure::new(
            REFUSED,
            format!("cannot remove {name}: the manager needs this user"),
        ));
    }
    for other in
        generation::declared(&spec.accounts, name).into_iter().filter(|it| *it != name.as_str())
    {
        session.note(&format!("the same application keeps its access as user {other}"));
    }
    // An earlier run may have stopped after the edit.
    if !spec.accounts.users.contains_key(name)
        && !Credentials::find(spec, name, how, &session.environment)?.were_written()
    {
        let text = format!(
            "the spec has no user {name:?}; see `etcd-manager user list`. `etcd-manager apply` completes an earlier removal, and `etcd-manager ctl user delete` deletes an undeclared user"
        );
        return Err(Failure::new(USAGE, text));
    }
    Box::pin(delete(name, &base, how, session)).await
}

/// Removes the user from the spec and from etcd, and then revokes its certificates and closes its connections.
pub(super) async fn delete(
    name: &str,
    base: &Base,
    how: &EditArgs,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let (spec, after) = (&base.before.spec, &edited(name, &base.before)?);
    let change = Change { base, after, how };
    let credentials = Credentials::find(spec, name, how, environment)?;
    if how.dry_run {
        return change.dry_run(session).await;
    }
    change.review(session).await?;
    base.save(after, how, session)?;
    if how.no_apply {
        return Ok(Outcome::Done);
    }
    let outcome = change.apply(session).await?;
    // The apply can also fail because of a node, after it has deleted the user.
    let mut agent = connect::require_agent(spec, &how.request.agent_options).await?;
    let remaining = list::fetch(&mut agent).await?;
    if remaining.users.iter().any(|user| user.name == name && user.exists) {
        let text =
            format!("user {name} still exists in etcd, and its certificates were not revoked");
        if outcome.code() == OK {
            return Err(Failure::failed(format!(
                "{text}: the manager needs it, or no applied spec has declared it"
            )));
        }
        session.error(&text);
        return Ok(outcome);
    }
    Box::pin(credentials.revoke(&mut agent, how.request.output, session)).await?;
    if !remaining.enabled {
        session.error(list::NOT_ENFORCED);
    }
    if remaining.enabled || spec.renewal.is_some() {
        Box::pin(close_connections(&mut agent, spec, name, how.request.output, session)).await?;
    }
    Ok(outcome)
}

/// The spec without the user, and without its application's role unless another user has it.
fn edited(name: &str, before: &Loaded) -> Result<Loaded, Failure> {
    let (users, roles) = (&before.spec.accounts.users, &before.spec.accounts.roles);
    let role = if roles.contains_key(name) { name } else { generation::application(name) };
    let holders = users.iter().filter(|(_, user)| user.roles.contains(role)).map(|(user, _)| user);
    let is_unused = roles.contains_key(role) && holders.eq([name]);
    let lists = [("user", name, users.contains_key(name)), ("role", role, is_unused)];
    let lists = lists.into_iter().filter(|(_, _, is_removed)| *is_removed);
    let edits = lists.map(|(list, name, _)| (list, Edit::Remove { name: name.to_owned() }));
    edit::edit_accounts(before, &Vec::from_iter(edits)).map_err(edit_spec::failure)
}
