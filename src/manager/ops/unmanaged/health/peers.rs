//! Compares the stored peer URLs with what answers at them.

use std::{collections::BTreeSet, time::Duration};

use base::{MemberId, layout::printable};
use client::Member;
use futures::future::join_all;
use host::problem::{Problem, ProblemCode};
use serde::Deserialize;
use spec::host_and_port;
use tls::{Certificate, ClientTls, Roots};
use tokio::time::timeout;

use super::certificates::{ONE_CA, at_peer_port, lacks_name};
use crate::{
    endpoints::{EndpointOptions, view::ClusterView},
    unmanaged::cure::word,
};

const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The member on this host, according to its settings and its data directory.
#[derive(Debug)]
pub(in crate::unmanaged) struct Own {
    pub(in crate::unmanaged) id: Option<MemberId>,
    pub(in crate::unmanaged) peer_urls: Vec<String>,
    pub(in crate::unmanaged) listen_urls: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Port {
    Closed,
    /// It accepts connections, but its protocol is unknown.
    Open,
    Plain,
    Tls(Box<Certificate>),
}

struct Probe<'a> {
    member: &'a Member,
    url: &'a str,
    port: Port,
    /// `None` if the member did not answer at its client port.
    is_healthy: Option<bool>,
}

/// Returns problems and notes.
pub(super) async fn compare(
    view: &ClusterView,
    options: &EndpointOptions,
    own: Option<&Own>,
) -> Vec<Problem> {
    let health = |id| view.answer_of(id).map(|it| it.fault.is_none());
    let probes = probe_all(&view.members, options, health).await;
    let mut found = judge(&probes, own);
    let has_failed =
        |it: &Probe<'_>| it.is_healthy != Some(true) && view.healthy_voters().count() > 0;
    found.extend(probes.iter().filter_map(|it| certificate_problem(it, &probes, has_failed(it))));
    found
}

/// Asks the peer ports, which answer before a member has a quorum. Empty if none does.
pub(super) async fn without_quorum(options: &EndpointOptions, own: Option<&Own>) -> Vec<Problem> {
    let usual = options.urls.iter().filter(|_| options.discovers_members);
    let usual = usual
        .filter_map(|it| Some(format!("{}:2380", it.trim_end_matches('/').strip_suffix(":2379")?)));
    let urls = own.map_or_else(|| usual.collect(), |it| it.listen_urls.clone());
    // Nothing secret is sent, and the peer CA is not known.
    let tls = options.tls_trusting(Roots::Anyone, &[]).ok();
    let lists = join_all(urls.iter().map(|it| page(it, "/members", tls.as_ref()))).await;
    let list = lists.iter().flatten().find_map(|it| serde_json::from_str::<Vec<Listed>>(it).ok());
    let members = Vec::from_iter(list.into_iter().flatten().map(Member::from));
    // A member that serves may only have rejected this command's credentials.
    let health = join_all(options.urls.iter().map(|it| page(it, "/version", tls.as_ref()))).await;
    let clients = join_all(options.urls.iter().map(|it| probe(it, options))).await;
    if health.iter().any(Option::is_some) || !clients.contains(&Port::Open) {
        return Vec::new();
    }
    if members.is_empty() {
        let ports = join_all(urls.iter().map(|it| probe(it, options))).await;
        let secure = urls.iter().zip(ports).filter(|it| matches!(it.1, Port::Tls(_)));
        let text = |url: &str| {
            let url = with_scheme(url, "https");
            format!("its peer port {url} gives the member list only to other members")
        };
        return Vec::from_iter(secure.map(|(url, _)| waits_for_quorum(&text(url))));
    }
    let probes = probe_all(&members, options, |_| None).await;
    let states = join_all(probes.iter().map(async |it| {
        let version = page(it.url, "/version", tls.as_ref()).await;
        let version = version.and_then(|it| serde_json::from_str::<serde_json::Value>(&it).ok());
        let state = match (version.as_ref().and_then(|it| it["etcdserver"].as_str()), &it.port) {
            (Some(version), _) => format!("runs {version}"),
            (None, Port::Closed) => "accepts no connection".to_owned(),
            (None, _) => "accepts connections".to_owned(),
        };
        format!("{} at {} {state}", name(it.member), it.url)
    }));
    let mut found = vec![waits_for_quorum(&states.await.join("; "))];
    found.extend(judge(&probes, own));
    found.extend(probes.iter().filter_map(|it| certificate_problem(it, &probes, true)));
    found
}

fn waits_for_quorum(evidence: &str) -> Problem {
    let text = format!(
        "etcd runs, but has not opened its client port, as when it waits for a quorum: {evidence}"
    );
    let remedy = "start a majority of the members. If they run, this one cannot talk to them; `sudo etcd-manager doctor` on each host finds the reason in its log";
    Problem::of_cluster(ProblemCode::QuorumUnknown, printable(&text)).advising(remedy)
}

/// An entry of the peer port's member list.
#[derive(Deserialize)]
struct Listed {
    id: u64,
    #[serde(default)]
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

impl From<Listed> for Member {
    fn from(Listed { id, name, peer_urls }: Listed) -> Self {
        Self { id: MemberId::new(id), name, peer_urls, client_urls: Vec::new(), is_learner: false }
    }
}

fn with_scheme(url: &str, scheme: &str) -> String {
    format!("{scheme}://{}", url.split_once("://").map_or(url, |it| it.1))
}

/// Tries both schemes.
async fn page(url: &str, path: &str, tls: Option<&ClientTls>) -> Option<String> {
    for scheme in ["https", "http"] {
        let url = with_scheme(url, scheme);
        if let Ok(Ok((200, body))) = timeout(ANSWER_MAX, client::page(&url, path, tls)).await {
            return Some(body);
        }
    }
    None
}

async fn probe(url: &str, options: &EndpointOptions) -> Port {
    let Some((host, port)) = host_and_port(url) else { return Port::Closed };
    let authority = if host.contains(':') {
        format!("[{}]:{port}", spec::tls::bare(host))
    } else {
        format!("{host}:{port}")
    };
    if !matches!(timeout(ANSWER_MAX, tls::resolver::connect(&authority)).await, Ok(Ok(_))) {
        return Port::Closed;
    }
    // The stored scheme comes first, so that a healthy member logs no error.
    for is_tls in [url.starts_with("https://"), !url.starts_with("https://")] {
        if !is_tls {
            let plain = with_scheme(url, "http");
            if let Ok(Ok((200, _))) =
                timeout(ANSWER_MAX, client::page(&plain, "/version", None)).await
            {
                return Port::Plain;
            }
        } else if let Some(certificate) = at_peer_port(url, options).await {
            return Port::Tls(Box::new(certificate));
        }
    }
    Port::Open
}

async fn probe_all<'a>(
    members: &'a [Member],
    options: &EndpointOptions,
    health: impl Fn(MemberId) -> Option<bool>,
) -> Vec<Probe<'a>> {
    let urls = members.iter().flat_map(|it| it.peer_urls.iter().map(move |url| (it, url)));
    join_all(urls.filter(|it| it.1.starts_with("http")).map(async |(member, url)| Probe {
        member,
        url,
        port: probe(url, options).await,
        is_healthy: health(member.id),
    }))
    .await
}

fn name(member: &Member) -> String {
    if member.name.is_empty() { member.id.to_string() } else { printable(&member.name) }
}

/// Pure.
fn judge(probes: &[Probe<'_>], own: Option<&Own>) -> Vec<Problem> {
    let is_any_open = probes.iter().any(|it| it.port != Port::Closed);
    let judged = probes.iter().filter_map(|Probe { member, url, port, is_healthy }| {
        let update = |url: &str| {
            format!("`etcdctl member update {} --peer-urls={}`", member.id, word(Some(url), "URL"))
        };
        let problem = |code, text: &str| {
            Problem::of_node(code, &name(member), printable(&format!("its stored peer URL {url} {text}")))
        };
        let scheme = match port {
            Port::Tls(_) if url.starts_with("http://") => Some("https"),
            Port::Plain if url.starts_with("https://") => Some("http"),
            _ => None,
        };
        if let Some(scheme) = scheme {
            let remedy = format!(
                "a flag does not change a stored URL. For https, first restart every member with --peer-cert-file, --peer-key-file and --peer-trusted-ca-file. Then run {}. If there is no quorum for that, first restart the members with their earlier --listen-peer-urls, and then change one member at a time",
                update(&with_scheme(url, scheme))
            );
            return Some(problem(ProblemCode::PeerUrlWrong, &format!("leads to a port that serves {scheme}")).advising(remedy));
        }
        let own = own.filter(|it| it.id == Some(member.id) && !it.peer_urls.iter().any(|it| it == url));
        if let Some(own) = own.filter(|_| *port == Port::Closed) {
            let urls = own.peer_urls.join(",");
            let text = format!("accepts no connection, and its settings advertise {urls}");
            let remedy = format!("if the other members can reach that address, run {}", update(&urls));
            return Some(problem(ProblemCode::PeerUrlWrong, &text).advising(remedy));
        }
        if *port != Port::Closed || !is_any_open || is_healthy.is_none() {
            return None;
        }
        let (stored, _) = host_and_port(url)?;
        let hosts = member.client_urls.iter().filter_map(|it| Some(host_and_port(it)?.0));
        let hosts = Vec::from_iter(hosts.filter(|it| !agent::is_loopback(it)));
        let moved = hosts.first().filter(|_| !hosts.contains(&stored)).map(|host| {
            format!(". If the member has moved to {}, run {}; until then, it cannot receive a snapshot", printable(host), update(&url.replacen(stored, host, 1)))
        });
        let remedy = format!(
            "check that its --listen-peer-urls covers that address, and that no firewall blocks the other members{}",
            moved.unwrap_or_default()
        );
        Some(problem(ProblemCode::PeerPortClosed, "accepts no connection from this machine").advising(remedy))
    });
    judged.collect()
}

/// A difference is only a note while the member works, because a CA may be in rotation. Pure.
fn certificate_problem(probe: &Probe<'_>, all: &[Probe<'_>], has_failed: bool) -> Option<Problem> {
    // With --peer-auto-tls, members do not verify each other.
    let issued = |it: &Probe<'_>| match &it.port {
        Port::Tls(found)
            if found.subject != found.issuer
                || found.issuer_key.is_some() && found.issuer_key != found.own_key =>
        {
            Some(Certificate::clone(found))
        }
        _ => None,
    };
    let own = issued(probe)?;
    let others = Vec::from_iter(
        all.iter()
            .filter(|it| it.member.id != probe.member.id)
            .filter_map(|it| Some((it, issued(it)?))),
    );
    let issuers = BTreeSet::from_iter(others.iter().map(|(_, it)| (&it.issuer, &it.issuer_key)));
    let is_odd = issuers.len() == 1
        && issuers.iter().all(|(name, key)| {
            **name != own.issuer
                || key.is_some() && own.issuer_key.is_some() && **key != own.issuer_key
        })
        && (others.len() > 1 || probe.is_healthy != Some(true));
    let (text, remedy) = if is_odd {
        (
            format!(
                "its peer certificate is from another CA ({}) than the other members'",
                own.issuer
            ),
            ONE_CA,
        )
    } else {
        lacks_name(&own, probe.url).filter(|_| !others.is_empty())?
    };
    let code = if has_failed {
        ProblemCode::CertificateRejected
    } else {
        ProblemCode::PeerCertificateDiffers
    };
    Some(Problem::of_node(code, &name(probe.member), printable(&text)).advising(remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moved_member_gets_the_command_with_its_new_address() {
        let member = |id, client: &str| Member {
            client_urls: vec![format!("http://{client}:2379")],
            ..Member::from(Listed { id, name: format!("m{id}"), peer_urls: Vec::new() })
        };
        let (one, two) = (member(1, "a"), member(2, "new"));
        let judged = |first, second| {
            let probes = [(&one, "http://a:2380", first), (&two, "http://old:2380", second)];
            let probes = probes.map(|(member, url, port)| Probe {
                member,
                url,
                port,
                is_healthy: Some(true),
            });
            Vec::from_iter(judge(&probes, None).iter().map(ToString::to_string))
        };
        assert!(
            judged(Port::Plain, Port::Closed)[0]
                .contains("member update 2 --peer-urls=http://new:2380`")
        );
        assert!(judged(Port::Closed, Port::Closed).is_empty(), "a firewall hides all peer ports");
        assert!(judged(Port::Plain, Port::Open).is_empty());
    }
}
