//! `pki revoke`: revokes a user's or application's certificate through the agents.

use clap::Args;
use ops::{
    environment::Environment,
    outcome::{Failure, Outcome, REFUSED},
    reporter::Reporter,
};
use pki::{
    issue::pair,
    store::{PEOPLE, leaf},
};

use super::{agents::Agents, locate::PkiDirArgs};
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
    let Some(dir) = store.people()?.into_iter().find(is_named) else {
        let text = format!(
            "{} has no user or application named {name:?}; `etcd-manager pki show` lists them. To \
             revoke a host, remove it from the cluster",
            store.dir.display()
        );
        return Err(Failure::new(REFUSED, text));
    };
    let serial = base::hex(&leaf(&pair(&dir, "client").0)?.serial);
    let agents = Agents::find(&found, &store, Some(&dir)).await?;
    agents.revoke(&serial, ui).await?;
    store.move_to_archive(&format!("{PEOPLE}/{name}"), &format!("{PEOPLE}-{name}"))?;
    ui.line(&format!("revoked  {name} (serial {serial}); nodes refuse its new connections"));
    ui.error(&format!(
        "If {name} was renewed or reissued, its earlier certificates stay valid until they expire \
         or `etcd-manager pki rotate` drops their CA"
    ));
    Ok(Outcome::Done)
}
