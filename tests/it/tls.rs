//! TLS: the same certificates are accepted and rejected as by stock etcd, mixed clusters work over
//! mutual TLS, and new files are loaded without a restart.

mod admission;
mod anchors;
mod holders;
mod issued;
mod managed;
mod members;
mod paths;
mod pki;
mod purposes;
mod renewed;
mod rotation;
mod transition;
mod users;

use std::{path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use client::{Client, ClientOptions};
use tls::CertificateFiles;

use crate::harness::{
    child::Process,
    cluster::{Cluster, Node, READY},
    wait,
};

/// A node's client URL with TLS.
fn secure_url(node: &Node) -> String {
    node.url().replace("http://", "https://")
}

/// Makes the client URLs of all members https.
fn secure_clients(cluster: &mut Cluster, flags: &[(&str, String)]) {
    for node in &mut cluster.nodes {
        let url = secure_url(node);
        node.set_flag("--listen-client-urls", &url);
        node.set_flag("--advertise-client-urls", &url);
        for (flag, value) in flags {
            node.set_flag(flag, value);
        }
    }
}

/// Makes the peer URLs of all members https.
fn secure_peers(cluster: &mut Cluster, flags: &[(&str, String)]) {
    for node in &mut cluster.nodes {
        let url = node.peer_url().replace("http://", "https://");
        let initial = node.flag("--initial-cluster").replace("http://", "https://");
        node.set_flag("--listen-peer-urls", &url);
        node.set_flag("--initial-advertise-peer-urls", &url);
        node.set_flag("--initial-cluster", &initial);
        for (flag, value) in flags {
            node.set_flag(flag, value);
        }
    }
}

/// A client that trusts `authorities` and presents `identity`.
fn connect(node: &Node, authorities: &Path, identity: Option<CertificateFiles>) -> Result<Client> {
    let tls = client::tls(authorities, identity)?;
    let options = ClientOptions { request_timeout: Duration::from_secs(5), ..Default::default() };
    Client::with_tls(&[secure_url(node)], options, Some(&tls)).context("a client")
}

/// Waits until a member answers a linearizable read over TLS.
async fn serving(node: &Node, client: &Client) -> Result<()> {
    let ready = wait::until(READY, "the member answers over TLS", async || client.health().await);
    let output = || node.process.as_ref().map_or_default(Process::log_tail);
    ready.await.map(drop).with_context(output)
}
