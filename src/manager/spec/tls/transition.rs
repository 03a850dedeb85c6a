//! `[tls] transition`: the state between plaintext and TLS, which a rolling restart can reach from
//! either side.
//!
//! Client ports serve both protocols. Peer URLs are plaintext by default, but every member has its
//! certificates, so it can reach the members whose peer URLs are `https`.
//!
//! A [`NodeSpec`] has only the `https` client URLs, which the manager uses. The plaintext ones are
//! added to the launch.

use std::collections::BTreeMap;

use super::{CLIENT_CERT_USER, ClientCertificate, Tls};
use crate::{
    address::Urls,
    cluster::{Binary, NodeSpec},
    diagnostic::{Code, Report},
    raw::Section,
};

/// The key in `[tls]`.
pub(crate) const KEY: &str = "transition";

pub(super) fn read(section: &Section, has_tls: bool, report: &mut Report<'_>) -> bool {
    let Some(on) = section.switch(KEY).filter(|on| *on.value) else { return false };
    if !has_tls {
        let reason = format!("`{KEY}` requires mode \"managed\" or \"files\"");
        report.error(Code::KeysConflict, &on.span, reason, "remove it, or set `mode`");
    }
    has_tls
}

/// A node's peer URLs may have either scheme, but a peer port serves only one.
pub(super) fn check_peer_urls(urls: &Urls, report: &mut Report<'_>) {
    let mut all = urls.listen.iter().chain(&urls.advertise);
    let Some(first) = all.next() else { return };
    if let Some(other) = all.find(|url| url.value.tls != first.value.tls) {
        let reason =
            format!("peer URLs {} and {} have different schemes", first.value, other.value);
        report.error(Code::NoTls, &other.span, reason, "use http in both during the transition");
    }
}

/// On a port with both protocols, the gateway of stock etcd 3.5 and later forwards plaintext requests
/// with the member's certificate, and can run them as its user. A managed certificate names a host,
/// but an operator's own usually names the manager's user.
pub(crate) fn check_gateway(
    tls: &Tls,
    section: &Section,
    nodes: &[&NodeSpec],
    report: &mut Report<'_>,
) {
    let is_exposed = |node: &&NodeSpec| {
        node.binary != Binary::InTree
            && node.flags.get("enable-grpc-gateway").is_none_or(|on| on != "false")
    };
    if let Some(span) = section.given(KEY).filter(|_| tls.is_transition)
        && matches!(tls.files, Some((_, ClientCertificate::NamesUser)))
        && nodes.iter().any(is_exposed)
    {
        let reason = "stock etcd's gateway could run plaintext requests as the user in the member's certificate";
        let remedy = format!(
            "during the transition, set `{CLIENT_CERT_USER} = false` under [tls], or the flag `enable-grpc-gateway = false`"
        );
        report.error(Code::KeysConflict, span, reason, remedy);
    }
}

/// Makes each client listener serve both protocols. Only plaintext is advertised, because every
/// client that reads the member list can use it.
pub(crate) fn admit_plaintext(settings: &mut BTreeMap<String, String>) {
    for flag in ["listen-client-urls", "listen-client-http-urls"] {
        let Some(list) = settings.get_mut(flag) else { continue };
        let both = |url: &str| match url.trim().split_once("://") {
            Some(("http" | "https", address)) => format!("https://{address},http://{address}"),
            _ => url.to_owned(),
        };
        *list = list.split(',').map(both).collect::<Vec<_>>().join(",");
    }
    if let Some(list) = settings.get_mut("advertise-client-urls") {
        *list = list.replace("https://", "http://");
    }
}

#[cfg(test)]
mod tests {
    use crate::{Launch, Lineage, launch, parse_draft};

    const MANAGED: &str = "mode = 'managed'";
    const FILES: &str = "mode = 'files'\ncert-file = 'c'\nkey-file = 'k'\ntrusted-ca-file = 'ca'";

    fn launch_of(tls: &str, node: &str) -> Result<Launch, String> {
        let text = format!(
            "[cluster]\nname = 'c'\n[tls]\ntransition = true\n{tls}\n\
             [[node]]\nname = 'n'\nhost = '127.0.0.2'\n{node}"
        );
        let spec = parse_draft("/c.toml".as_ref(), &text).map_err(|it| it.to_string())?.spec;
        assert_eq!(spec.nodes[0].advertise_client_urls, ["https://127.0.0.2:2379"]);
        Ok(launch(&spec, &spec.nodes[0], &Lineage::first(&spec, uuid::Uuid::nil()), "/m".as_ref()))
    }

    #[test]
    fn clients_get_both_protocols_and_peers_stay_on_plaintext() {
        for node in [
            "",
            "listen-client-urls = 'http://127.0.0.2:2379'",
            "advertise-client-urls = 'http://127.0.0.2:2379'",
        ] {
            let launch = launch_of(MANAGED, node).unwrap();
            let urls = |name: &str| launch.environment[&format!("ETCD_{name}_URLS")].as_str();
            assert_eq!(urls("LISTEN_CLIENT"), "https://127.0.0.2:2379,http://127.0.0.2:2379");
            assert_eq!(urls("ADVERTISE_CLIENT"), "http://127.0.0.2:2379");
            assert_eq!(urls("LISTEN_PEER"), "http://127.0.0.2:2380");
            assert!(launch.is_in_tls_transition());
        }
    }

    #[test]
    fn contradictions_and_an_exposed_gateway_are_rejected() {
        let stock = "binary = '/etcd'";
        for (tls, node, reason) in [
            ("", "", "requires mode"),
            (MANAGED, "listen-peer-urls = 'https://127.0.0.2:2380'", "different schemes"),
            (FILES, stock, "gateway"),
        ] {
            let error = launch_of(tls, node).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
        launch_of(FILES, "").unwrap();
        launch_of(&format!("{FILES}\nclient-cert-user = false"), stock).unwrap();
        launch_of(FILES, &format!("{stock}\nflags.enable-grpc-gateway = false")).unwrap();
    }
}
