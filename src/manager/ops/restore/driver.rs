//! The sequence of every restore and migration. A [`Source`] supplies the steps that depend on where
//! the data comes from.

use tonic::transport::Channel;
use wire::agentpb::{agent_client::AgentClient, progress::Outcome as Verdict};

use super::{
    access,
    admission::Earlier,
    destination::Destination,
    staging::{Staged, Staging},
    upload::{self, Link},
};
use crate::{
    outcome::{Failure, HELD, OK, Outcome},
    session::Session,
};

const INTERRUPTED: &str =
    "interrupted before anything was restored; run the same command to resume";

pub(crate) trait Source {
    /// What the review hands to the later steps.
    type Reviewed;

    /// Looks for an earlier restore, selects and reads the data, and checks the target.
    async fn review(&mut self, session: &mut Session) -> Result<Review<Self::Reviewed>, Failure>;

    /// Asks the operator, and sets up the hosts that have no agent yet.
    async fn begin(
        &mut self,
        reviewed: &mut Self::Reviewed,
        session: &mut Session,
    ) -> Result<Link, Failure>;

    /// Gives the snapshot to the agent. The cluster exists, and a new one is still closed to clients.
    async fn stage(
        &mut self,
        reviewed: Self::Reviewed,
        staging: &mut Staging,
        session: &mut Session,
    ) -> Result<Staged, Failure>;

    /// Runs once the cluster serves the restored data.
    async fn finish(
        &mut self,
        agent: &mut AgentClient<Channel>,
        session: &mut Session,
    ) -> Result<(), Failure>;
}

pub(crate) enum Review<T> {
    /// This restore must be concluded instead of starting another.
    Earlier(Box<Earlier>),
    Passed {
        reviewed: T,
        /// Whether the cluster has yet to be formed.
        is_new: bool,
        /// The last line of a dry run.
        verdict: &'static str,
    },
}

pub(crate) enum Ending {
    DryRun(Option<&'static str>),
    Resumed(Box<Earlier>, Outcome),
    Performed(Outcome),
}

/// No node stops, and no host is set up, until the review has passed and the operator has confirmed.
pub(crate) async fn drive(
    source: &mut impl Source,
    destination: Destination<'_>,
    session: &mut Session,
) -> Result<Ending, Failure> {
    let is_dry_run = destination.is_dry_run;
    let (mut reviewed, is_new) = match Box::pin(source.review(session)).await? {
        Review::Earlier(_) if is_dry_run => return Ok(Ending::DryRun(None)),
        Review::Earlier(earlier) => return resume(source, earlier, destination, session).await,
        Review::Passed { verdict, .. } if is_dry_run => return Ok(Ending::DryRun(Some(verdict))),
        Review::Passed { reviewed, is_new, .. } => (reviewed, is_new),
    };
    let mut staging = Staging::new(Box::pin(source.begin(&mut reviewed, session)).await?);

    // Once a SIGINT handler is installed, Ctrl-C no longer kills the process, so listen between
    // steps too.
    let mut interrupt = session.interrupt()?;
    if is_new {
        let formed = Box::pin(destination.form(&mut staging.link.agent, session)).await?;
        if formed != Outcome::Verdict(Verdict::Converged) {
            return Ok(Ending::Performed(formed));
        }
    }
    let staged = tokio::select! {
        biased;
        () = &mut interrupt => Err(Failure::new(HELD, INTERRUPTED)),
        staged = Box::pin(source.stage(reviewed, &mut staging, session)) => staged,
    };
    session.clear();
    if staged.is_err() {
        staging.discard().await;
    }
    let staged = staged?;

    let (agent, request) = (&mut staging.link.agent, staged.request.clone());
    let done = Box::pin(destination.restore(agent, request, interrupt, session)).await;
    Box::pin(staging.clean_up(staged, &done, session)).await;
    let outcome = done?;
    let agent = &mut staging.link.agent;
    if outcome.code() == OK {
        let secured = Box::pin(destination.enforce_users(agent, session)).await;
        Box::pin(source.finish(agent, session)).await?;
        secured?;
    } else if outcome.code() == HELD && access::spec_with_accounts(agent).await.is_some() {
        session.error("Once the restore has finished, run `etcd-manager plan` to check that the cluster has the spec's users.");
    }
    Ok(Ending::Performed(outcome))
}

/// The agents finish a restore without its command, so only the steps after it remain.
async fn resume(
    source: &mut impl Source,
    mut earlier: Box<Earlier>,
    destination: Destination<'_>,
    session: &mut Session,
) -> Result<Ending, Failure> {
    let Earlier { agent, restore } = &mut *earlier;
    let outcome = Box::pin(destination.follow(agent, restore, session)).await?;
    if outcome.code() == OK {
        // If this fails, the next restore removes the file.
        drop(upload::clear(agent, None).await);
        let secured = Box::pin(destination.enforce_users(agent, session)).await;
        Box::pin(source.finish(agent, session)).await?;
        secured?;
    }
    Ok(Ending::Resumed(earlier, outcome))
}
