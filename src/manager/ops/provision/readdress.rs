//! `readdress`: moves a cluster whose hosts have lost their old addresses. Each run reads its progress
//! from the hosts, so an interrupted run resumes. See
//! docs/internals/decisions/0041-addresses-change-through-a-recovery.md.

mod compare;
pub mod on_host;
mod rebuild;

use std::{sync::Arc, time::Duration};

use agent::AddressChange;
use pki::store::{AUTHORITY, GET_CA, Store, leaf};
use serde::de::DeserializeOwned;
use spec::{ClusterSpec, Loaded, tls::names_of_host};

use self::on_host::{PREFIX, Step, Survey};
use super::{enrol::ledger::Ledger, ssh::remote::Login};
use crate::{
    connect::{
        self, HeldSpec,
        context::{self, Context},
        options::AgentOptions,
    },
    environment::Environment,
    outcome::{Failure, OK, Outcome, REFUSED},
    session::Session,
};

/// A change of addresses that has passed all checks.
#[derive(Debug)]
pub struct Readdress<'a> {
    spec: &'a ClusterSpec,
    options: &'a AgentOptions,
    environment: Arc<Environment>,
    login: Login,
    /// The hosts by their new names.
    hosts: Vec<(String, Survey)>,
    change: AddressChange,
    /// The spec with the old addresses, or `None` if an earlier run has replaced it.
    pub old: Option<Loaded>,
}

async fn call<T: DeserializeOwned>(login: &Login, host: &str, step: &Step) -> Result<T, Failure> {
    let input = serde_json::json!(step).to_string();
    let output = login.run(host, &["readdress", "--on-host"], input.as_bytes()).await?;
    let line = output.lines().find_map(|line| line.strip_prefix(PREFIX)).unwrap_or_default();
    let answer: Result<T, String> = serde_json::from_str(line)
        .map_err(|error| Failure::failed(format!("{host}: cannot parse its answer: {error}")))?;
    answer.map_err(|cause| refused(format!("{host}: {cause}")))
}

fn refused(text: String) -> Failure {
    Failure::new(REFUSED, text)
}

impl<'a> Readdress<'a> {
    /// Checks the edited spec against every host. Changes nothing.
    pub async fn check(
        new: &'a Loaded,
        user: &str,
        options: &'a AgentOptions,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        let environment = session.environment();
        let (spec, login) =
            (&new.spec, Login { user: user.to_owned(), may_prompt: session.can_ask() });
        session.line("checking the hosts over SSH ...");
        let mut hosts = Vec::new();
        for host in HeldSpec::of(spec, 0).hosts {
            let survey: Survey = call(&login, &host, &Step::Survey).await?;
            hosts.push((host, survey));
        }
        let newest = hosts.iter().map(|(_, it)| it).max_by_key(|it| (it.revision, it.epoch));
        let newest = newest.ok_or_else(|| Failure::failed("the spec has no nodes"))?;
        let applied = spec::parse(newest.source.as_ref(), &newest.text)?;
        let is_committed = |it: &AddressChange| it.text == new.text && newest.text == new.text;
        if let Some(change) = newest.change.clone().filter(is_committed) {
            return Ok(Self { spec, options, environment, login, hosts, change, old: None });
        }
        let change = AddressChange {
            cluster: newest.cluster,
            epoch: newest.epoch,
            revision: newest.revision,
            hosts: compare::moves(&applied.spec, spec).map_err(|it| refused(it.to_string()))?,
            text: new.text.clone(),
            source: crate::planning::source(new),
        };
        // A host that keeps its name switches first, because the leader waits only for new names.
        hosts.sort_by_key(|(host, _)| change.hosts.values().any(|new| new == host));
        let abandoned = compare::abandoned(&applied.spec, spec);
        let checked = Self { spec, options, environment, login, hosts, change, old: Some(applied) };
        checked.check_hosts(&abandoned).await?;
        Ok(checked)
    }

    fn old_name<'b>(&'b self, host: &'b String) -> &'b String {
        self.change.hosts.iter().find(|(_, new)| *new == host).map_or(host, |(old, _)| old)
    }

    async fn check_hosts(&self, abandoned: &[String]) -> Result<(), Failure> {
        for (host, survey) in &self.hosts {
            let (old, [installed, running]) = (self.old_name(host), &survey.builds);
            let problem = if survey.cluster != self.change.cluster {
                "it does not belong to the same cluster as the other hosts".to_owned()
            } else if ![old, host].contains(&&survey.host) {
                format!(
                    "this machine was {}, but the spec gives it the nodes of {old}",
                    survey.host
                )
            } else if installed != running {
                format!(
                    "its agent runs version {running}, but {installed} is installed; restart the agent"
                )
            } else {
                continue;
            };
            return Err(refused(format!("{host}: {problem}")));
        }
        if self.hosts.iter().any(|(_, survey)| survey.has_issuer) {
            self.store()?.signing_authority()?;
        }
        on_host::check_silent(abandoned).await.map_err(|failure| refused(failure.text))?;
        for (host, _) in &self.hosts {
            let step = Step::Check {
                host: host.clone(),
                change: self.change.clone(),
                old: abandoned.to_vec(),
            };
            call::<()>(&self.login, host, &step).await?;
        }
        Ok(())
    }

    /// The cluster's context, whether it has the old addresses or the new ones.
    fn context(&self) -> Option<Context> {
        let mut specs = self.old.iter().map(|old| &old.spec).chain([self.spec]);
        specs.find_map(|spec| connect::context_of(spec, &self.options.tls).ok().flatten())
    }

    /// Opens the PKI directory whose CA has signed the hosts' issuers.
    fn store(&self) -> Result<Store, Failure> {
        let next_to_spec = Some(self.spec.source.with_file_name("pki"));
        let dirs = [self.context().and_then(|it| it.pki), next_to_spec, self.spec.pki.clone()];
        for dir in dirs.into_iter().flatten().filter(|dir| dir.join(AUTHORITY).is_dir()) {
            let store = Store::open(self.environment.disk.clone(), &dir, &*self.environment.clock)?;
            if self.hosts.iter().any(|(host, _)| store.issuer_file(self.old_name(host)).exists()) {
                return Ok(store);
            }
        }
        Err(refused(format!("the hosts need new certificates, but the CA is not here\n{GET_CA}")))
    }

    /// Returns a host's new issuer and the CA bundle. Names that an operator has added are kept.
    async fn sign(&self, host: &String, old: &ClusterSpec) -> Result<(String, String), Failure> {
        let request: String =
            call(&self.login, host, &Step::Request { host: host.clone() }).await?;
        let (store, before) = (self.store()?, self.old_name(host));
        let obsolete = names_of_host(old, before).unwrap_or_default();
        let mut names = leaf(&store.issuer_file(before)).map_or_default(|it| it.names());
        names.retain(|name| !obsolete.contains(name));
        names.extend(names_of_host(self.spec, host).unwrap_or_default());
        let issuer = store.sign_issuer(&request, host, &names)?;
        let ledger = Ledger { pki: store.dir.clone() };
        if ledger.is_in_use() {
            ledger.update(&*self.environment.disk, host, super::enrol::ledger::Record::close)?;
        }
        Ok((issuer, store.trusted()?))
    }

    async fn switch_hosts(&self, old: &ClusterSpec, session: &mut Session) -> Result<(), Failure> {
        if let Some(context) = self.context() {
            context::set_agents(&context, &HeldSpec::of(self.spec, 0).addresses());
        }
        for (host, survey) in &self.hosts {
            let signed = if survey.has_issuer { Some(self.sign(host, old).await?) } else { None };
            let issued = if signed.is_some() { "issued certificates and " } else { "" };
            let step = Step::Switch { host: host.clone(), change: self.change.clone(), signed };
            call::<()>(&self.login, host, &step).await?;
            session.line(&format!("{host}: {issued}updated agent.toml"));
        }
        Ok(())
    }

    /// Moves the agents, and then the members. `timeout` limits the wait for the recovery.
    pub async fn run(&self, timeout: Duration, session: &mut Session) -> Result<Outcome, Failure> {
        if let Some(old) = &self.old {
            self.switch_hosts(&old.spec, session).await.map_err(
                |Failure { code, text, .. }| {
                    Failure::new(
                        code,
                        format!("{text}\nTo resume, fix the cause and run the same command again"),
                    )
                },
            )?;
        }
        if self.context().is_some_and(|it| it.ssh.is_none())
            && let Some(change) = self.login.choose_routes(self.spec, &self.options.tls).await?
        {
            session.line(&change);
        }
        session.line("waiting for the agents at their new addresses ...");
        let mut agent = rebuild::await_agents(self.spec, &self.change, self.options).await?;
        let outcome = rebuild::recover(&mut agent, &self.change, timeout, session).await?;
        for (old, host) in self.change.hosts.iter().filter(|_| outcome.code() == OK) {
            let step = Step::DeleteKeys { old: old.clone() };
            if let Err(Failure { text, .. }) = call::<()>(&self.login, host, &step).await {
                session.warning(&format!(
                    "{text}. To delete its old keys, run the same command again"
                ));
            }
        }
        Ok(outcome)
    }
}
