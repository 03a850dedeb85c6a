//! Reads `extra-names`, the names that certificates need besides those of the URLs.

use super::bare;
use crate::{
    address::Host,
    diagnostic::{Code, Report},
    raw::Section,
};

pub(crate) const KEY: &str = "extra-names";
/// Certificates are sent in every handshake.
const COUNT_MAX: usize = 64;

/// The names of `[tls]` or of a `[[node]]`, as a certificate spells them.
pub(crate) fn read(section: &Section, is_managed: bool, report: &mut Report<'_>) -> Vec<String> {
    let Some(given) = section.urls(KEY) else { return Vec::new() };
    if !is_managed {
        let reason = format!("`{KEY}` requires [tls] mode \"managed\"");
        let remedy = "remove it, and add the names to your own certificates";
        report.error(Code::KeysConflict, &given.span, reason, remedy);
    }
    if given.value.len() > COUNT_MAX {
        let reason = format!("`{KEY}` has more than {COUNT_MAX} names");
        report.error(
            Code::OutOfRange,
            &given.span,
            reason,
            "use a wildcard, such as \"*.example.com\"",
        );
        return Vec::new();
    }
    let mut names = Vec::new();
    for name in given.value {
        if let Some(name) = canonical(&name.value) {
            names.push(name);
        } else {
            let reason = format!("{:?} is not a host name or an IP address", name.value);
            let remedy = "write it without a scheme or port, such as \"db.example.com\"";
            report.error(Code::IllegalHost, &name.span, reason, remedy);
        }
    }
    names
}

fn canonical(name: &str) -> Option<String> {
    let name = name.strip_suffix('.').unwrap_or(name);
    let domain = name.strip_prefix("*.");
    match (Host::parse(domain.unwrap_or_else(|| bare(name)))?, domain) {
        (Host::Name(domain), Some(_)) => Some(format!("*.{domain}")),
        (Host::Name(name), None) => Some(name),
        (Host::Ip(ip), None) if !ip.is_unspecified() => Some(ip.to_string()),
        (Host::Ip(_), _) => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::{load::parse, tls::names_of_host};

    #[test]
    fn a_host_gets_the_shared_names_and_those_of_its_nodes() {
        let names = |mode: &str, shared: &str, host: &str| {
            let text = format!(
                "[cluster]\nname = 'c'\n[tls]\nmode = '{mode}'\nextra-names = {shared}\n\
                 [[node]]\nname = 'n1'\nhost = '127.0.0.2'\nextra-names = '[::0:2]'\n\
                 [[node]]\nname = 'n2'\nhost = '127.0.0.3'\n"
            );
            let spec = parse("/c.toml".as_ref(), &text).ok()?.spec;
            Some(names_of_host(&spec, host)?.join(" "))
        };
        assert_eq!(
            names("managed", "'DB.example.'", "127.0.0.2").unwrap(),
            "127.0.0.2 ::2 db.example"
        );
        assert_eq!(names("managed", "['*.example']", "127.0.0.3").unwrap(), "*.example 127.0.0.3");
        for invalid in ["'https://db'", "'db:2379'", "''", "'0.0.0.0'", "'*.127.0.0.1'"] {
            assert_eq!(names("managed", invalid, "127.0.0.2"), None, "{invalid}");
        }
        assert_eq!(names("off", "'db'", "127.0.0.2"), None);
    }
}
