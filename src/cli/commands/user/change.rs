//! Reviews and applies an edit of the spec's users.

use ops::{
    connect::{self, old_agent},
    environment::Environment,
    outcome::{Failure, OK, Outcome, REFUSED},
    planning,
    provision::ssh::{Setup, SshOptions},
    reporter::Reporter,
};
use spec::Loaded;

use crate::{
    edit_spec::{self, Base, EditArgs},
    ui::{Ui, confirm},
};

pub(super) struct Change<'a> {
    pub(super) base: &'a Base,
    pub(super) after: &'a Loaded,
    pub(super) how: &'a EditArgs,
    pub(super) environment: &'a Environment,
}

impl Change<'_> {
    pub(super) async fn dry_run(&self, ui: &mut Ui) -> Result<Outcome, Failure> {
        let (no_ssh, request) = (SshOptions::default(), &self.how.request);
        let setup = Setup::new(&self.after.spec, &no_ssh, &request.agent_options, request.output);
        let diff = self.base.diff(self.after, self.how);
        Box::pin(edit_spec::dry_run(&diff, self.after, setup, self.environment, ui)).await
    }

    /// Writes the edit, unless the planner refuses it or the operator declines.
    pub(super) async fn save(&self, ui: &mut Ui) -> Result<(), Failure> {
        let (spec, options) = (&self.after.spec, &self.how.request.agent_options);
        if !self.how.no_apply {
            let plan =
                match Box::pin(planning::plan_of(self.after, options, self.environment)).await {
                    Ok(plan) => plan,
                    Err(failure) => {
                        let mut agent = connect::require_agent(spec, options).await?;
                        return Err(old_agent::explain(&mut agent, spec, failure).await);
                    }
                };
            if plan.refused {
                return Err(Failure::new(
                    REFUSED,
                    format!("{}\nnothing was written", plan.text_for(ui)),
                ));
            }
            confirm::before_edit(self.after, options, ui).await?;
        }
        self.base.save(self.after, self.how, ui)
    }

    pub(super) async fn apply(&self, ui: &mut Ui) -> Result<Outcome, Failure> {
        let applying = self.base.apply(self.after.clone(), self.how, self.environment, ui);
        let (ended, is_in_file) = Box::pin(applying).await?;
        if is_in_file && !ended.as_ref().is_ok_and(|outcome| outcome.code() == OK) {
            let file = self.how.request.spec.file.display();
            ui.error(&format!("{file} still contains this edit. `etcd-manager plan` shows any remaining steps, and the same command runs them"));
        }
        ended
    }
}
