//! What the stages of `offboard` share: its options, the cluster's files, and a way to run a command.

use agent::UserRow;
use futures::future::LocalBoxFuture;
use ops::{
    ca_archive::send,
    connect::{
        self,
        options::{AgentOptions, TlsOptions},
    },
    environment::Environment,
    outcome::{Failure, OK, Outcome},
    reporter::Reporter,
};
use pki::store::Store;
use spec::Loaded;
use tonic::transport::Channel;
use wire::agentpb::{
    CertificatesRequest, OffboardingNotice, UsersRequest, agent_client::AgentClient,
};

use super::Offboard;
use crate::{
    certificates::locate::{PkiDirArgs, PkiLocation},
    ui::Session,
};

/// Runs a command line without the program's name.
pub(crate) type RunStep =
    for<'a> fn(Vec<String>, &'a mut Session) -> LocalBoxFuture<'a, Result<Outcome, Failure>>;

pub(super) struct Job<'a> {
    pub(super) arguments: &'a Offboard,
    pub(super) environment: &'a Environment,
    pub(super) session: &'a mut Session,
    run_step: RunStep,
}

impl<'a> Job<'a> {
    pub(super) fn new(
        arguments: &'a Offboard,
        run_step: RunStep,
        environment: &'a Environment,
        session: &'a mut Session,
    ) -> Result<Self, Failure> {
        session.is_step = true;
        let job = Self { arguments, environment, session, run_step };
        job.store().map(drop)?;
        Ok(job)
    }

    /// Reads the spec file again, because most steps edit it.
    pub(super) fn spec(&self) -> Result<Loaded, Failure> {
        Ok(spec::load(&self.arguments.spec.file)?)
    }

    pub(super) fn stores_ca(&self) -> Result<bool, Failure> {
        Ok(send::is_enabled(&self.spec()?.spec))
    }

    pub(super) fn found(&self) -> Result<PkiLocation, Failure> {
        let (spec, context) =
            (Some(self.arguments.spec.file.clone()), self.arguments.context.clone());
        PkiDirArgs { dir: None, spec, context }.find()
    }

    /// Locks the PKI directory, so the result must be dropped before the next step.
    pub(super) fn store(&self) -> Result<Store, Failure> {
        self.found()?.open(self.environment)
    }

    pub(super) async fn agent(&self) -> Result<AgentClient<Channel>, Failure> {
        let tls = TlsOptions { context: self.arguments.context.clone(), ..TlsOptions::default() };
        Box::pin(connect::require_agent(&self.spec()?.spec, &AgentOptions { agent: None, tls }))
            .await
    }

    /// The users that etcd has, although the spec does not declare them.
    pub(super) async fn undeclared_users(&self) -> Result<Vec<String>, Failure> {
        let answer = self.agent().await?.users(UsersRequest {}).await?.into_inner();
        let list: agent::UserList =
            serde_json::from_str(&answer.json).map_err(std::io::Error::from)?;
        let is_undeclared = |user: &UserRow| user.exists && user.login.is_none();
        Ok(list.users.into_iter().filter(is_undeclared).map(|user| user.name).collect())
    }

    /// Has the agents record the run, so that `status` warns of it on every machine.
    pub(super) async fn announce(&self, is_finished: bool) -> Result<(), Failure> {
        let name = self.arguments.name.clone().unwrap_or_default();
        let offboarding = Some(OffboardingNotice { name, is_finished });
        let request =
            CertificatesRequest { issued: "[]".to_owned(), offboarding, ..Default::default() };
        self.agent().await?.certificates(request).await?;
        Ok(())
    }

    /// The options that select the cluster, unless they have their defaults.
    pub(super) fn selection(&self) -> Vec<String> {
        let file = Some(self.arguments.spec.file.display().to_string())
            .filter(|it| it != connect::DEFAULT);
        let options = [("--file", file), ("--context", self.arguments.context.clone())];
        options
            .into_iter()
            .filter_map(|(name, value)| Some([name.to_owned(), value?]))
            .flatten()
            .collect()
    }

    /// Announces and runs a command, and fails unless it succeeds.
    pub(super) async fn step(&mut self, words: &[&str]) -> Result<(), Failure> {
        let shown = Vec::from_iter(words.iter().map(|it| base::shell::word(it))).join(" ");
        self.session.line(&format!("\n==> etcd-manager {shown}"));
        let words = words.iter().map(|&it| it.to_owned()).chain(self.selection()).collect();
        match (self.run_step)(words, self.session).await?.code() {
            OK => Ok(()),
            code => Err(Failure::new(code, format!("`etcd-manager {shown}` has not finished"))),
        }
    }
}
