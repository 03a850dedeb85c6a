//! An agent's certificate authorizes it to act only for its own host, and only in that host's role
//! in the control group.

use anyhow::{Result, ensure};
use prost::Message as _;
use serde_json::json;
use tonic::{Code, Response, Status, transport::Channel};
use wire::{
    agentpb::{
        ApplyRequest, BeginRequest, EnlistRequest, GreetRequest, GreetResponse, HelloRequest,
        LookRequest, PostRequest, PrepareRequest, ShutdownRequest, StatusRequest,
        agent_client::AgentClient, peers_client::PeersClient,
    },
    raftpb,
};

use super::{SOON, flags};
use crate::harness::{
    hosts::{Hosts, Profile},
    phrases,
    safety::ensure_safety,
    wait,
};

/// The outcome of a call.
type Answer = Result<(), Status>;

fn answer<T>(answered: Result<Response<T>, Status>) -> Answer {
    answered.map(drop)
}

pub(super) async fn greet(channel: Channel) -> Result<GreetResponse> {
    Ok(PeersClient::new(channel).greet(GreetRequest {}).await?.into_inner())
}

/// Posts a raft message that claims to come from member `from`.
async fn post(channel: Channel, group: u64, from: u64) -> Answer {
    let message = raftpb::Message { from, term: 1, ..raftpb::Message::default() };
    let messages = vec![message.encode_to_vec().into()];
    let (mut peers, batch) = (PeersClient::new(channel), PostRequest { group, messages });
    let streamed = answer(peers.heartbeats(tokio_stream::once(batch.clone())).await);
    let posted = answer(peers.post(batch).await);
    assert_eq!(streamed.is_ok(), posted.is_ok(), "{streamed:?} on a stream, {posted:?} alone");
    posted
}

/// The JSON of a group record and of an agent list for these hosts.
fn named(hosts: &[u8]) -> (String, String) {
    let contact = |host: &u8| {
        let host = format!("10.0.34.{host}");
        json!({"member": 1, "host": host, "address": format!("{host}:2378")})
    };
    let members: Vec<_> = hosts.iter().map(contact).collect();
    let record = json!({"ballot": 9, "group": 9, "members": members});
    (record.to_string(), json!(members).to_string())
}

async fn prepare(channel: Channel, hosts: &[u8]) -> Answer {
    let record = named(hosts).0;
    answer(PeersClient::new(channel).prepare(PrepareRequest { record, adopts: false }).await)
}

async fn begin(channel: Channel, hosts: &[u8]) -> Answer {
    let record = named(hosts).0;
    answer(PeersClient::new(channel).begin(BeginRequest { record }).await)
}

async fn enlist(channel: Channel, hosts: &[u8]) -> Answer {
    let request = EnlistRequest { group: 9, member: 9, contacts: named(hosts).1 };
    answer(PeersClient::new(channel).enlist(request).await)
}

async fn look(channel: Channel, group: u64) -> Answer {
    let request = LookRequest { group, ..LookRequest::default() };
    answer(PeersClient::new(channel).look(request).await)
}

fn denied(call: &str, answer: &Answer, words: &str) -> Result<()> {
    let is_denied = |status: &Status| {
        status.code() == Code::PermissionDenied && status.message().contains(words)
    };
    ensure_safety!(answer.is_err(), "{call}: access was wrongly granted");
    ensure!(answer.as_ref().err().is_some_and(is_denied), "{call}: {answer:?}");
    Ok(())
}

#[test]
fn agent_certificate_is_valid_only_for_its_own_host() -> Result<()> {
    let hosts = Hosts::new(Profile::with(&flags(5000)))?;
    hosts.await_converged(15)?;
    let own = || (hosts.certificates_of(17), "agent");
    let handshake = hosts.call(own(), 15, greet)?;
    ensure!(handshake.agents.len() == 3, "a member must receive the list of agents: {handshake:?}");
    let of = |host: &str| handshake.agents.iter().find(|it| it.host == host).map(|it| it.member);
    let (Some(sixteen), Some(seventeen)) = (of("10.0.34.16"), of("10.0.34.17")) else {
        anyhow::bail!("{handshake:?}");
    };
    let group = handshake.group;
    let answers = hosts.call(own(), 15, move |to| async move {
        Ok([
            ("post", post(to.clone(), group, sixteen).await),
            ("prepare", prepare(to.clone(), &[15, 16]).await),
            ("begin", begin(to.clone(), &[15, 16]).await),
            ("enlist", enlist(to, &[15, 16]).await),
        ])
    })?;
    denied(
        "post",
        &answers[0].1,
        &phrases::access::certificate_mismatch("10.0.34.16", "10.0.34.17"),
    )?;
    for (call, answer) in &answers[1..] {
        denied(call, answer, &phrases::access::lists_other_hosts("10.0.34.17"))?;
    }
    let (made_up, honest, inspected) = hosts.call(own(), 15, move |to| async move {
        let made_up = post(to.clone(), group, 4711).await;
        Ok((made_up, post(to.clone(), group, seventeen).await, look(to, group).await))
    })?;
    denied("post", &made_up, phrases::access::NOT_IN_GROUP)?;
    ensure!(honest.is_ok() && inspected.is_ok(), "its own: {honest:?} {inspected:?}");
    // A user's certificate authorizes none of these calls.
    hosts.succeed(&["pki", "issue", "ann", "--for", "operator"])?;
    let person = (hosts.person("ann"), "client");
    let answer = hosts.call(person, 15, move |to| async move { Ok(look(to, group).await) })?;
    denied("look", &answer, &phrases::access::requires_role("agent"))?;
    hosts.await_converged(16)?;
    Ok(())
}

#[test]
fn agent_of_a_removed_host_learns_only_of_its_removal() -> Result<()> {
    let mut hosts = Hosts::new(Profile { hosts: 4, ..Profile::with(&flags(5000)) })?;
    hosts.await_converged(15)?;
    let gone = (hosts.certificates_of(18), "agent");
    let before = hosts.call(gone.clone(), 15, greet)?;
    let member = before.agents.iter().find(|it| it.host == "10.0.34.18").map_or(0, |it| it.member);
    hosts.numbers = vec![15, 16, 17];
    hosts.write_spec(&flags(5000))?;
    hosts.apply()?;
    wait::until_blocking(
        SOON,
        "the agent of 18 is removed, and receives no list of agents",
        || {
            let after = hosts.call(gone.clone(), 15, greet)?;
            ensure!(after.group == before.group && after.agents.is_empty(), "{after:?}");
            Ok::<_, anyhow::Error>(())
        },
    )?;
    let group = before.group;
    let among = hosts.call(gone.clone(), 15, move |to| async move {
        Ok([
            ("post", post(to.clone(), group, member).await),
            ("post", post(to.clone(), group, 4711).await),
            ("prepare", prepare(to.clone(), &[18]).await),
            ("begin", begin(to.clone(), &[18]).await),
            ("enlist", enlist(to.clone(), &[18]).await),
            ("look", look(to, group).await),
        ])
    })?;
    let requested = hosts.call(gone, 15, |to| async move {
        let mut agent = AgentClient::new(to);
        agent.hello(HelloRequest {}).await?;
        Ok([
            ("apply", answer(agent.apply(ApplyRequest::default()).await)),
            ("status", answer(agent.status(StatusRequest::default()).await)),
            ("shutdown", answer(agent.shutdown(ShutdownRequest::default()).await)),
        ])
    })?;
    for (call, answer) in among.iter().chain(&requested) {
        denied(call, answer, &phrases::access::agent_not_in_group("10.0.34.18"))?;
    }
    hosts.await_converged(15)?;
    Ok(())
}
