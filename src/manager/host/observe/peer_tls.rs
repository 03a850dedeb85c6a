//! Tests a node's peer certificate against the members that already use TLS, before the node's own
//! peer URL changes to `https`.
//!
//! Health does not show a rejected certificate, because raft works while either of two members can
//! dial the other. The quorum would be lost only with the last plaintext member, and the member list
//! could then not be changed back.

use std::{io::ErrorKind, path::PathBuf, time::Duration};

use base::ErrorChain;
use futures::future::join_all;
use plan::{Member, NodeObservation};
use spec::{ClusterSpec, NodeSpec};
use tls::{CertificateFiles, ClientSettings, ClientTls, Roots};

const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Marks the certificates of such a node as unusable if a connection with them fails.
pub(super) async fn check(nodes: &mut [NodeObservation], members: &[Member], spec: &ClusterSpec) {
    for observed in nodes.iter_mut().filter(|it| it.bad_certificates.is_none()) {
        let Some(node) = spec.node(&observed.name) else { continue };
        let is_plain = |it: &Member| it.name == node.name && https(&it.peer_urls).is_none();
        if https(&node.advertise_peer_urls).is_some()
            && members.iter().any(is_plain)
            && let Some(tls) = dialer(node)
        {
            let failures = join_all(members.iter().map(|member| failure(member, &tls))).await;
            observed.bad_certificates = failures.into_iter().flatten().next();
        }
    }
}

fn https(urls: &[String]) -> Option<&String> {
    urls.iter().find(|url| url.starts_with("https://"))
}

fn dialer(node: &NodeSpec) -> Option<ClientTls> {
    let file = |flag: &str| node.flags.get(flag).map(PathBuf::from);
    let identity = CertificateFiles {
        certificate: file("peer-client-cert-file").or_else(|| file("peer-cert-file"))?,
        key: file("peer-client-key-file").or_else(|| file("peer-key-file"))?,
    };
    let mut settings =
        ClientSettings::new(Some(identity), Roots::File(file("peer-trusted-ca-file")?));
    settings.protocols = vec!["http/1.1".to_owned()];
    ClientTls::new(settings).ok()
}

/// A member that is down or still starting proves nothing. Its health holds up the change (R5).
async fn failure(member: &Member, tls: &ClientTls) -> Option<String> {
    let url = https(&member.peer_urls)?;
    let answer = tokio::time::timeout(ANSWER_MAX, client::page(url, "/version", Some(tls))).await;
    let error = answer.ok()?.err().filter(|it| it.kind() != ErrorKind::ConnectionRefused)?;
    let (name, cause) = (&member.name, ErrorChain(&error).to_string());
    // A member that answers in plaintext still awaits its restart, which the planner runs first.
    (!cause.contains("InvalidContentType")).then(|| format!(
        "a connection to {name} at {url} with its peer certificate failed: {cause}. See `etcd-manager logs {name}`, correct the certificates or the peer allow-list, and apply again"
    ))
}
