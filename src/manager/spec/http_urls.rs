//! Checks the flag `listen-client-http-urls` against `[tls]`. Its URLs serve the JSON gateway, so
//! they can read and write keys like the client URLs.

use base::flags::parse_url;

use crate::{
    address::{Address, Purpose},
    cluster::{ClusterSpec, NodeSpec},
    diagnostic::{Code, Report},
    flags,
    raw::Section,
};

const FLAG: &str = "listen-client-http-urls";

impl ClusterSpec {
    /// One warning for each URL that serves keys in plaintext although `[tls]` is enabled. Only a
    /// spec that an earlier build stored can have such a URL.
    #[must_use]
    pub fn plaintext_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        // Only `[tls]` sets this flag.
        let has_tls =
            |node: &&NodeSpec| node.flags.get("cert-file").is_some_and(|it| !it.is_empty());
        for node in self.nodes.iter().filter(|node| has_tls(node) && !self.is_tls_transition) {
            warnings.extend(urls(node, "http").filter(|url| !is_loopback(url)).map(|url| {
                format!(
                    "{} serves keys in plaintext on {url}, although [tls] is enabled. Use https in \
                     its flag `{FLAG}`, then run `etcd-manager apply`",
                    node.name
                )
            }));
        }
        warnings
    }
}

/// Reports the URLs of a node that contradict `[tls]`. `sections` are the node's and `[defaults]`.
pub(crate) fn check(
    node: &NodeSpec,
    has_tls: bool,
    sections: [&Section; 2],
    report: &mut Report<'_>,
) {
    let (scheme, problem, remedy) = if has_tls {
        (
            "http",
            "is plaintext, but [tls] is enabled",
            "use https; plaintext is allowed only for client listen URLs on loopback",
        )
    } else {
        (
            "https",
            "uses TLS, but [tls] is not enabled",
            "add a [tls] table with mode = \"managed\" or \"files\", or use http on a network that you trust",
        )
    };
    for url in urls(node, scheme).filter(|url| !(has_tls && is_loopback(url))) {
        let span = flags::given(sections[0], sections[1], &[FLAG]);
        let reason = format!("URL {url} of `{FLAG}` {problem}");
        report.error_in_draft(Code::NoTls, &span, reason, remedy.to_owned());
    }
}

/// The flag's URLs with the given scheme.
fn urls<'a>(node: &'a NodeSpec, scheme: &'a str) -> impl Iterator<Item = &'a str> {
    let all = node.flags.get(FLAG).into_iter().flat_map(|list| list.split(',')).map(str::trim);
    all.filter(move |url| parse_url(url).is_ok_and(|(found, _)| found == scheme))
}

fn is_loopback(url: &str) -> bool {
    Address::parse(url, Purpose::Listen).is_ok_and(|address| address.host.is_loopback())
}

#[cfg(test)]
mod tests {
    use crate::{
        diagnostic::Code,
        load::{parse, parse_draft},
    };

    #[test]
    fn a_url_that_contradicts_tls_is_rejected_unless_the_spec_is_already_stored() {
        for (mode, urls, is_rejected, warnings) in [
            ("managed", "http://10.0.0.1:2382", true, 1),
            ("managed", "http://0.0.0.0:2382", true, 1),
            ("managed", "http://:2382", true, 1),
            ("managed", "https://10.0.0.1:2382, http://[::]:2383", true, 1),
            ("managed", "https://10.0.0.1:2382", false, 0),
            ("managed", "http://127.0.0.1:2382,http://[::1]:2382,http://localhost:2383", false, 0),
            ("managed", "unix://gateway:0", false, 0),
            ("off", "http://10.0.0.1:2382", false, 0),
            ("off", "https://127.0.0.1:2382", true, 0),
        ] {
            for table in ["node", "defaults"] {
                let text = format!(
                    "[cluster]\nname = \"c\"\n[tls]\nmode = \"{mode}\"\n[[node]]\nname = \"a\"\n\
                     host = \"10.0.0.1\"\n[{table}.flags]\nlisten-client-http-urls = \"{urls}\"\n"
                );
                let errors = parse_draft("/c.toml".as_ref(), &text).err();
                let error =
                    errors.map(|errors| (errors.diagnostics[0].code, errors.diagnostics[0].line));
                assert_eq!(error, is_rejected.then_some((Code::NoTls, 9)), "{text}");
                let stored = parse("/c.toml".as_ref(), &text).unwrap().spec;
                assert_eq!(stored.plaintext_warnings().len(), warnings, "{text}");
            }
        }
    }
}
