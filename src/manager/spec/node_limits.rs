//! Rejects flag values with which a node would refuse to start. Earlier builds accepted them, so a
//! stored spec is not checked.

use base::{
    cipher_suites::{LEGACY_SUITES, MODERN_SUITES, TLS_13_SUITES},
    flags::parse_bool,
    versions::{NodeVersion, Program},
};

use crate::{
    cluster::{Binary, NodeSpec},
    diagnostic::{Code, Report},
    flags::given,
    raw::Section,
};

const OR_STOCK: &str = "or set `binary` to the path of a stock etcd";

/// Whether the node is an `etcd-node` with `enable-v2`.
fn serves_v2_with_etcd_node(node: &NodeSpec) -> bool {
    is_etcd_node(node) && node.flags.get("enable-v2").is_some_and(|it| parse_bool(it) == Ok(true))
}

fn is_etcd_node(node: &NodeSpec) -> bool {
    match &node.binary {
        Binary::InTree => true,
        Binary::Path(path) => path.ends_with("etcd-node"),
    }
}

pub(crate) fn check(
    node: &NodeSpec,
    etcd_version: Option<NodeVersion>,
    section: &Section,
    defaults: &Section,
    report: &mut Report<'_>,
) {
    let is_ours = is_etcd_node(node);
    let value = |flag: &str| node.flags.get(flag).map_or("", String::as_str);
    let mut reject = |flag: &str, reason: String, remedy: String| {
        let location = given(section, defaults, &[flag]);
        report.error_in_draft(Code::FlagValue, &location, reason, remedy);
    };
    // For other binaries, `plan` reports these once their version is known.
    if node.binary == Binary::InTree {
        let program = Program::OURS.following(etcd_version.unwrap_or(NodeVersion::V3_5));
        for ignored in node.ignored_settings(program).into_iter().filter(|it| it.is_error) {
            reject(&ignored.key, format!("{}: {}", node.name, ignored.text), ignored.remedy);
        }
    }
    if is_ours && !value("experimental-enable-v2v3").is_empty() {
        let reason = "`etcd-node` does not emulate API v2 on v3 keys".to_owned();
        reject("experimental-enable-v2v3", reason, format!("remove the flag, {OR_STOCK}"));
    }
    let serves_v2 = serves_v2_with_etcd_node(node);
    if let Some(version) = etcd_version.filter(|it| serves_v2 && *it > NodeVersion::V3_5) {
        let remedy = "copy the v2 keys with `etcd-manager migrate-v2`, then remove `enable-v2`";
        reject("enable-v2", format!("etcd {version} has no API v2"), remedy.to_owned());
    } else if serves_v2 && !["", "not-yet"].contains(&value("v2-deprecation")) {
        let reason = "`enable-v2` and `v2-deprecation` are mutually exclusive".to_owned();
        reject("enable-v2", reason, "remove one of them".to_owned());
    }
    let suites = value("cipher-suites").split(',').map(str::trim);
    let suites: Vec<&str> = suites.filter(|suite| !suite.is_empty()).collect();
    let known = || [MODERN_SUITES, LEGACY_SUITES, TLS_13_SUITES].into_iter().flatten().copied();
    let has = |list: &[&str]| suites.iter().any(|suite| list.contains(suite));
    if let Some(unknown) = suites.iter().find(|suite| !known().any(|name| name == **suite)) {
        let distance = |name: &&str| strsim::levenshtein(&unknown.to_uppercase(), name);
        let nearest = known().min_by_key(distance).filter(|name| distance(name) <= 4);
        let remedy = nearest.map_or_else(
            || format!("use the IANA name of a suite, such as `{}`", MODERN_SUITES[0]),
            |name| format!("did you mean `{name}`?"),
        );
        reject("cipher-suites", format!("unknown TLS cipher suite {unknown:?}"), remedy);
    } else if is_ours && has(LEGACY_SUITES) && !has(MODERN_SUITES) {
        let reason = "`etcd-node` supports none of these TLS 1.2 cipher suites".to_owned();
        reject("cipher-suites", reason, format!("add a suite with ECDHE and GCM, {OR_STOCK}"));
    } else if !suites.is_empty() && value("tls-min-version") == "TLS1.3" {
        let reason = "cipher suites cannot be configured when only TLS 1.3 is enabled".to_owned();
        reject("cipher-suites", reason, "remove `cipher-suites`".to_owned());
    }
}

/// Warns if no suite fits the ECDSA keys of managed certificates. The node would still start.
pub(crate) fn check_managed_suites(
    node: &NodeSpec,
    section: &Section,
    defaults: &Section,
    report: &mut Report<'_>,
) {
    let suites = node.flags.get("cipher-suites").map_or("", String::as_str);
    let is_offered = |suite: &str| !is_etcd_node(node) || MODERN_SUITES.contains(&suite);
    let fits = |suite: &str| suite.contains("_ECDSA_") && is_offered(suite.trim());
    if !suites.contains("_RSA_") || suites.split(',').any(fits) {
        return;
    }
    let location = given(section, defaults, &["cipher-suites"]);
    let reason = "clients cannot use TLS 1.2: managed certificates have ECDSA keys, and none of these cipher suites works with them";
    report.warning(Code::RiskyFlag, &location, reason, format!("add `{}`", MODERN_SUITES[1]));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{parse, parse_draft};

    #[test]
    fn flags_that_prevent_a_start_are_rejected_in_a_draft_but_not_in_a_stored_spec() {
        let legacy = "cipher-suites = [\"TLS_RSA_WITH_AES_128_CBC_SHA\"]";
        for (binary, flags, is_accepted) in [
            ("in-tree", "enable-v2 = true", true),
            ("in-tree", "enable-v2 = true\nv2-deprecation = 'write-only'", false),
            ("/opt/etcd-node", "experimental-enable-v2v3 = \"/v2\"", false),
            ("in-tree", "enable-v2 = false", true),
            ("in-tree", "max-learners = 2", false),
            ("in-tree", "memory-mlock = true", true),
            ("in-tree", "log-format = 'console'", true),
            ("/usr/bin/etcd", "max-learners = 2", true),
            ("/usr/bin/etcd", "enable-v2 = true", true),
            ("/usr/bin/etcd", "cipher-suites = [\"TLS_BOGUS\"]", false),
            ("in-tree", "cipher-suites = [\"TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256\"]", true),
            ("in-tree", legacy, false),
            ("/usr/bin/etcd", legacy, true),
        ] {
            let text = format!(
                "[cluster]\nname = \"c\"\n[defaults.flags]\n{flags}\n[[node]]\nname = \"n1\"\n\
                 host = \"127.0.0.1\"\nbinary = \"{binary}\"\n"
            );
            assert_eq!(parse_draft("/c.toml".as_ref(), &text).is_ok(), is_accepted, "{text}");
            assert!(parse("/c.toml".as_ref(), &text).is_ok(), "{text}");
        }
    }

    #[test]
    fn suites_that_fit_no_managed_key_get_one_warning() {
        let warnings = |mode: &str, suites: &[&str]| {
            let text = format!(
                "[cluster]\nname = 'c'\n[tls]\nmode = '{mode}'\n[defaults.flags]\ncipher-suites = {suites:?}\n\
                 [[node]]\nname = 'n1'\nhost = '127.0.0.2'\n[[node]]\nname = 'n2'\nhost = '127.0.0.3'\n"
            );
            let all = parse_draft("/c.toml".as_ref(), &text).unwrap().warnings;
            all.iter().filter(|it| it.code == Code::RiskyFlag).count()
        };
        assert_eq!(warnings("managed", &MODERN_SUITES[..1]), 1);
        assert_eq!(
            warnings("managed", &[MODERN_SUITES[0], "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA"]),
            1
        );
        assert_eq!(warnings("managed", &MODERN_SUITES[..2]), 0);
        assert_eq!(warnings("off", &MODERN_SUITES[..1]), 0);
    }

    #[test]
    fn api_v2_on_etcd_node_needs_version_3_5() {
        let is_valid = |version: &str, binary: &str| {
            let text = format!(
                "[cluster]\nname = 'c'\n{version}\n[[node]]\nname = 'n1'\nhost = '127.0.0.1'\n\
                 binary = '{binary}'\nflags = {{ enable-v2 = true }}\n"
            );
            parse_draft("/c.toml".as_ref(), &text).is_ok()
        };
        assert!(is_valid("", "/usr/bin/etcd"));
        assert!(is_valid("", "in-tree"));
        assert!(is_valid("", "/opt/etcd-node"));
        assert!(is_valid("etcd-version = '3.5'", "in-tree"));
        assert!(!is_valid("etcd-version = '3.6'", "in-tree"));
    }
}
