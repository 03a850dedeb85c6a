//! Renews this host's certificates from its issuer, and keeps its revocation list in line with the
//! control log. Renewal needs neither quorum nor the CA.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use disk::Disk;
use host::problem::{Problem, ProblemCode};
use spec::{ClusterSpec, agent_file::AgentFile};
use tls::{TlsError, issuer};

use crate::{
    background::{Periodic, Round},
    certificate_dirs,
    cluster::AgentContext,
};

/// The limits of the interval between checks, which is a twentieth of the lifetime.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(500);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A check that takes longer is a warning until it returns.
const CHECK_MAX: Duration = Duration::from_secs(30);
/// The entry of the task board for missing `extra-names`.
const NAMES: &str = "certificate names";

/// Renews certificates that became due while the agent was not running, before anything uses them.
pub(crate) fn at_start(disk: &dyn Disk, file: &AgentFile, now: SystemTime) {
    let Some(dir) = certificate_dirs::of_file(file) else { return };
    if let Err(error) = renew(disk, dir, None, now) {
        tracing::warn!("cannot renew this host's certificates: {error}");
    }
}

#[derive(Debug, Default)]
pub(crate) struct Renewal {
    /// The [`inputs`] of the last round.
    observed: Option<(u64, usize)>,
}

impl Periodic for Renewal {
    const NAME: &'static str = "certificate renewal";
    const PERIOD: Duration = POLL_INTERVAL_MAX;
    const LIMIT: Duration = CHECK_MAX;

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        self.observed = Some(inputs(&cluster.control.state()));
        check_now(cluster).await.into()
    }

    async fn wake(&mut self, cluster: &AgentContext) {
        let lifetime = cluster.spec().ok().flatten().and_then(|spec| spec.renewal);
        let poll_interval =
            lifetime.map_or(POLL_INTERVAL_MAX, |lifetime| (lifetime / 20).max(POLL_INTERVAL_MIN));
        let changed = cluster.until(|state| Some(inputs(state)) != self.observed);
        tokio::time::timeout(poll_interval, changed).await.unwrap_or_default();
    }
}

fn inputs(state: &control::ControlState) -> (u64, usize) {
    (state.spec_revision(), state.trust.revoked.len())
}

/// Brings the files up to date, and returns the problems.
pub(super) async fn check_now(cluster: &Arc<AgentContext>) -> Option<String> {
    let cluster = cluster.clone();
    let checked = tokio::task::spawn_blocking(move || check(&cluster)).await;
    let warnings =
        checked.unwrap_or_else(|error| vec![format!("certificate renewal failed: {error}")]);
    (!warnings.is_empty()).then(|| warnings.join("; "))
}

fn check(cluster: &AgentContext) -> Vec<String> {
    let (disk, now) = (&*cluster.host.settings.disk, cluster.host.settings.clock.wall());
    let spec = cluster.spec().ok().flatten();
    let lifetime = spec.as_ref().and_then(|spec| spec.renewal);
    let revoked: Vec<String> = cluster.control.state().trust.revoked.iter().cloned().collect();
    let dirs = certificate_dirs::all(cluster, spec.as_deref());
    let mut warnings = Vec::new();
    let mut missing = None;
    if dirs.is_empty() && lifetime.is_some() {
        warnings.push(
            "certificates are not renewed: set `dir` under [tls] in this host's agent.toml, in \
             place of single files, and restart its agent"
                .to_owned(),
        );
    }
    for dir in dirs {
        let has_issuer = match renew(disk, &dir, lifetime, now) {
            Ok(has_issuer) => has_issuer,
            Err(error) => {
                warnings.push(format!(
                    "cannot renew this host's certificates: {error}. If the issuer is damaged, \
                     replace it with `etcd-manager pki issue HOST --renew` before they expire"
                ));
                true
            }
        };
        if !has_issuer && lifetime.is_some() {
            warnings.push(format!(
                "certificates are not renewed: {} has no issuer. Run `etcd-manager pki rotate` \
                 on a workstation",
                dir.display()
            ));
        }
        if (has_issuer || lifetime.is_some() || !revoked.is_empty())
            && let Err(error) = issuer::revoke(disk, &dir, &revoked, now)
        {
            warnings.push(format!("cannot update the certificate revocation list: {error}"));
        }
        let is_enrolled = has_issuer && cluster.group.is_some();
        missing = missing.or_else(|| lacks_names(spec.as_deref()?, &dir, is_enrolled));
        let user = spec.as_ref().and_then(|spec| spec.user.as_deref());
        warnings.extend(host::share_new_keys(&dir, user).err().map(|error| error.to_string()));
    }
    cluster.tasks.set_problem(NAMES, missing);
    warnings
}

/// The problem if the certificate in a host's directory lacks some of its `extra-names`.
fn lacks_names(spec: &ClusterSpec, dir: &Path, is_enrolled: bool) -> Option<Problem> {
    spec.nodes.iter().find(|node| !node.extra_names.is_empty())?;
    let served = tls::authority::inspect(&dir.join("server.pem")).ok()?.into_iter().next()?;
    let host = dir.file_name()?.to_str()?;
    let missing = spec::tls::missing_names(spec, host, &served.names());
    let remedy = if is_enrolled {
        "run `etcd-manager apply` on a workstation, with --offline-key unless it has the CA"
            .to_owned()
    } else {
        format!("reissue it with `etcd-manager pki issue {host} --renew --file SPEC`")
    };
    (!missing.is_empty()).then(|| {
        let text = format!("the node's certificate is not valid for {}", missing.join(", "));
        Problem::of_own_host(ProblemCode::CertificateLacksNames, text).advising(remedy)
    })
}

/// Returns whether the directory has an issuer.
fn renew(
    disk: &dyn Disk,
    dir: &Path,
    lifetime: Option<Duration>,
    now: SystemTime,
) -> Result<bool, TlsError> {
    let Some(installed) = issuer::installed(dir)? else { return Ok(false) };
    // This clock is wrong, which the certificate checks report. Certificates dated by it could
    // already be expired for the peers and clients that still accept the current ones.
    if now < installed.not_before {
        return Ok(true);
    }
    if !issuer::renew(disk, dir, lifetime, now)?.is_empty() {
        tracing::info!("renewed the certificates in {}", dir.display());
    }
    Ok(true)
}
