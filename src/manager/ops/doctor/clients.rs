//! Notes on what the clients of a healthy member will meet, with or without agents. Pure.

use host::problem::{Problem, ProblemCode};
use spec::{ClusterSpec, NodeSpec};

pub(crate) fn is_local(url: &str) -> bool {
    spec::host_and_port(url).is_some_and(|(host, _)| agent::is_loopback(host) || host == "0.0.0.0")
}

/// A note, without a remedy, if a member that answers at `url` advertises no address for other hosts.
pub(crate) fn local_advertisement(name: &str, url: &str, advertised: &[String]) -> Option<Problem> {
    (!is_local(url) && !advertised.is_empty() && advertised.iter().all(|it| is_local(it))).then(|| {
        let text = format!(
            "it answers at {url}, but advertises only a local address, so remote clients that read the member list lose it"
        );
        Problem::of_node(ProblemCode::LoopbackAdvertised, name, text)
    })
}

pub(crate) fn gateway_off(name: &str) -> Problem {
    let text = "its JSON gateway is off, so HTTP clients such as Patroni get 404";
    Problem::of_node(ProblemCode::GatewayOff, name, text)
}

pub(super) fn of_spec(spec: &ClusterSpec) -> impl Iterator<Item = Problem> {
    spec.nodes.iter().flat_map(of_node)
}

fn of_node(node: &NodeSpec) -> impl Iterator<Item = Problem> {
    let on_host = |it: &String| it.replace("//0.0.0.0:", &format!("//{}:", node.host));
    let local = node.listen_client_urls.iter().map(on_host).find_map(|url| {
        let note = local_advertisement(&node.name, &url, &node.advertise_client_urls)?;
        Some(note.advising(format!(
            "add {url} to the node's `advertise-client-urls`, and run `etcd-manager apply`"
        )))
    });
    let gateway = node.flags.get("enable-grpc-gateway").filter(|it| *it == "false").map(|_| {
        gateway_off(&node.name).advising(
            "if a client needs it, remove the flag `enable-grpc-gateway` from the spec, and run `etcd-manager apply`",
        )
    });
    local.into_iter().chain(gateway)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spec_gets_notes_for_a_local_advertisement_and_a_missing_gateway() {
        let codes = |keys: &str| {
            let text = format!(
                "[cluster]\nname = \"c\"\n[[node]]\nname = \"n\"\nhost = \"db.example\"\n{keys}"
            );
            let spec = spec::parse("/c.toml".as_ref(), &text).unwrap().spec;
            Vec::from_iter(of_spec(&spec).map(|it| it.code.as_str().to_owned())).join(" ")
        };
        assert_eq!(codes(""), "");
        assert_eq!(
            codes("advertise-client-urls = [\"http://127.0.0.1:2379\"]"),
            "loopback-advertised"
        );
        assert_eq!(codes("flags = { enable-grpc-gateway = false }"), "gateway-off");
    }
}
