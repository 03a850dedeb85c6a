//! `doctor` on a host without an agent: examines the etcd there through its settings, log, files and ports.

mod find;

use std::{
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use agent::doctor::{Check, Finding};
use base::{ClusterId, MemberId, layout::printable};
use disk::RealDisk;
use host::problem::{Problem, ProblemCode};
use spec::FoundNode;
use supervise::{
    child,
    last_run::{Log, Stage},
};
use tls::Certificate;

pub use self::find::Found;
use self::find::{Installation, LogSource};
use super::{
    health::{self, Own, certificates, finding},
    log,
};
use crate::{doctor::Diagnosis, endpoints::EndpointOptions};

const JOURNAL_LINES: &str = "20000";
const AS_ROOT: &str = "run `sudo etcd-manager doctor`";
const PASS_LOG: &str = "pass the log to `etcd-manager doctor --log FILE`, or pipe it into `etcd-manager doctor --log -`";

/// The credentials in `given` take precedence over those in etcd's settings.
pub async fn diagnose(found: Found, given: &EndpointOptions, now: SystemTime) -> Diagnosis {
    let mut all = Diagnosis::of_unmanaged(Vec::new(), Vec::new(), Vec::new());
    for file in &found.denied {
        all.add(Finding::not_checked(
            Check::Settings,
            format!("only root may read {file}"),
            AS_ROOT,
        ));
    }
    for pid in &found.contained {
        let text = format!("the etcd with process ID {pid} runs in a container");
        let remedy = "run `docker logs NAME 2>&1 | etcd-manager doctor --log -`, and `etcd-manager doctor --endpoints URL --cluster`";
        all.add(Finding::not_checked(Check::Settings, text, remedy));
    }
    for installation in &found.installations {
        Box::pin(examine(installation, given, now, &mut all)).await;
    }
    all
}

/// Adds the advice for a machine on which neither an agent nor an etcd was found.
pub fn add_not_found(diagnosis: &mut Diagnosis) {
    let remedy = if nix::unistd::Uid::effective().is_root() {
        format!("if an etcd has exited here, {PASS_LOG}")
    } else {
        format!("if an etcd runs here, {AS_ROOT}. If it has exited, {PASS_LOG}")
    };
    let text = "no process, unit or manifest of an etcd was found on this machine";
    diagnosis.add(Finding::not_checked(Check::Log, text, remedy));
}

async fn examine(
    found: &Installation,
    given: &EndpointOptions,
    now: SystemTime,
    all: &mut Diagnosis,
) {
    let mut log = read_log(found, all);
    let Some(node) = &found.node else {
        let text = format!(
            "the settings in {} are unreadable or invalid, so etcd was not contacted",
            found.origin
        );
        let remedy = "correct the setting that the log names, or pass --endpoints";
        all.add(Finding::not_checked(Check::Cluster, text, remedy));
        return log.iter().for_each(|it| all.merge(log::evaluate(it, false)));
    };
    all.read
        .push(printable(&format!("the settings of member {}, from {}", node.name, found.origin)));
    let id = identify(node, all);
    check_certificates(node, now, all);
    let own = Own {
        id,
        peer_urls: node.urls("initial-advertise-peer-urls"),
        listen_urls: reachable(node, "listen-peer-urls"),
    };
    let (options, metrics_urls) = (options_of(node, given), reachable(node, "listen-metrics-urls"));
    let mut serves = false;
    match Box::pin(health::diagnose_from(&options, &metrics_urls, Some(&own), now)).await {
        Ok((live, is_healthy)) => {
            all.read.push(format!("the state of the cluster, from {}", options.urls.join(", ")));
            serves = is_healthy;
            all.merge(live);
        }
        Err(failure) => {
            let cause = failure.text.lines().next().unwrap_or_default().trim_end_matches('.');
            let text = printable(&format!("{}: {cause}", node.name));
            let is_down = |it: &Log| matches!(it.last.stage, Stage::Starting | Stage::Leaderless);
            all.add(if found.is_running && !log.as_ref().is_some_and(is_down) {
                let remedy = "its process runs. If it needs other credentials, pass --cacert, --cert and --key, or set ETCDCTL_USER";
                Finding::not_checked(Check::Cluster, text, remedy)
            } else {
                let remedy = "fix what its log shows, and start it unless it runs";
                Finding::problem(Check::Cluster, text, remedy)
            });
        }
    }
    if let Some(log) = &mut log {
        let text = |path: &Path| Some(path.display().to_string());
        let known = &mut log.last.identity;
        known.id = known.id.take().or_else(|| id.map(|it| it.to_string()));
        (known.name, known.peer_url) = (Some(node.name.clone()), Some(own.peer_urls.join(",")));
        (known.data_dir, known.wal_dir) =
            (text(&node.data_dir), node.wal_dir.as_deref().and_then(text));
        all.merge(log::evaluate(log, serves));
    }
}

fn read_log(found: &Installation, all: &mut Diagnosis) -> Option<Log> {
    let (name, log) = match &found.log {
        Some(LogSource::File(file)) => {
            (format!("the log {}", file.display()), log::read_file(file))
        }
        Some(LogSource::Journal(unit)) => {
            let words =
                ["journalctl", "--no-pager", "--quiet", "--lines", JOURNAL_LINES, "--unit", unit];
            let text = child::tool(Path::new("/usr/bin/env"), &words.map(str::to_owned));
            (format!("the journal of {unit}"), text.and_then(|it| Log::read(&*it)))
        }
        None => (format!("the log of {}", found.origin), Err(io::ErrorKind::NotFound.into())),
    };
    let cause = match log {
        Ok(log) if log.lines > 0 => {
            all.read.push(printable(&name));
            return Some(log);
        }
        Ok(_) => "it is empty".to_owned(),
        Err(error) => error.to_string(),
    };
    let remedy = if nix::unistd::Uid::effective().is_root() { PASS_LOG } else { AS_ROOT };
    all.add(Finding::not_checked(
        Check::Log,
        printable(&format!("cannot read {name}: {}", cause.trim())),
        remedy,
    ));
    None
}

/// The member that the data directory belongs to.
fn identify(node: &FoundNode, all: &mut Diagnosis) -> Option<MemberId> {
    let wal = node.wal_dir.clone().unwrap_or_else(|| node.data_dir.join("member/wal"));
    let dir = printable(&node.data_dir.display().to_string());
    if std::fs::read_dir(&wal).is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied) {
        all.add(Finding::not_checked(Check::Disks, format!("only root may read {dir}"), AS_ROOT));
        return None;
    }
    let ids = wal::identity(&RealDisk, &wal).ok();
    let ids = ids.map(|it| (MemberId::new(it.node_id), ClusterId::new(it.cluster_id)));
    all.read.push(match ids {
        Some((member, cluster)) => {
            format!("{dir}, which holds member {member} of cluster {cluster}")
        }
        None => format!("{dir}, which holds no readable WAL"),
    });
    ids.map(|it| it.0)
}

fn file(node: &FoundNode, flag: &str) -> Option<PathBuf> {
    node.flags.get(flag).filter(|it| !it.is_empty()).map(PathBuf::from)
}

/// The listen URLs, with the loopback address for a wildcard.
fn reachable(node: &FoundNode, flag: &str) -> Vec<String> {
    let urls = node.urls(flag).into_iter().filter(|it| it.starts_with("http"));
    urls.map(|it| it.replace("//0.0.0.0:", "//127.0.0.1:").replace("//[::]:", "//[::1]:")).collect()
}

fn options_of(node: &FoundNode, given: &EndpointOptions) -> EndpointOptions {
    // The certificate is most likely to name an advertised URL.
    let (listened, advertised) =
        (reachable(node, "listen-client-urls"), node.urls("advertise-client-urls"));
    let is_wildcard = FoundNode::wildcard_in(&node.urls("listen-client-urls")).is_some();
    let is_served = |url: &&String| {
        listened.contains(url)
            || is_wildcard && url.starts_with("https://") && !url.contains("//0.0.0.0:")
    };
    let url = advertised.iter().find(is_served).or_else(|| listened.first());
    let mut options = EndpointOptions {
        urls: Vec::from_iter(url.cloned()),
        discovers_members: true,
        ..given.clone()
    };
    if url.is_some_and(|it| it.starts_with("https://")) {
        let trusted = file(node, "trusted-ca-file");
        if options.cert.is_none() && trusted.is_some() {
            (options.cert, options.key) = (file(node, "cert-file"), file(node, "key-file"));
        }
        let fallback = || file(node, "peer-trusted-ca-file").or_else(|| file(node, "cert-file"));
        options.cacert = options.cacert.or(trusted).or_else(fallback);
    } else {
        (options.cacert, options.cert, options.key) = (None, None, None);
    }
    options
}

fn check_certificates(node: &FoundNode, now: SystemTime, all: &mut Diagnosis) {
    for (flag, ca_flag) in [("cert-file", None), ("peer-cert-file", Some("peer-trusted-ca-file"))] {
        let Some(path) = file(node, flag) else { continue };
        let name = printable(&format!("the certificate in {}", path.display()));
        let chain = match tls::authority::inspect(&path) {
            Ok(chain) => chain,
            Err(error) => {
                let text = printable(&base::ErrorChain(&error).to_string());
                all.add(Finding::not_checked(
                    Check::Certificates,
                    text,
                    format!("check --{flag}, and {AS_ROOT}"),
                ));
                continue;
            }
        };
        all.read.push(name.clone());
        let Some((leaf, top)) = chain.first().zip(chain.last()) else { continue };
        let problem =
            Problem::of_node(ProblemCode::CertificateWarning, &printable(&node.name), &name);
        match certificates::rate(
            leaf,
            problem.advising(format!("renew the file in etcd's --{flag}")),
            now,
        ) {
            Ok(passed) => all.add(passed),
            Err(problem) => all.add(finding(&problem)),
        }
        let urls = node.urls("initial-advertise-peer-urls");
        let urls = urls.iter().filter(|it| ca_flag.is_some() && it.starts_with("https://"));
        for (text, remedy) in urls.filter_map(|it| certificates::lacks_name(leaf, it)) {
            let (member, text) = (printable(&node.name), printable(&text));
            let note = Problem::of_node(ProblemCode::PeerCertificateDiffers, &member, text);
            all.note(note.advising(remedy));
        }
        let trusted = ca_flag.and_then(|it| tls::authority::inspect(&file(node, it)?).ok());
        if trusted.is_some_and(|it| !it.iter().any(|ca| ca == top || may_have_issued(ca, top))) {
            let text = format!("{name} is not from a CA in --peer-trusted-ca-file");
            let note =
                Problem::of_node(ProblemCode::PeerCertificateDiffers, &printable(&node.name), text);
            all.note(note.advising(certificates::ONE_CA));
        }
    }
}

fn may_have_issued(ca: &Certificate, certificate: &Certificate) -> bool {
    let keys = ca.own_key.as_ref().zip(certificate.issuer_key.as_ref());
    ca.subject == certificate.issuer && keys.is_none_or(|(own, named)| own == named)
}
