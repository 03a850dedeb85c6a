//! Reads `[agent] metrics` of a spec, which must suit the agent of every host.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::{
    diagnostic::{Code, Report},
    raw::Section,
};

/// The address on which an agent serves metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetricsAddress {
    /// `None` for the form `:PORT`.
    ip: Option<IpAddr>,
    port: u16,
}

impl MetricsAddress {
    /// The address for an agent that listens on `agent_ip`. An embedded agent has none, and uses
    /// loopback.
    #[must_use]
    pub fn on(self, agent_ip: Option<IpAddr>) -> SocketAddr {
        let ip = self.ip.or(agent_ip).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        SocketAddr::new(ip, self.port)
    }

    fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Some(Self { ip: Some(address.ip()), port: address.port() });
        }
        let port = text.strip_prefix(':')?.parse().ok().filter(|port| *port > 0)?;
        Some(Self { ip: None, port })
    }
}

pub(crate) fn read(section: &Section, report: &mut Report<'_>) -> Option<MetricsAddress> {
    let given = section.text("metrics")?;
    let address = MetricsAddress::parse(given.value);
    if address.is_none() {
        let reason = format!("{:?} is not an IP address and port", given.value);
        let remedy = "use the form `:2377`, `127.0.0.1:2377` or `[::1]:2377`";
        report.error(Code::IllegalUrl, &given.span, reason, remedy);
    }
    address
}

/// Rejects the address of one machine in a spec for several.
pub(crate) fn check(section: &Section, has_several_hosts: bool, report: &mut Report<'_>) {
    let Some(given) = section.text("metrics") else { return };
    let Some(MetricsAddress { ip: Some(ip), port }) = MetricsAddress::parse(given.value) else {
        return;
    };

    if has_several_hosts && !ip.is_loopback() && !ip.is_unspecified() {
        let reason = format!("every host's agent serves metrics, but only one host can use {ip}");
        let remedy = format!("use `metrics = \":{port}\"` for each agent's own address");
        report.error_in_draft(Code::IllegalUrl, &given.span, reason, remedy);
    }
}

#[cfg(test)]
mod tests {
    use crate::load::{parse, parse_draft};

    fn text(metrics: &str) -> String {
        format!(
            "[cluster]\nname = \"c\"\n[agent]\nmetrics = \"{metrics}\"\n[[node]]\nname = \"a\"\n\
             host = \"10.0.0.1\"\n[[node]]\nname = \"b\"\nhost = \"10.0.0.2\"\n"
        )
    }

    #[test]
    fn a_port_alone_means_the_agents_own_address() {
        let own = "10.0.0.2".parse().ok();
        for (given, served) in [(":2377", "10.0.0.2:2377"), ("0.0.0.0:2377", "0.0.0.0:2377")] {
            let spec = parse_draft("/c.toml".as_ref(), &text(given)).unwrap().spec;
            assert_eq!(spec.running.metrics.unwrap().on(own).to_string(), served);
        }
    }

    #[test]
    fn the_address_of_one_host_is_rejected_unless_the_spec_is_already_stored() {
        assert!(parse_draft("/c.toml".as_ref(), &text("10.0.0.1:2377")).is_err());
        assert!(parse("/c.toml".as_ref(), &text("10.0.0.1:2377")).is_ok());
    }
}
