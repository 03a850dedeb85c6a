//! The certificates that only `doctor` reads: this command's own, and those on the peer ports.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

use agent::doctor::{Check, Finding};
use base::layout::printable;
use futures::future::join_all;
use host::problem::{Problem, ProblemCode};
use tls::{Certificate, Roots};

use crate::endpoints::{EndpointOptions, reader::certificate_at, view::ClusterView};

/// An expiry this close is reported however short the certificate's lifetime is.
const SOON: Duration = Duration::from_secs(2 * 24 * 3600);

pub(in crate::unmanaged) const ONE_CA: &str = "issue every peer certificate from a CA that is in each member's --peer-trusted-ca-file, and check with `openssl verify -CAfile CA-FILE FILE`";

/// A problem, or else a check that has passed or could not run.
type Outcome = Result<Finding, Box<Problem>>;

pub(super) fn of_files(options: &EndpointOptions, now: SystemTime) -> Vec<Outcome> {
    let read = |file: Option<&PathBuf>| {
        file.and_then(|it| tls::authority::inspect(it).ok()).unwrap_or_default()
    };
    let own = read(options.cert.as_ref()).into_iter().next().map(|it| {
        let problem = Problem::of_cluster(
            ProblemCode::ClientCertificateExpiring,
            "the client certificate in use",
        );
        rate(
            &it,
            problem.advising(
                "renew the file in --cert, and the applications' certificates of the same age",
            ),
            now,
        )
    });
    // A bundle may still hold the CA that was replaced.
    let ca = read(options.cacert.as_ref()).into_iter().max_by_key(|it| it.not_after).map(|it| {
        let problem = Problem::of_cluster(ProblemCode::CertificateWarning, "the CA in use");
        rate(
            &it,
            problem.advising("renew the CA, and distribute it to all members and clients"),
            now,
        )
    });
    own.into_iter().chain(ca).collect()
}

/// Tries without a client certificate first, because a member may log that as a peer's with the
/// wrong name. A port with TLS 1.2 completes no handshake without one.
pub(super) async fn at_peer_port(url: &str, options: &EndpointOptions) -> Option<Certificate> {
    let read = async |options: &EndpointOptions| {
        certificate_at(url, &options.tls_trusting(Roots::Anyone, &[]).ok()?).await
    };
    match read(&EndpointOptions { cert: None, key: None, ..options.clone() }).await {
        None if options.cert.is_some() => read(options).await,
        found => found,
    }
}

/// The cause and its remedy, if the certificate is not valid for the host of this peer URL.
pub(in crate::unmanaged) fn lacks_name(
    certificate: &Certificate,
    url: &str,
) -> Option<(String, &'static str)> {
    let host = spec::tls::bare(spec::host_and_port(url)?.0);
    let wildcard = host.split_once('.').map(|it| format!("*.{}", it.1));
    let fits = |it: &String| it.eq_ignore_ascii_case(host) || Some(it) == wildcard.as_ref();
    let is_named = certificate.ips.iter().any(|it| host.parse() == Ok(*it))
        || certificate.dns.iter().any(fits);
    let remedy = "issue the file in its --peer-cert-file again, with that name or address among its subject alternative names";
    (!is_named).then(|| (format!("its peer certificate does not name {host}"), remedy))
}

/// Sends nothing after the handshake, so the peer CA need not be known.
pub(super) async fn of_peers(
    view: &ClusterView,
    options: &EndpointOptions,
    now: SystemTime,
) -> Vec<Outcome> {
    let ports = view.members.iter().filter_map(|it| {
        Some((view.name_of(it.id), it.peer_urls.iter().find(|url| url.starts_with("https://"))?))
    });
    let checks = ports.map(async |(name, url)| {
        if !options.discovers_members {
            return Ok(Finding::not_checked(Check::Certificates, "the peer ports were not contacted", "pass --cluster"));
        }
        let Some(found) = at_peer_port(url, options).await else {
            let text = format!("{name}: the certificate at {} could not be read", printable(url));
            let remedy = "run `openssl x509 -noout -enddate -in FILE` on etcd's --peer-cert-file";
            return Ok(Finding::not_checked(Check::Certificates, text, remedy));
        };
        // With --peer-auto-tls, members do not verify each other.
        let is_fatal = found.not_after < now && view.members.len() > 1 && found.subject != found.issuer;
        let code = if is_fatal { ProblemCode::CertificateRejected } else { ProblemCode::CertificateWarning };
        let remedy = "renew the file in etcd's --peer-cert-file. With an expired one, members cannot reconnect, so restart none before that";
        rate(&found, Problem::of_node(code, &name, "its peer certificate").advising(remedy), now)
    });
    join_all(checks).await
}

/// The text of `problem` names the certificate.
pub(in crate::unmanaged) fn rate(
    certificate: &Certificate,
    problem: Problem,
    now: SystemTime,
) -> Outcome {
    let verb = if certificate.not_after < now { "expired" } else { "expires" };
    let text = format!("{} {verb} at {}", problem.text, certificate.expires());
    if certificate.is_near_expiry(now) || certificate.not_after < now + SOON {
        Err(Box::new(Problem { text, ..problem }))
    } else {
        Ok(Finding::passed(Check::Certificates, text))
    }
}
