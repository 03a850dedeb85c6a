//! Renews this host's certificates from its issuer, and keeps its revocation list in line with the
//! control log. Renewal needs neither quorum nor the CA.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use disk::Disk;
use spec::agent_file::AgentFile;
use tls::{TlsError, issuer};

use crate::{
    certificates::{directories, revocation},
    cluster::Cluster,
};

/// The limits of the interval between checks, which is a twentieth of the lifetime.
const PACE_MIN: Duration = Duration::from_millis(500);
const PACE_MAX: Duration = Duration::from_secs(10);
/// A check that takes longer is a warning until it returns.
const CHECK_MAX: Duration = Duration::from_secs(30);

/// Renews certificates that became due while the agent was not running, before anything uses them.
pub(crate) fn at_start(disk: &dyn Disk, file: &AgentFile, now: SystemTime) {
    let Some(dir) = directories::of_file(file) else { return };
    if let Err(error) = renew(disk, dir, None, now) {
        tracing::warn!("cannot renew this host's certificates: {error}");
    }
}

/// Never returns.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    // Commits can wait for quorum, which must not delay a renewal.
    tokio::join!(keep_files(&cluster), revocation::keep_record(&cluster));
}

async fn keep_files(cluster: &Arc<Cluster>) {
    let mut states = cluster.control.watch();
    loop {
        let inputs =
            |state: &control::ControlState| (state.spec_revision(), state.trust.revoked.len());
        let seen = inputs(&cluster.control.state());
        check_now(cluster).await;
        let life = cluster.spec().ok().flatten().and_then(|spec| spec.renewal);
        let pace = life.map_or(PACE_MAX, |life| (life / 20).clamp(PACE_MIN, PACE_MAX));
        let changed = async { states.wait_for(|state| inputs(state) != seen).await.is_ok() };
        if tokio::time::timeout(pace, changed).await == Ok(false) {
            tokio::time::sleep(pace).await;
        }
    }
}

/// Brings the files up to date, and publishes the warnings for `status`.
pub(super) async fn check_now(cluster: &Arc<Cluster>) {
    let mut task = tokio::task::spawn_blocking({
        let cluster = cluster.clone();
        move || check(&cluster)
    });
    let checked = match tokio::time::timeout(CHECK_MAX, &mut task).await {
        Ok(checked) => checked,
        Err(_elapsed) => {
            let text = "certificate renewal is stuck; look for a hung mount or a failing disk";
            tracing::warn!("{text}");
            cluster.renewal_warnings.lock().push(text.to_owned());
            task.await
        }
    };
    let warnings =
        checked.unwrap_or_else(|error| vec![format!("certificate renewal failed: {error}")]);
    let mut known = cluster.renewal_warnings.lock();
    for warning in warnings.iter().filter(|warning| !known.contains(warning)) {
        tracing::warn!("{warning}");
    }
    *known = warnings;
}

fn check(cluster: &Cluster) -> Vec<String> {
    let (disk, now) = (&*cluster.host.settings.disk, cluster.host.settings.clock.wall());
    let spec = cluster.spec().ok().flatten();
    let life = spec.as_ref().and_then(|spec| spec.renewal);
    let revoked: Vec<String> = cluster.control.state().trust.revoked.iter().cloned().collect();
    let dirs = directories::all(cluster, spec.as_deref());
    let mut warnings = Vec::new();
    if dirs.is_empty() && life.is_some() {
        warnings.push(
            "certificates are not renewed: set `dir` under [tls] in this host's agent.toml, in \
             place of single files, and restart its agent"
                .to_owned(),
        );
    }
    for dir in dirs {
        let has_issuer = match renew(disk, &dir, life, now) {
            Ok(has_issuer) => has_issuer,
            Err(error) => {
                warnings.push(format!(
                    "cannot renew this host's certificates: {error}. If the issuer is damaged, \
                     replace it with `etcd-manager pki issue HOST --renew` before they expire"
                ));
                true
            }
        };
        if !has_issuer && life.is_some() {
            warnings.push(format!(
                "certificates are not renewed: {} has no issuer. Run `etcd-manager pki rotate` \
                 on the machine that has the CA",
                dir.display()
            ));
        }
        if (has_issuer || life.is_some() || !revoked.is_empty())
            && let Err(error) = issuer::revoke(disk, &dir, &revoked, now)
        {
            warnings.push(format!("cannot update the certificate revocation list: {error}"));
        }
        let user = spec.as_ref().and_then(|spec| spec.user.as_deref());
        warnings.extend(host::share_new_keys(&dir, user).err().map(|error| error.to_string()));
    }
    warnings
}

/// Returns whether the directory has an issuer.
fn renew(
    disk: &dyn Disk,
    dir: &Path,
    life: Option<Duration>,
    now: SystemTime,
) -> Result<bool, TlsError> {
    if issuer::installed(dir)?.is_none() {
        return Ok(false);
    }
    if !issuer::renew(disk, dir, life, now)?.is_empty() {
        tracing::info!("renewed the certificates in {}", dir.display());
    }
    Ok(true)
}
