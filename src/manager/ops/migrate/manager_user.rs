//! Checks that the manager can administer the new cluster with the users that it gets from the source.
//!
//! The spec names files on the new hosts. Only those of nodes on this machine can be read.

use std::collections::BTreeSet;

use spec::{ClusterSpec, NodeSpec, accounts::ROOT};

use super::{error::MigrateError, source::SourceCluster};
use crate::{
    outcome::{Failure, REFUSED},
    session::Session,
};

/// For a source with authentication enabled, whose users are `users`.
pub(super) async fn check(
    spec: &ClusterSpec,
    users: &[String],
    source: &mut SourceCluster,
    session: &mut Session,
) -> Result<(), MigrateError> {
    let local: Vec<&NodeSpec> = spec.nodes.iter().filter(|it| host::is_local(&it.host)).collect();
    if let Some(auth) = &spec.auth {
        let (user, file) = (&auth.user, auth.password_file.display());
        require_root(user, "which `[auth]` in the spec names", users, source).await?;
        let content = (!local.is_empty()).then(|| disk::read_small_text(&auth.password_file));
        let Some(Ok(content)) = content else {
            session.aside(&format!(
                "note: the manager's password was not checked, because {file} cannot be read from here. On each new host, it must hold the password of user {user:?} in the source"
            ));
            return Ok(());
        };
        let line = content.strip_suffix('\n').unwrap_or(&content);
        let password = line.strip_suffix('\r').unwrap_or(line);
        if source
            .members
            .read(async |member| Ok(member.accepts_login(user, password).await?))
            .await?
        {
            return Ok(());
        }
        return Err(refusal(&format!(
            "it rejects the password in {file} for user {user:?}. The new cluster gets the source's users, so write that user's password to the file on each new host"
        )));
    }
    if !spec.has_certificate_users() {
        return Ok(());
    }
    let names: BTreeSet<String> = match spec.pki {
        Some(_) => [ROOT.to_owned()].into(),
        None => local.into_iter().filter_map(host::certificate_user).collect(),
    };
    if names.is_empty() {
        session.aside("note: the manager's certificate was not checked, because it cannot be read from here. Its common name must be a user of the source with the role `root`");
    }
    for name in &names {
        require_root(name, "the common name of the manager's certificate", users, source).await?;
    }
    Ok(())
}

async fn require_root(
    user: &str,
    origin: &str,
    users: &[String],
    source: &mut SourceCluster,
) -> Result<(), MigrateError> {
    let roles = if users.iter().any(|it| it == user) {
        Some(source.members.read(async |member| Ok(member.roles_of(user).await?)).await?)
    } else {
        None
    };
    let (fault, fix) = match roles {
        Some(roles) if roles.iter().any(|role| role == ROOT) => return Ok(()),
        Some(_) => ("lacks the role `root`", "Grant that role in the source"),
        None => ("does not exist", "Add it to the source with the role `root`"),
    };
    Err(refusal(&format!(
        "its user {user:?}, {origin}, {fault}, so the manager could not administer the new cluster. {fix}, or give the manager another user (docs/access/authentication.md)"
    )))
}

fn refusal(reason: &str) -> MigrateError {
    Failure::new(REFUSED, format!("cannot migrate the source: {reason}")).into()
}
