//! `pki revoke`: revokes the certificates of a user or application.

use clap::Args;
use ops::{
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};

use crate::{
    certificates::{locate::PkiDirArgs, revoke},
    restarts::close_connections,
    ui::Session,
};

#[derive(Debug, Args)]
pub(crate) struct Revoke {
    /// The name of the user or application
    #[arg(value_name = "NAME")]
    pub(crate) holder: String,
    #[command(flatten)]
    pub(crate) location: PkiDirArgs,
}

pub(crate) async fn run(arguments: &Revoke, session: &mut Session) -> Result<Outcome, Failure> {
    let (found, name) = (arguments.location.find()?, &arguments.holder);
    let (serials, agents) = revoke::revoke(&found, name, session).await?;
    for serial in serials {
        session.line(&revoke::line(name, &serial));
    }
    // Without managed TLS, the certificates are valid only for the agents.
    if agents.spec.pki.is_some() && !agents.spec.stock_binaries().is_empty() {
        let mut agent = Box::pin(agents.any_client()).await?;
        Box::pin(close_connections(&mut agent, &agents.spec, name, Output::Text, session)).await?;
    }
    Ok(Outcome::Done)
}
