//! Reviews and applies an edit of the spec's users.

use std::time::Duration;

use ops::{
    ca_archive,
    certificates::{self, Contact},
    connect::{self, old_agent},
    outcome::{FAILED, Failure, OK, Outcome, REFUSED},
    planning::{self, RenderedPlan},
    provision::ssh::{Setup, SshOptions},
    reporter::Reporter,
};
use spec::Loaded;

use crate::{
    edit_spec::{self, Base, EditArgs},
    ui::{Session, confirm, text::invocation_for},
};

/// While a member is down, an apply ends only at its time limit, and interrupting it would suspend
/// automatic repairs. It therefore gets just enough time to change the users.
const DEGRADED_TIMEOUT: Duration = Duration::from_secs(3);
/// The limit of the second apply, if the first has left some changes.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Change<'a> {
    pub(super) base: &'a Base,
    pub(super) after: &'a Loaded,
    pub(super) how: &'a EditArgs,
}

impl Change<'_> {
    pub(super) async fn dry_run(&self, session: &mut Session) -> Result<Outcome, Failure> {
        let (no_ssh, request) = (SshOptions::default(), &self.how.request);
        let setup = Setup::new(&self.after.spec, &no_ssh, &request.agent_options, request.output);
        let diff = self.base.diff(self.after, self.how);
        Box::pin(edit_spec::dry_run(&diff, self.after, setup, session)).await
    }

    /// Fails if the planner refuses the edit, or the operator declines it.
    pub(super) async fn review(&self, session: &mut Session) -> Result<(), Failure> {
        let (spec, options) = (&self.after.spec, &self.how.request.agent_options);
        if !self.how.no_apply {
            let plan = match self.plan(session).await {
                Ok(plan) => plan,
                Err(failure) => {
                    let mut agent = connect::require_agent(spec, options).await?;
                    return Err(old_agent::explain(&mut agent, spec, failure).await);
                }
            };
            if plan.refused {
                return Err(Failure::new(
                    REFUSED,
                    format!("{}\nnothing was written", plan.text_for(session.is_verbose())),
                ));
            }
            confirm::before_edit(self.after, options, session).await?;
        }
        Ok(())
    }

    /// Succeeds once the users match the spec, even if a member that is down keeps the apply from converging.
    pub(super) async fn apply(&self, session: &mut Session) -> Result<Outcome, Failure> {
        let request = &self.how.request;
        let is_degraded = self.plan(session).await?.view().only_awaits_nodes();
        let timeout = request.timeout.or_else(|| is_degraded.then_some(DEGRADED_TIMEOUT));
        session.withhold_failure();
        let applying = self.base.apply(self.after.clone(), self.how, timeout, session);
        let (mut ended, is_in_file) = Box::pin(applying).await?;
        let code = |ended: &Result<Outcome, Failure>| ended.as_ref().ok().map(|it| it.code());
        let mut is_complete =
            code(&ended) == Some(OK) || self.is_complete(session).await.unwrap_or(false);
        if !is_complete && timeout != request.timeout && code(&ended) == Some(FAILED) {
            session.withhold_failure();
            ended = Box::pin(self.retry(session)).await;
            is_complete = self.is_complete(session).await.unwrap_or(false);
        }
        let has_converged = code(&ended) == Some(OK);
        if !has_converged && is_complete {
            session.replace_failure("the users and roles match the spec", request.output);
            Box::pin(self.record_certificates(session)).await;
            let invocation = invocation_for(&request.spec.file, &request.agent_options);
            let status = invocation.complete(&vec!["status".to_owned()].into());
            session.error(&format!("A member needs attention. For details, run:\n  {status}"));
            return Ok(Outcome::Done);
        }
        session.release_failure(request.output);
        if is_in_file && !has_converged {
            let file = request.spec.file.display();
            session.error(&format!("{file} still contains this edit. `etcd-manager plan` shows any remaining steps, and the same command runs them"));
        }
        ended
    }

    async fn retry(&self, session: &mut Session) -> Result<Outcome, Failure> {
        let Self { after, how, .. } = *self;
        let mut agent = connect::require_agent(&after.spec, &how.request.agent_options).await?;
        let applied = connect::applied_spec(&mut agent, "").await?;
        let recorded = applied.filter(|it| it.text == after.text);
        let recorded = recorded.map(|it| Base::applied(after.clone(), it.revision));
        let base = recorded.as_ref().unwrap_or(self.base);
        Box::pin(base.apply(after.clone(), how, Some(RETRY_TIMEOUT), session)).await?.0
    }

    /// An apply does this only if it converges. Other workstations can revoke only recorded certificates.
    async fn record_certificates(&self, session: &mut Session) {
        let spec = &self.after.spec;
        if let Some(mut agent) = connect::find_agent(spec, &self.how.request.agent_options).await {
            Box::pin(certificates::register(&mut agent, &spec.source, Contact::Changing, session))
                .await;
            Box::pin(ca_archive::send::update(&mut agent, spec, session)).await;
        }
    }

    async fn plan(&self, session: &Session) -> Result<RenderedPlan, Failure> {
        let options = &self.how.request.agent_options;
        Box::pin(planning::plan_of(self.after, options, &session.environment)).await
    }

    async fn is_complete(&self, session: &Session) -> Result<bool, Failure> {
        let mut agent =
            connect::require_agent(&self.after.spec, &self.how.request.agent_options).await?;
        let applied = connect::applied_spec(&mut agent, "").await?;
        // Without a quorum, the plan has no changes of users either.
        super::list::fetch(&mut agent).await?;
        let plan = self.plan(session).await?.view();
        Ok(applied.is_some_and(|it| it.text == self.after.text)
            && plan.only_awaits_nodes()
            && plan.account_changes().next().is_none())
    }
}
