//! Fetches the issuers that other workstations have signed from their hosts. Without the offline key,
//! a workstation cannot read them in the stored archive, and would replace it with one that lacks them.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use pki::store::{Store, leaf};
use spec::ClusterSpec;
use tokio::time::timeout;
use tonic::transport::Channel;
use wire::agentpb::{CertificatesRequest, agent_client::AgentClient};

use crate::{
    connect::{
        self,
        options::{AgentOptions, TlsOptions},
    },
    outcome::Failure,
    provision::enrol::{ledger::Ledger, tokens::enrols_hosts},
    session::Session,
};

const ANSWER_MAX: Duration = Duration::from_secs(10);

/// Asks each host whose recorded issuer is missing or revoked, so the ledger must have the cluster's
/// revocations. A failure is only a note.
pub async fn refresh(
    agent: &mut AgentClient<Channel>,
    store: &Store,
    spec: &ClusterSpec,
    session: &mut Session,
) {
    if !enrols_hosts(spec) || !(Ledger { pki: store.dir.clone() }).is_in_use() {
        return;
    }
    let (Some(applied), Ok(ledger)) = (applied(agent, spec).await, store.ledger()) else { return };
    let mut hosts = BTreeSet::from_iter(applied.nodes.iter().map(|node| node.host.as_str()));
    hosts
        .retain(|host| leaf(&store.issuer_file(host)).ok().is_none_or(|it| ledger.is_revoked(&it)));
    let calls = hosts.iter().map(|host| timeout(ANSWER_MAX, Box::pin(ask(spec, host))));
    let answers = join_all(calls).await;
    for (host, answer) in hosts.into_iter().zip(answers) {
        let answer = answer.unwrap_or_else(|_elapsed| Err(Failure::failed("no answer")));
        if let Err(Failure { text, .. }) = answer.and_then(|pem| import(store, host, &pem)) {
            session.note(&format!("cannot fetch the current issuer of {host}: {text}"));
        }
    }
}

/// The spec that the agents hold, which may be newer than the file.
pub(super) async fn applied(
    agent: &mut AgentClient<Channel>,
    own: &ClusterSpec,
) -> Option<ClusterSpec> {
    let answer = timeout(ANSWER_MAX, connect::applied_spec(agent, "")).await.ok()?.ok()??;
    Some(spec::parse(&own.source, &answer.text).ok()?.spec)
}

async fn ask(spec: &ClusterSpec, host: &str) -> Result<String, Failure> {
    let mut options = AgentOptions { agent: None, tls: TlsOptions::default() };
    options.tls = connect::credentials(spec, &options)?;
    let agent = Box::pin(connect::agent_at(host, Some(spec.agent.port), &options)).await;
    let mut agent = agent.map_err(Failure::failed)?;
    Ok(agent.certificates(CertificatesRequest::default()).await?.into_inner().issuer)
}

fn import(store: &Store, host: &str, pem: &str) -> Result<(), Failure> {
    if !store.import_issuer(host, pem)? {
        return Ok(());
    }
    let serial = base::hex(&leaf(&store.issuer_file(host))?.serial);
    Ledger { pki: store.dir.clone() }.update(&*store.disk, host, |record| {
        record.was_enrolled = true;
        record.issuer = Some(serial);
    })
}
