//! `uninstall`: checks all hosts, asks for confirmation, and then has a temporary copy of this
//! program uninstall each one.

use std::path::Path;

use agent::StatusReport;
use host::problem::ProblemCode;
use spec::tls::bare;

use super::{
    SshOptions, decide,
    probe::ProbeRequest,
    prober::Prober,
    programs::Programs,
    read_programs,
    shell::{SCRIPT_MAX, Shell},
    survey::survey,
};
use crate::{
    connect::{self, options::AgentOptions},
    consent::repeated,
    environment::Environment,
    outcome::{Failure, Outcome, REFUSED},
    provision::{
        enrol::tokens,
        uninstall::{HOW_TO_LEAVE, UninstallRequest, secrets::Secret},
        workstation::copies_of,
    },
    session::Session,
};

const KEPT: &str =
    "Data, archives, backups, logs, other files from --copy and the nodes' user are kept.";

/// The arguments of `uninstall`.
#[derive(Debug)]
pub struct Removal<'a> {
    pub hosts: &'a [String],
    pub options: &'a SshOptions,
    /// This and `agent_options` select the cluster that is asked about the hosts, if any.
    pub file: &'a Path,
    pub agent_options: &'a AgentOptions,
    pub is_dry_run: bool,
}

/// A host that has passed the checks.
struct Checked {
    prober: Prober,
    request: UninstallRequest,
    steps: Vec<String>,
}

impl Removal<'_> {
    pub async fn run(&self, session: &mut Session) -> Result<Outcome, Failure> {
        let programs = read_programs(self.options, &session.environment)?;
        let cluster = Box::pin(self.cluster()).await;
        let secrets = Box::pin(self.secrets(cluster.is_some(), &session.environment)).await;
        if secrets.is_none() {
            session.warning("no spec was found, so any backup key and store credentials stay on the hosts. To delete them, pass --file");
        }
        let secrets = secrets.unwrap_or_default();
        let (mut hosts, mut problems) = (Vec::new(), String::new());
        for host in self.hosts {
            let (user, may_prompt) =
                (self.options.ssh.clone().unwrap_or_default(), session.can_ask());
            let shell = Shell { user, host: tokens::normal(host)?, may_prompt };
            match Box::pin(check(&shell, &programs, cluster.as_ref(), &secrets)).await {
                Ok(checked) => hosts.push((host, checked)),
                Err(problem) => problems.extend([host, ": ", &problem, "\n"]),
            }
        }
        let result = if problems.is_empty() {
            self.execute(&mut hosts, session).await
        } else {
            Err(Failure::new(REFUSED, format!("{problems}no host was changed")))
        };
        for (_, checked) in &mut hosts {
            checked.prober.stop().await;
        }
        result
    }

    /// The status of the selected cluster, if that exists and answers.
    async fn cluster(&self) -> Option<StatusReport> {
        let mut agent = connect::agent_for(self.file, self.agent_options).await.ok()?;
        connect::status(&mut agent).await.ok().filter(|it| it.uuid.is_some() && !it.removed)
    }

    /// The secrets of the selected spec, if there is one.
    async fn secrets(&self, continues: bool, environment: &Environment) -> Option<Vec<Secret>> {
        let (spec, _) = connect::spec_or_applied(self.file, self.agent_options).await.ok()?;
        Some(Secret::all(&spec, copies_of(&spec).ok().as_ref(), continues, &*environment.disk))
    }

    async fn execute(
        &self,
        hosts: &mut [(&String, Checked)],
        session: &mut Session,
    ) -> Result<Outcome, Failure> {
        for (host, Checked { steps, .. }) in &*hosts {
            let text = if steps.is_empty() { "nothing is installed" } else { &steps.join("\n  ") };
            session.line(&format!("{host}:\n  {text}"));
        }
        session.line(KEPT);
        if self.is_dry_run || hosts.iter().all(|(_, checked)| checked.steps.is_empty()) {
            return Ok(Outcome::Done);
        }
        if !session.assumes_yes() && !session.confirm("Uninstall?")? {
            let command = repeated(&["--yes"]);
            let text =
                format!("no host was changed. To uninstall without a prompt, run:\n  {command}");
            return Err(Failure::new(REFUSED, text));
        }
        for (host, Checked { prober, request, .. }) in hosts {
            request.is_dry_run = false;
            ask(prober, request).await.map_err(|cause| {
                Failure::failed(format!(
                    "{host}: {cause}\nStopped at this host. Fix the cause, then run the same command again to resume"
                ))
            })?;
            session.line(&format!("{host}: uninstalled"));
        }
        Ok(Outcome::Done)
    }
}

async fn check(
    shell: &Shell,
    programs: &[Programs],
    cluster: Option<&StatusReport>,
    secrets: &[Secret],
) -> Result<Checked, String> {
    let survey = survey(shell, Path::new(tokens::PKI_DIR)).await.map_err(|it| it.to_string())?;
    // A member that has lost its state does not know that it is one.
    let name = survey.configured_as.as_ref().unwrap_or(&shell.host);
    if let Some(StatusReport { cluster, hosts, .. }) = cluster
        && hosts.iter().any(|it| bare(&it.host).eq_ignore_ascii_case(bare(name)))
    {
        return Err(format!("it is still a host of cluster {cluster}\n{HOW_TO_LEAVE}"));
    }
    let is_settled = |report: &&StatusReport| {
        !report.control_quorum_lost && report.converged && !report.has(&ProblemCode::HostLeaving)
    };
    let outside_of = cluster.filter(is_settled).and_then(|report| report.uuid.clone());
    let (directory, host) = ((&survey.dir).into(), shell.host.clone());
    let secrets = secrets.to_vec();
    let request =
        UninstallRequest { programs: directory, host, outside_of, secrets, is_dry_run: true };
    let manager = &decide::select(&survey, programs)?.manager;
    let prober = Prober::start(shell, &survey.dir, Some(manager)).await;
    let mut prober = prober.map_err(|error| error.to_string())?;
    let problem = match ask(&mut prober, &request).await {
        Ok(_) if survey.installed.is_some_and(|it| it.is_packaged) => {
            "a package owns its programs. Remove the package, then run this command again to delete the host's keys".to_owned()
        }
        Ok(steps) => return Ok(Checked { prober, request, steps }),
        Err(problem) => problem,
    };
    prober.stop().await;
    Err(problem)
}

async fn ask(prober: &mut Prober, request: &UninstallRequest) -> Result<Vec<String>, String> {
    let request = ProbeRequest { uninstall: Some(request.clone()), ..ProbeRequest::default() };
    let answer = prober.ask_within(&request, SCRIPT_MAX).await.map_err(|it| it.to_string())?;
    answer.uninstalled.ok_or("the build in --programs cannot uninstall. Use a newer one")?
}
