//! Keeps the PKI directory's ledger and the cluster's records in step, and describes their gaps.

use std::{path::Path, time::Duration};

use ops::{
    ca_archive::{
        issuers,
        send::{self, SendError},
    },
    certificates::{self, Contact, ExchangeError},
    connect::{self, options::AgentOptions},
    outcome::Failure,
    reporter::Reporter,
};
use pki::{ledger::Ledger, store::Store};
use tonic::transport::Channel;
use wire::agentpb::{UsersRequest, agent_client::AgentClient};

use super::{
    agents::{Agents, credentials_in, operator_dir},
    locate::PkiLocation,
};
use crate::ui::{Session, Ui};

/// How long a command that also works offline looks for an agent.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// How long a command waits for its change to reach the backups.
const KIT_MAX: Duration = Duration::from_secs(10);

/// Exchanges records for a command that also works offline. A failure is only a note.
pub(crate) async fn exchange_if_reachable(
    found: &PkiLocation,
    store: &Store,
    contact: Contact,
    session: &mut Session,
) {
    let is_known = found.context.is_some() || found.spec.iter().any(|spec| spec.pki.is_some());
    let ledger = store.ledger().ok().filter(|it| is_known && it.may_have_cluster());
    let Some(mut ledger) = ledger else { return };
    let agent = tokio::time::timeout(CONNECT_MAX, Box::pin(any_agent(found, store))).await;
    let (before, now_ms) = (ledger.clone(), base::unix_ms(store.now));
    let mut agent = agent.ok().flatten();
    let exchanged = match &mut agent {
        Some(agent) => {
            certificates::exchange(agent, &store.dir, &mut ledger, now_ms, contact).await
        }
        None => Err(ExchangeError::NoAnswer),
    };
    if let Err(error) = &exchanged {
        session.note(&format!(
            "cannot exchange certificate records with the cluster: {error}. The next \
             `apply` on this machine registers new certificates"
        ));
    }
    if ledger != before
        && let Err(error) = store.save_ledger(&ledger)
    {
        session.warning(&format!("cannot save the cluster's certificate records: {error}"));
    }
    if let (Ok(()), Some(agent), Some(spec)) = (exchanged, &mut agent, &found.spec) {
        Box::pin(issuers::refresh(agent, store, spec, session)).await;
    }
}

/// Updates the CA that is stored with the backups, if the spec file asks for that. The PKI directory
/// must not be locked.
pub(crate) async fn update_stored_ca(found: &PkiLocation, session: &mut Session) {
    let environment = &*session.environment();
    let Some(spec) = found.spec.as_ref().filter(|spec| send::is_enabled(spec)) else { return };
    let Ok(store) = found.open(environment) else { return };
    if !store.ledger().is_ok_and(|ledger| ledger.may_have_cluster()) {
        return;
    }
    let agent = tokio::time::timeout(CONNECT_MAX, Box::pin(any_agent(found, &store))).await;
    drop(store);
    let Ok(Some(mut agent)) = agent else { return session.error(&SendError::NoAnswer.warning()) };
    if let Err(error) = send::send(&mut agent, &found.dir, spec, session).await {
        session.error(&error.warning());
    } else {
        await_kit(&mut agent, session).await;
    }
}

/// Warns unless the stored CA reaches the backups in time.
pub(crate) async fn await_kit(agent: &mut AgentClient<Channel>, ui: &mut Ui) {
    if let Err(Failure { text, .. }) = send::await_kit(agent, KIT_MAX).await {
        ui.warning(&format!("a rebuild from the backups may lack this change: {text}"));
    }
}

/// The users of etcd and of the applied spec, if an agent lists them in time.
pub(crate) async fn users(found: &PkiLocation, store: &Store) -> Option<Vec<String>> {
    let ask = async { any_agent(found, store).await?.users(UsersRequest {}).await.ok() };
    let answer = tokio::time::timeout(CONNECT_MAX, Box::pin(ask)).await.ok()??;
    let list: agent::UserList = serde_json::from_str(&answer.into_inner().json).ok()?;
    Some(list.users.into_iter().map(|user| user.name).collect())
}

async fn any_agent(found: &PkiLocation, store: &Store) -> Option<AgentClient<Channel>> {
    let local = || Some(credentials_in(&operator_dir(found, store, None).ok()?));
    let tls = found.own_credentials(store).or_else(local).unwrap_or_default();
    let mut options = AgentOptions { agent: None, tls };
    if let Some(spec) = &found.spec {
        return connect::find_agent(spec, &options).await;
    }
    options.tls.context = Some(found.context.as_ref()?.name.clone());
    connect::known_agent(Path::new(connect::DEFAULT), &options).await.ok()?
}

/// Exchanges records with the first agent that can. Returns the reason why the ledger may still lack
/// certificates, if there is one.
pub(crate) async fn exchange(agents: &Agents, store: &Store) -> Result<Option<String>, Failure> {
    let failure = try_exchange(agents, store).await?;
    let ledger = store.ledger()?;
    Ok(failure.or_else(|| gap(&ledger)))
}

/// Like [`exchange`], but returns a reason only if the exchange failed.
pub(super) async fn try_exchange(
    agents: &Agents,
    store: &Store,
) -> Result<Option<String>, Failure> {
    let (mut ledger, now_ms) = (store.ledger()?, base::unix_ms(store.now));
    let mut failure = None;
    for host in &agents.hosts {
        let mut agent = agents.client(host)?;
        let exchanged =
            certificates::exchange(&mut agent, &store.dir, &mut ledger, now_ms, Contact::Changing);
        failure = exchanged.await.err();
        if failure.is_none() {
            break;
        }
    }
    store.save_ledger(&ledger)?;
    Ok(failure.map(|error| format!("the cluster's records are unavailable ({error})")))
}

/// The reason why the ledger may lack certificates, if there is one.
pub(crate) fn gap(ledger: &Ledger) -> Option<String> {
    let reason = "the CA has also been used by an earlier release or from another directory";
    (!ledger.is_complete()).then(|| reason.to_owned())
}

/// Prints the holders that a rotation has not reissued. Returns whether any are recorded.
pub(crate) fn print_missing(
    store: &Store,
    gap: Option<&str>,
    ui: &mut Ui,
) -> Result<bool, Failure> {
    let ledger = store.ledger()?;
    let missing = ledger.on_older_authority(base::unix_ms(store.now));
    for it in &missing {
        let (holder, command) = (&it.holder, it.renewal_command());
        ui.line(&format!("missing  {holder} has no certificate from the new CA: `{command}`"));
    }
    if let Some(gap) = gap {
        ui.warning(&format!(
            "unrecorded certificates may exist, because {gap}. Their holders lose access \
             unless you give them new ones with `etcd-manager pki issue`"
        ));
    }
    Ok(!missing.is_empty())
}
