//! Checks every host and plans the work on it. Leaves nothing behind on any host.

use std::path::Path;

use futures::future::join_all;
use spec::tls::{HOSTS_DIR, bare};

use super::{
    Setup,
    agents::Agents,
    checks::{self, Failures, Findings},
    decide::{self, AgentState, Work},
    files::Upload,
    installed::Binaries,
    probe::{self, ProbeRequest},
    prober::Prober,
    programs::Programs,
    route,
    shell::Shell,
    survey::{Survey, survey},
    transfer::Transfer,
};
use crate::{
    connect::{old_agent, tunnel},
    environment::Environment,
    provision::enrol::tokens,
};

/// The inputs of an inspection.
pub(super) struct Inspection<'a> {
    pub(super) setup: Setup<'a>,
    pub(super) programs: &'a [Programs],
    pub(super) agents: &'a Agents<'a>,
    pub(super) environment: &'a Environment,
}

/// One host, and the plan for it.
pub(super) struct Host<'a> {
    pub(super) shell: Shell,
    pub(super) survey: Survey,
    /// `None` if the host must not be changed.
    pub(super) state: Option<AgentState>,
    /// This machine's programs for the host, if it has different ones.
    pub(super) programs: Option<&'a Programs>,
    /// The version of `programs`.
    pub(super) version: String,
    /// The newest control entry version that `programs` read.
    entry_version: u32,
    pub(super) work: Work,
    pub(super) binaries: Binaries,
    pub(super) transfer: Transfer<'a>,
    pub(super) findings: Findings,
    prober: Option<Prober>,
    unreachable: Option<Failures>,
}

impl Host<'_> {
    pub(super) fn name(&self) -> &str {
        &self.shell.host
    }

    pub(super) fn is_new(&self) -> bool {
        self.state == Some(AgentState::New)
    }

    fn fail(&mut self, problem: &dyn ToString) {
        self.findings.problems.push(problem.to_string());
        (self.state, self.prober) = (None, None);
    }
}

impl<'a> Inspection<'a> {
    /// Connects to one host at a time, so that the prompts of `ssh` do not mix.
    pub(super) async fn survey_all(&self, shells: Vec<Shell>) -> Vec<Host<'a>> {
        let mut hosts = Vec::new();
        for shell in shells {
            hosts.push(self.survey(shell).await);
        }
        hosts
    }

    /// Checks the hosts of [`Self::survey_all`], and plans their work.
    pub(super) async fn run(
        &self,
        mut hosts: Vec<Host<'a>>,
        uploads: &'a [Upload],
    ) -> Vec<Host<'a>> {
        for host in hosts.iter_mut().filter(|host| host.state.is_some() && self.is_target(host)) {
            let (Host { shell, survey, binaries, .. }, spec) = (&*host, self.setup.spec);
            let planned = Transfer::plan(spec, uploads, shell, survey, binaries, host.is_new());
            match Box::pin(planned).await {
                Ok(transfer) => host.transfer = transfer,
                Err(error) => host.fail(&error),
            }
            host.findings.warnings.append(&mut host.transfer.warnings);
            host.survey.needs_restart |= host.transfer.config.is_some();
        }
        let has_new = hosts.iter().any(|host| host.is_new() && self.is_target(host));
        for host in &mut hosts {
            if host.state.is_some() && (has_new || host.programs.is_some() && self.is_target(host))
            {
                self.start_probe(host).await;
            }
        }
        join_all(hosts.iter_mut().map(|host| self.measure(host))).await;
        if has_new {
            self.check_ports(&mut hosts).await;
        }
        join_all(hosts.iter_mut().filter_map(|host| Some(host.prober.as_mut()?.stop()))).await;
        for host in hosts.iter_mut().filter(|host| host.is_new() && self.is_target(host)) {
            let problem = route::check(self.setup.spec, host.name()).await;
            host.findings.problems.extend(problem);
        }
        hosts.iter_mut().for_each(|host| self.plan(host));
        Box::pin(self.check_downgrade(&mut hosts)).await;
        hosts
    }

    /// Refuses programs whose agent could not start, and would leave its node unsupervised.
    async fn check_downgrade(&self, hosts: &mut [Host<'_>]) {
        if !hosts.iter().any(|host| host.work.installs) {
            return;
        }
        let running = hosts.iter().filter(|host| host.survey.running.is_some() && !host.is_new());
        let versions = join_all(running.map(|host| self.agents.log_version(host.name()))).await;
        let log = versions.into_iter().flatten().max();
        for host in hosts.iter_mut().filter(|host| host.work.installs) {
            let (reads, spec) = (host.entry_version, self.setup.spec.entry_version);
            if let Some(refusal) = old_agent::refusal(host.name(), &host.version) {
                host.fail(&refusal.text);
            } else if let Some(problem) = decide::too_old(reads, log, spec) {
                host.fail(&problem);
            } else if log.is_none() && !host.is_new() && reads < control::ENTRY_VERSION {
                let text = "no agent reports whether these older programs can read the cluster's \
                    records (docs/guarantees/earlier-builds.md)";
                host.findings.warnings.push(text.to_owned());
            }
        }
    }

    /// Whether the host may be changed. The others only take part in the port checks.
    fn is_target(&self, host: &Host<'_>) -> bool {
        self.setup.only.is_none_or(|only| only == host.name())
    }

    async fn survey(&self, shell: Shell) -> Host<'a> {
        let pki = tokens::pki_dir(self.setup.spec);
        let certificate = pki.join(HOSTS_DIR).join(bare(&shell.host)).join("agent.pem");
        let surveyed = survey(&shell, &certificate).await;
        let mut host = Host {
            shell,
            survey: Survey::default(),
            state: None,
            programs: None,
            version: String::new(),
            entry_version: control::ENTRY_VERSION,
            work: Work::default(),
            binaries: Binaries::default(),
            transfer: Transfer::default(),
            findings: Findings::default(),
            prober: None,
            unreachable: None,
        };
        let classified = match surveyed {
            Ok(survey) => self.classify(&mut host, survey).await,
            Err(error) => Err(error.to_string()),
        };
        if let Err(problem) = classified {
            host.fail(&problem);
        }
        host
    }

    async fn classify(&self, host: &mut Host<'a>, survey: Survey) -> Result<(), String> {
        let spec = self.setup.spec;
        route::choose(spec, &host.shell, survey.running.is_some()).await;
        let answer = self.agents.dial(host.name()).await;
        let answer = answer.as_ref().map(drop).map_err(String::as_str);
        // The advice for an unreachable agent would mislead.
        if answer.is_err()
            && survey.running.is_some()
            && let Some(installed) = &survey.installed
            && let Some(refusal) = old_agent::refusal(host.name(), &installed.version)
        {
            return Err(refusal.text);
        }
        let can_enrol = tokens::enrols_hosts(spec);
        let mut state = decide::agent_state(host.name(), &survey, answer, can_enrol)?;
        // The certificates of a removed host are revoked.
        if can_enrol && self.setup.is_outside && self.is_target(host) {
            state = AgentState::New;
        }
        if self.setup.is_adoption && !survey.has_systemd {
            return Err(
                "`adopt --ssh` needs systemd. Set the agents up manually (docs/start/adopt.md)"
                    .to_owned(),
            );
        }
        match decide::select(&survey, self.programs) {
            Ok(programs) => {
                host.programs = Some(programs).filter(|it| !decide::is_current(&survey, it));
            }
            // A package for another architecture needs no programs from this machine.
            Err(_) if survey.installed.as_ref().is_some_and(|it| it.is_packaged && it.can_join) => {
            }
            Err(problem) => return Err(problem),
        }
        host.binaries = Binaries::list(spec, &host.shell).await.map_err(|it| it.to_string())?;
        (host.state, host.survey) = (Some(state), survey);
        Ok(())
    }

    async fn start_probe(&self, host: &mut Host<'_>) {
        let copy = host.programs.map(|programs| &programs.manager);
        match Prober::start(&host.shell, &host.survey.dir, copy).await {
            Ok(prober) => host.prober = Some(prober),
            Err(error) => host.fail(&error),
        }
    }

    /// Checks the clock and the space for the programs. On a new host, also checks the disks and
    /// starts listening on its ports.
    async fn measure(&self, host: &mut Host<'_>) {
        let (is_new, dir) = (host.is_new(), Path::new(&host.survey.dir));
        let mut request = ProbeRequest::default();
        if is_new {
            request = checks::request(self.setup.spec, host.name(), host.survey.running.is_some());
            request
                .files
                .retain(|file| host.transfer.copies.iter().all(|(it, _)| it.path != *file));
            if !self.is_target(host) {
                request = ProbeRequest { listen: request.listen, ..ProbeRequest::default() };
            }
            if self.setup.is_adoption {
                let port = format!(":{}", self.setup.spec.agent.port);
                request.listen.retain(|address| address.ends_with(&port));
            }
        }
        let Some(prober) = &mut host.prober else { return };
        let answers = async {
            let ahead_ms = prober.clock_ahead_ms(&*self.environment.clock).await?;
            let space = ProbeRequest { space: vec![dir.to_owned()], ..ProbeRequest::default() };
            let free = prober.ask(&space).await?.free_bytes.into_values().next();
            prober.ask(&request).await.map(|answer| (ahead_ms, free, answer))
        };
        let (ahead_ms, free, answer) = match answers.await {
            Ok(answers) => answers,
            Err(error) => return host.fail(&error),
        };
        host.findings.check_clock(ahead_ms, is_new);
        host.findings.check_host(&answer);
        let needed = host.programs.map_or(0, Programs::bytes);
        if free.is_some_and(|free| free < needed) {
            let (dir, mib) = (dir.display(), needed.div_ceil(1024 * 1024));
            host.findings
                .problems
                .push(format!("the programs need {mib} MiB in {dir}. Free some space"));
        }
        (host.version, host.entry_version) = (answer.version, answer.entry_version);
    }

    /// Checks each connection to or from a new host.
    async fn check_ports(&self, hosts: &mut [Host<'_>]) {
        let probed = || hosts.iter().filter(|host| host.prober.is_some());
        let of = |host: &Host<'_>| checks::addresses(self.setup.spec, host.name());
        let request =
            ProbeRequest { connect: probed().flat_map(of).collect(), ..ProbeRequest::default() };
        let from_here = |host: &Host<'_>| {
            let agent = checks::agent_address(self.setup.spec, host.name());
            checks::client_addresses(self.setup.spec, host.name()).into_iter().chain([agent])
        };
        let from_here: Vec<String> =
            probed().filter(|it| it.is_new()).flat_map(from_here).collect();
        let request = &request;
        let dials = hosts.iter_mut().map(|host| async move {
            let Some(prober) = &mut host.prober else { return };
            match prober.ask(request).await {
                Ok(answer) => host.unreachable = Some(answer.cannot_connect),
                Err(error) => host.fail(&error),
            }
        });
        let (here, _) = tokio::join!(probe::connect(&from_here), join_all(dials));
        let results = hosts.iter().filter_map(|host| {
            Some((host.name().to_owned(), host.is_new(), host.unreachable.clone()?))
        });
        let results: Vec<(String, bool, Failures)> = results.collect();
        for host in hosts {
            let Some(own) = host.unreachable.take() else { continue };
            let (name, is_new) = (host.name().to_owned(), host.is_new());
            let sources = results.iter().filter(|(_, is_source_new, _)| is_new || *is_source_new);
            let sources: Vec<_> = sources.map(|(name, _, it)| (name.as_str(), it)).collect();
            let all = checks::addresses(self.setup.spec, &name);
            let findings = &mut host.findings;
            findings.check_connectivity(&all, &own, &sources, true);
            let agent = checks::agent_address(self.setup.spec, &name);
            if here.contains_key(&agent) {
                tunnel::route(&agent, Some(&host.shell.user));
            }
            let clients = checks::client_addresses(self.setup.spec, &name).into_iter().collect();
            findings.check_connectivity(&clients, &own, &[("this machine", &here)], false);
            let unusable = own.iter().filter(|(address, _)| is_new && all.contains(*address));
            findings.problems.extend(unusable.map(|(address, error)| {
                format!("it cannot reach its own address {address}: {error}. Check its firewall, and the address in the spec")
            }));
        }
    }

    fn plan(&self, host: &mut Host<'_>) {
        if !self.is_target(host) && host.state.take().is_none() {
            // Another host may be down; replacing it is a reason to add one.
            host.findings.is_skipped = !host.findings.problems.is_empty();
            let problems = std::mem::take(&mut host.findings.problems).into_iter();
            host.findings.warnings.extend(problems.map(|it| format!("not checked: {it}")));
        }
        let Some(state) = host.state else { return };
        let offered = host.programs.map(|_| host.version.as_str());
        match decide::work(&host.survey, state, offered, self.setup.options.replace_programs) {
            Ok(work) => {
                host.findings.warnings.extend(work.warning.clone());
                if work.installs && host.survey.has_fapolicyd {
                    let text = "fapolicyd is running and may deny the new programs; add them to its \
                        trusted files afterwards (docs/hosts/hardened-hosts.md)";
                    host.findings.warnings.push(text.to_owned());
                }
                host.work = work;
            }
            Err(problem) => host.fail(&problem),
        }
    }
}
