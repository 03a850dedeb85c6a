//! CA rotation under load needs no restart and fails no write. Afterwards the old CA is not
//! trusted.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use base::{Clock, SystemClock};
use parking_lot::Mutex;

use super::{
    pki::{Pki, put},
    *,
};
use crate::harness::{oracle::Kind, safety::ensure_safety};

/// Uses a new connection per write, so that each handshake uses the current files.
pub(super) async fn write_on(
    urls: Vec<String>,
    bundle: std::path::PathBuf,
    files: Arc<Mutex<CertificateFiles>>,
    (stop, written): (Arc<AtomicBool>, Arc<AtomicU64>),
) -> Result<()> {
    while !stop.load(Ordering::Relaxed) {
        let number = written.load(Ordering::Relaxed);
        let shown = files.lock().clone();
        let tls = client::tls(&bundle, Some(shown))?;
        let url = &urls[usize::try_from(number)? % urls.len()];
        let client = Client::with_tls(&[url], ClientOptions::default(), Some(&tls))?;
        client.put(format!("k{number}"), "v").await.with_context(|| format!("write {number}"))?;
        written.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

pub(super) async fn more(written: &AtomicU64) -> Result<()> {
    let from = written.load(Ordering::Relaxed);
    wait::until(READY, "the writer continues", async || {
        let now = written.load(Ordering::Relaxed);
        if now >= from + 20 { Ok(()) } else { Err(now) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_is_rotated_under_load_without_a_restart_or_a_failed_write() -> Result<()> {
    let mut pki = Pki::new("first")?;
    let member = pki.member("member")?;
    let mut cluster = Cluster::prepare(&[Kind::Ours; 3], &[])?;
    secure_clients(&mut cluster, &pki.mutual("", &member));
    secure_peers(&mut cluster, &pki.mutual("peer-", &member));
    let writer = pki.client("writer")?;
    let shown = Arc::new(Mutex::new(writer.clone()));
    let old = pki.client("old")?;
    for node in &mut cluster.nodes {
        node.start()?;
    }
    for node in &cluster.nodes {
        serving(node, &connect(node, &pki.bundle(), Some(writer.clone()))?).await?;
    }
    let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let urls: Vec<String> = cluster.nodes.iter().map(secure_url).collect();
    let shared = (Arc::clone(&stop), Arc::clone(&written));
    let writing = tokio::spawn(write_on(urls, pki.bundle(), Arc::clone(&shown), shared));
    let continues = async || {
        more(&written).await.map_err(|error| match writing.is_finished() {
            true => error.context("the writer failed"),
            false => error,
        })
    };
    continues().await?;
    // Trust both CAs, then reissue the certificates, then drop the old CA.
    pki.authority = pki.authority.succeed("second", SystemClock.wall())?;
    put(&pki.bundle(), &pki.authority.bundle())?;
    continues().await?;
    // The pair is briefly mismatched, because the key is replaced before the certificate.
    pki.member("member")?;
    continues().await?;
    let fresh = pki.client("fresh")?;
    *shown.lock() = fresh.clone();
    continues().await?;
    pki.authority.drop_older();
    put(&pki.bundle(), &pki.authority.bundle())?;
    continues().await?;
    stop.store(true, Ordering::Relaxed);
    writing.await??;
    for node in &cluster.nodes {
        serving(node, &connect(node, &pki.bundle(), Some(fresh.clone()))?).await?;
        let refused = connect(node, &pki.bundle(), Some(old.clone()))?.health().await;
        ensure_safety!(refused.is_err(), "{}: the old CA is still trusted", node.name);
    }
    // Peers reconnect, trusting only the new CA.
    cluster.nodes[1].kill();
    cluster.nodes[1].start()?;
    let node = &cluster.nodes[1];
    serving(node, &connect(node, &pki.bundle(), Some(fresh.clone()))?).await?;
    let client = connect(node, &pki.bundle(), Some(fresh))?;
    let last = written.load(Ordering::Relaxed) - 1;
    assert_eq!(client.get(format!("k{last}")).await?.count, 1);
    Ok(())
}
