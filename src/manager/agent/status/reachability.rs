//! Statements and advice about hosts that the reporting agent cannot reach. Such hosts may be
//! serving (R21). Pure.

use host::problem::{AdvisedCommand, Area, Precondition, ProblemCode, Remedy};

use crate::status::{StatusReport, problems};

impl StatusReport {
    /// Whether no quorum was observed, but the voters of unknown health could complete one.
    #[must_use]
    pub fn is_quorum_unknown(&self) -> bool {
        let unknown = self.unknown_voters();
        self.quorum.tolerance < 0
            && unknown > 0
            && self.quorum.healthy + unknown > self.quorum.voters / 2
    }

    pub(super) fn is_on_unreachable_host(&self, node: &str) -> bool {
        let host = self.members.iter().find(|it| it.name == node).and_then(|it| it.host.as_ref());
        self.hosts.iter().any(|it| !it.answers && host == Some(&it.host))
    }

    /// The headline for a negative tolerance.
    #[must_use]
    pub fn no_quorum_label(&self) -> &'static str {
        if self.is_quorum_unknown() { "QUORUM UNKNOWN" } else { "NO QUORUM" }
    }

    /// The observation behind `control_quorum_lost`, if that is true.
    #[must_use]
    pub fn control_fault(&self) -> Option<String> {
        let unreachable = self.hosts.iter().filter(|host| !host.answers).count();
        let text = if unreachable > 0 && unreachable * 2 >= self.hosts.len() {
            format!("the agent on {} cannot reach a majority", self.agent.host)
        } else {
            "the agents have no quorum".to_owned()
        };
        self.control_quorum_lost.then_some(text)
    }

    /// Records that the agents of these unreachable hosts answer the command, and corrects the advice.
    pub fn record_answering(&mut self, hosts: &[String]) {
        for host in &mut self.hosts {
            host.answers_client = hosts.contains(&host.host);
        }
        self.replace_problems(|code| code.area() == Area::Agents, problems::of_agents(self));
        if let Some(remedy) = self.connection_remedy() {
            let text = format!("{remedy}. To check the routes, ports and certificates, run");
            self.set_next(
                Remedy::run(text, AdvisedCommand::Doctor).only_if(Precondition::ProblemLasts),
            );
        }
    }

    /// The next step if hosts are cut off, unless other advice comes first.
    pub(crate) fn connection_remedy(&self) -> Option<String> {
        let answering = self.hosts.iter().filter(|it| it.answers_client && !it.lost);
        let hosts: Vec<&str> = answering.map(|it| it.host.as_str()).collect();
        // Advice that treats a host as lost never has a command, because it needs a decision.
        let has_command = self.advice.as_ref().is_some_and(|it| it.command.is_some());
        let is_about_data =
            self.next.as_ref().is_some_and(|it| it.only_if == Some(Precondition::DataIsGivenUp));
        let has_other_cause = self.readdressing
            || self.has(&ProblemCode::ClusterReplaced)
            || expired_certificate(self).is_some();
        if hosts.is_empty() || has_command || is_about_data || has_other_cause {
            return None;
        }
        let cut_off =
            if self.control_quorum_lost { self.agent.host.clone() } else { hosts.join(", ") };
        let repair = format!("repair the connections between {cut_off} and the other hosts");
        Some(lookup_remedy(self).map_or(repair, str::to_owned))
    }
}

/// The remedy if this agent has lost its quorum, and a certificate that it needs has expired.
pub(super) fn expired_certificate(report: &StatusReport) -> Option<Remedy> {
    let mut certificates = report.hosts.iter().flat_map(|host| &host.certificate);
    let file = &certificates.find(|it| it.days_left.is_some_and(|days| days < 0))?.file;
    let text = format!(
        "replace the expired certificate in {file}; the unreachable hosts may be running. If the CA has expired, follow docs/access/certificates.md#replace-an-expired-ca"
    );
    report.control_quorum_lost.then(|| Remedy::manual(text))
}

/// The silent hosts whose agents were older than 1.3 when they last announced themselves.
pub(crate) fn outdated_hosts(report: &StatusReport) -> Option<String> {
    let is_old = |version| (1..control::ENTRY_VERSION_LEAST).contains(&version);
    let hosts = report.hosts.iter().filter(|it| !it.answers && is_old(it.entry_version));
    let hosts: Vec<&str> = hosts.map(|it| &*it.host).collect();
    (!hosts.is_empty()).then(|| hosts.join(", "))
}

/// Puts the upgrade before a remedy for unreachable hosts, because a refused agent may be running.
pub(super) fn upgrade_first(report: &StatusReport, remedy: Remedy) -> Remedy {
    let Some(hosts) = outdated_hosts(report) else { return remedy };
    let text = format!(
        "upgrade etcd-manager on {hosts} and restart it, because agents older than 1.3 are refused. If that does not help: {}",
        remedy.text
    );
    Remedy { text, ..remedy }
}

/// The remedy if the system's resolver failed for a host.
fn lookup_remedy(report: &StatusReport) -> Option<&'static str> {
    let mut reasons = report.hosts.iter().filter_map(|host| host.reason.as_deref());
    reasons.any(|reason| reason.contains("failed to lookup address")).then_some(
        "fix name resolution on the hosts (/etc/resolv.conf or /etc/hosts); the unreachable ones may be running",
    )
}

pub(super) fn unless_lost(report: &StatusReport, lost: Vec<String>) -> Remedy {
    let first = lookup_remedy(report).unwrap_or(if report.control_quorum_lost {
        "bring back or reconnect the unreachable hosts and start their agents. Reinstalled hosts need `control recover`; follow docs/operations/recovery.md#if-most-hosts-were-reinstalled"
    } else {
        "bring back or reconnect the unreachable hosts and start their agents; `etcd-manager apply` enrols a reinstalled host"
    });
    let text = format!("{first}. Only if they are permanently lost, run");
    Remedy::run(text, AdvisedCommand::Recover { lost }).only_if(Precondition::HostIsLost)
}

pub(super) fn without_control_group(report: &StatusReport) -> Remedy {
    let unreachable = report.hosts.iter().filter(|host| !host.answers);
    let unreachable: Vec<&String> = unreachable.map(|host| &host.host).collect();
    let other_leads = report
        .hosts
        .iter()
        .any(|it| it.role == host::RaftRole::Leader && it.host != report.agent.host);
    if unreachable.is_empty() && other_leads {
        return Remedy::manual(format!(
            "the other agents have a leader, but their calls do not reach this host. Check its firewall, and that it still has the address {}. If the address has changed, follow docs/changes/addresses.md",
            report.agent.host
        ));
    }
    if unreachable.is_empty() {
        return Remedy::run(
            "all agents are reachable, but have no quorum. Unless they have just started, recover the control group",
            AdvisedCommand::RecoverControlGroup,
        );
    }
    // The reachable voters are too few for the observed quorum, so unreachable ones serve.
    if report.quorum.tolerance >= 0 && report.quorum.healthy <= report.quorum.voters / 2 {
        return Remedy::manual(lookup_remedy(report).unwrap_or(
            "the members still have a quorum. Start or reconnect the unreachable agents; `etcd-manager apply` enrols a reinstalled host",
        ));
    }
    // One node identifies its host.
    let names = unreachable.into_iter().map(|host| {
        let member = report.members.iter().find(|member| member.host.as_ref() == Some(host));
        member.map_or(host, |member| &member.name).clone()
    });
    unless_lost(report, names.collect())
}
