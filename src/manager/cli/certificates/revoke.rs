//! Revokes all recorded certificates of a user or application through the agents.

use base::certificates::HolderRole;
use ops::{
    ca_archive::send,
    outcome::{Failure, REFUSED},
    reporter::Reporter,
};
use pki::store::{PEOPLE, leaf};
use spec::ClusterSpec;

use super::{agents::Agents, locate::PkiLocation, records};
use crate::ui::Session;

/// The output for one revoked certificate.
pub(crate) fn line(name: &str, serial: &str) -> String {
    format!("revoked  {name} (serial {serial})")
}

/// Archives the holder's directory too. Returns the serial numbers, and the agents that were told.
pub(crate) async fn revoke(
    found: &PkiLocation,
    name: &str,
    session: &mut Session,
) -> Result<(Vec<String>, Agents), Failure> {
    let store = found.open(&session.environment)?;
    let is_named = |dir: &std::path::PathBuf| dir.file_name() == Some(name.as_ref());
    let dir = store.people()?.into_iter().find(is_named);
    let agents = Agents::find(found, &store, dir.as_deref()).await?;
    let failure = records::try_exchange(&agents, &store).await?;
    let mut ledger = store.ledger()?;
    // A stored CA is meant to have several signers, and they register their certificates.
    let gap = records::gap(&ledger).filter(|_| !send::is_enabled(&agents.spec));
    let caveat = failure.or(gap).map(|gap| {
        format!(
            "{name} may have unrecorded certificates, because {gap}. Those stay valid until they \
             expire or `etcd-manager pki rotate` drops their CA"
        )
    });
    let serials = ledger.serials_of(name);
    if serials.is_empty() {
        let text = format!(
            "no certificate is recorded for a user or application named {name:?}; `etcd-manager \
             doctor --verbose` lists the holders. To revoke a host, remove it from the cluster"
        );
        let caveat = caveat.map_or_default(|caveat| format!("\n{caveat}"));
        return Err(Failure::new(REFUSED, text + &caveat));
    }
    let own = agents.credentials.cert.as_deref().and_then(|file| leaf(file).ok());
    if own.is_some_and(|own| serials.contains(&base::hex(&own.serial))) {
        let text = format!("you are connected as {name}\nAsk another operator to run this command");
        return Err(Failure::new(REFUSED, text));
    }
    let was_operator =
        ledger.unrevoked().any(|it| it.holder == name && it.role == HolderRole::Operator);
    agents.revoke(name, &serials, session).await?;
    ledger.merge([], serials.clone());
    store.save_ledger(&ledger)?;
    if dir.is_some() {
        store.move_to_archive(&format!("{PEOPLE}/{name}"), &format!("{PEOPLE}-{name}"))?;
    }
    if let Some(caveat) = caveat {
        session.warning(&caveat);
    } else if !ledger.is_complete() {
        session
            .note(&format!("this covers the certificates of {name} that the cluster has recorded"));
    }
    if was_operator && !session.is_step {
        session.error(&remaining_access(name, &agents.spec));
    }
    Ok((serials, agents))
}

/// Lists the access of a former operator that a revocation does not end.
fn remaining_access(name: &str, spec: &ClusterSpec) -> String {
    let mut lines = vec![format!("note: {name} may keep other access:")];
    if spec.accounts.users.contains_key(name) {
        lines.push(format!("the etcd user: run `etcd-manager user remove {name}`"));
    }
    lines.push("SSH logins, and copies of other users' credentials: replace them".to_owned());
    let keys =
        if send::is_enabled(spec) { "the offline key or the CA's key" } else { "the CA's key" };
    lines.push(format!(
        "{keys}, which can issue new certificates: run `etcd-manager offboard {name}`"
    ));
    lines.join("\n  ")
}
