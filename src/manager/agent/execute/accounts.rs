//! Executes a change of users and roles, and retries it across an election.

use client::Advice;
use plan::AccountChange;
use tokio::time::{Duration, Instant};

use crate::{
    accounts::{
        change,
        read::{AccountError, connect},
    },
    execute::{Step, error::StepError},
    hosts,
};

const RETRY_MAX: Duration = Duration::from_secs(30);

impl Step<'_> {
    pub(crate) async fn change_accounts(
        &self,
        change: &AccountChange,
    ) -> Result<String, StepError> {
        let limit = Instant::now() + RETRY_MAX;
        loop {
            let observation = hosts::observe(self.cluster, self.spec).await;
            let result = match connect(self.cluster, self.spec, &observation) {
                Ok(client) => {
                    Box::pin(change::apply(self.cluster, self.spec, &client, change)).await
                }
                Err(error) => Err(error),
            };
            let reason = match result {
                Ok(()) => return Ok("done".to_owned()),
                Err(AccountError::Call(error)) if error.advice() != Advice::Correct => {
                    error.to_string()
                }
                Err(error @ AccountError::NoMember) => error.to_string(),
                Err(error) => return Err(StepError::Accounts(Box::new(error))),
            };
            self.pause_until(limit, reason).await?;
        }
    }
}
