//! `pki revoke`: revokes all recorded certificates of a user or application through the agents.

use clap::Args;
use ops::{
    environment::Environment,
    outcome::{Failure, Outcome, REFUSED},
    reporter::Reporter,
};
use pki::store::PEOPLE;

use super::{agents::Agents, locate::PkiDirArgs, records};
use crate::ui::Ui;

#[derive(Debug, Args)]
pub(crate) struct Revoke {
    /// The name of the user or application
    #[arg(value_name = "NAME")]
    pub(crate) holder: String,
    #[command(flatten)]
    pub(crate) location: PkiDirArgs,
}

pub(crate) async fn run(
    revoke: &Revoke,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let (found, name) = (revoke.location.find()?, &revoke.holder);
    let store = found.open(environment)?;
    let is_named = |dir: &std::path::PathBuf| dir.file_name() == Some(name.as_ref());
    let dir = store.people()?.into_iter().find(is_named);
    let agents = Agents::find(&found, &store, dir.as_deref()).await?;
    let caveat = records::exchange(&agents, &store).await?.map(|gap| {
        format!(
            "{name} may have unrecorded certificates, because {gap}. Those stay valid until they \
             expire or `etcd-manager pki rotate` drops their CA"
        )
    });
    let mut ledger = store.ledger()?;
    let serials = ledger.serials_of(name);
    if serials.is_empty() {
        let text = format!(
            "no certificate is recorded for a user or application named {name:?}; `etcd-manager \
             doctor --verbose` lists the holders. To revoke a host, remove it from the cluster"
        );
        let caveat = caveat.map(|caveat| format!("\n{caveat}")).unwrap_or_default();
        return Err(Failure::new(REFUSED, text + &caveat));
    }
    agents.revoke(name, &serials, ui).await?;
    for serial in &serials {
        ui.line(&format!("revoked  {name} (serial {serial})"));
    }
    ledger.merge([], serials);
    store.save_ledger(&ledger)?;
    if dir.is_some() {
        store.move_to_archive(&format!("{PEOPLE}/{name}"), &format!("{PEOPLE}-{name}"))?;
    }
    if let Some(caveat) = caveat {
        ui.error(&format!("warning: {caveat}"));
    }
    if agents.spec.nodes.iter().any(|node| node.binary != spec::Binary::InTree) {
        ui.error(
            "note: stock etcd refuses new connections, but keeps open ones. To close them, run \
             `etcd-manager restart NODE` for each node",
        );
    }
    Ok(Outcome::Done)
}
