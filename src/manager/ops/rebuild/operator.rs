//! Chooses the name under which a new workstation acts.

use std::collections::BTreeSet;

use backup::RebuildKit;
use base::certificates::HolderRole;
use spec::ClusterSpec;

use crate::{
    connect::context::Context,
    outcome::{Failure, REFUSED},
    own_certificate::OwnCertificate,
    provision::workstation::OPERATOR,
};

/// The given name, else that of the context's certificate, else the first operator's. Only a given
/// name may be that of someone who was removed.
pub(super) fn choose(
    given: Option<&str>,
    old: Option<&Context>,
    (spec, kit): (&ClusterSpec, &RebuildKit),
) -> Result<String, Failure> {
    if let Some(name) = given {
        return Ok(name.to_owned());
    }
    let own = old.and_then(|it| OwnCertificate::of(it.credentials()));
    let name = own.map_or_else(|| OPERATOR.to_owned(), |it| it.name);
    let operators = || kit.issued.iter().filter(|it| it.role == HolderRole::Operator);
    let current = operators().filter(|it| !kit.revoked.contains(&it.serial));
    let current = BTreeSet::from_iter(current.map(|it| it.holder.as_str()));
    let is_revoked = !current.contains(name.as_str()) && operators().any(|it| it.holder == name);
    if !is_revoked || spec.accounts.users.contains_key(&name) {
        return Ok(name);
    }
    let known = if current.is_empty() {
        String::new()
    } else {
        format!(". The current operators are {}", Vec::from_iter(current).join(", "))
    };
    let text = format!(
        "nothing was written: the access of {name} was revoked. Pass your own name with --operator NAME{known}"
    );
    Err(Failure::new(REFUSED, base::layout::printable(&text)))
}
