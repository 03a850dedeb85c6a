//! The steps of a restore after its confirmation.

use control::recovery::{Phase, Recovery};
use tokio::time::{Duration, sleep, timeout};
use tonic::transport::Channel;
use wire::agentpb::{
    EvidenceResponse, HelloRequest, RecoverRequest, agent_client::AgentClient,
    progress::Outcome as Verdict,
};

use super::{
    Job,
    admission::{is_needed, last_recovery, may_begin, may_form},
    on_host::Snapshot,
    source::{Readable, RestoreSource},
    upload,
};
use crate::{
    audit::{Audited, exit_status},
    connect,
    environment::Environment,
    outcome::{Failure, HELD, Outcome, REFUSED},
    reporter::{Output, Reporter},
};

const INTERRUPTED: &str =
    "interrupted before anything was restored; run the same command to resume";
/// How long a leader agent may still commit a restore whose command has disconnected.
const COMMIT_GRACE: Duration = Duration::from_secs(3);
const CLEAN_UP_MAX: Duration = Duration::from_secs(10);

impl Job<'_> {
    /// Restores onto hosts that have just been set up. Fails with `occupied` if they have a cluster.
    pub(super) async fn onto_enrolled<F: Future<Output = Result<(), Failure>>>(
        &self,
        (source, file): (&RestoreSource<'_>, Readable),
        occupied: Failure,
        while_closed: impl FnOnce(AgentClient<Channel>) -> F,
        reporter: &mut dyn Reporter,
    ) -> Result<(Outcome, AgentClient<Channel>), Failure> {
        if !self.destination.is_new_and_formable().await? {
            return Err(occupied);
        }
        if self.v2(source).is_some() {
            self.destination.check_v2_keys().await?;
        }
        let mut agent = connect::require_agent(self.spec, self.destination.agent_options).await?;
        may_form(&mut agent, self.spec).await?;
        upload::clear(&mut agent, None).await?;
        // A packaged agent may be unable to read the operator's files, even on this machine.
        let host = Some(agent.hello(HelloRequest {}).await?.into_inner().host);
        let (snapshot, closed) = ((source, Snapshot::Local(file)), while_closed(agent.clone()));
        let outcome = Box::pin(self.perform(&mut agent, snapshot, host, closed, reporter)).await?;
        Ok((outcome, agent))
    }

    /// Forms the cluster if it is new, and restores the snapshot. `upload_to` is the agent's host,
    /// unless the agent reads the file in place. `while_closed` runs before a new cluster gets its data.
    pub(super) async fn perform(
        &self,
        agent: &mut AgentClient<Channel>,
        (source, file): (&RestoreSource<'_>, Snapshot),
        upload_to: Option<String>,
        while_closed: impl Future<Output = Result<(), Failure>>,
        reporter: &mut dyn Reporter,
    ) -> Result<Outcome, Failure> {
        let Self { arguments, is_new, destination, environment, .. } = *self;
        // Once a SIGINT handler is installed, Ctrl-C no longer kills the process, so listen between
        // steps too.
        let mut interrupt = reporter.interrupt()?;
        if is_new {
            let formed = destination.form(agent, reporter).await?;
            if formed != Outcome::Verdict(Verdict::Converged) {
                return Ok(formed);
            }
        }
        let id = base::unix_ms(environment.clock.wall());
        let staged = async {
            while_closed.await?;
            let host = self.last_check(agent, source, &file).await?.host;
            let (path, bytes, is_temporary) = match (&file, &upload_to) {
                (Snapshot::OnHost(built), _) => (built.file.path.clone(), built.file.bytes, true),
                (Snapshot::Local(file), Some(host)) => {
                    // Like the announcement, this goes to standard error even with `--output json`.
                    reporter.start_progress(Output::Text);
                    reporter.step(format!("sending the snapshot to {host}"));
                    let sent = upload::upload(agent, &*environment.disk, &file.file, id, |it| {
                        reporter.update(it);
                    });
                    (sent.await?, file.bytes(environment)?, true)
                }
                (Snapshot::Local(file), None) => {
                    (file.file.display().to_string(), file.bytes(environment)?, file.is_temporary())
                }
            };
            Ok(RecoverRequest {
                snapshot: path,
                snapshot_host: host,
                snapshot_bytes: bytes,
                snapshot_recipe: self.recipe(source),
                snapshot_is_temporary: is_temporary,
                restore_id: id,
                no_backup: arguments.no_backup,
                trust_records: arguments.trust_records,
                skip_space_check: arguments.skip_space_check,
                ..RecoverRequest::default()
            })
        };
        let staged = tokio::select! {
            biased;
            () = &mut interrupt => Err(Failure::new(HELD, INTERRUPTED)),
            staged = Box::pin(staged) => staged,
        };
        reporter.clear();
        if staged.is_err() && upload_to.is_some() {
            // If this fails too, the next restore removes the file.
            drop(timeout(CLEAN_UP_MAX, upload::clear(agent, Some(id))).await);
        }
        let staged = staged?;
        let audited =
            Audited::start(Some(agent.clone()), "restore", source.name(), environment, reporter)
                .await;
        let done = destination.restore(agent, staged.clone(), interrupt, reporter).await;
        audited.end(exit_status(&done), "", reporter).await;
        clean_up(agent, &done, file, &staged.snapshot, upload_to.is_some(), reporter).await;
        done
    }

    /// Repeats the checks once the snapshot has been written to a file.
    async fn last_check(
        &self,
        agent: &mut AgentClient<Channel>,
        source: &RestoreSource<'_>,
        file: &Snapshot,
    ) -> Result<EvidenceResponse, Failure> {
        let Self { arguments, environment, .. } = *self;
        if !arguments.again {
            refuse_repetition(agent, file, environment).await?;
        }
        let has_v2_keys = match file {
            Snapshot::Local(it) => backup::read_v2_keys(&*environment.disk, &it.file)?.is_some(),
            Snapshot::OnHost(_) => self.v2(source).is_some(),
        };
        may_begin(agent, source.bytes(), has_v2_keys, Some(arguments)).await
    }
}

/// Removes the snapshot, unless the restore may still need it.
async fn clean_up(
    agent: &mut AgentClient<Channel>,
    done: &Result<Outcome, Failure>,
    file: Snapshot,
    path: &str,
    is_remote: bool,
    reporter: &mut dyn Reporter,
) {
    // Without a final result, the recovery may be about to begin.
    let is_over = matches!(done, Ok(Outcome::Verdict(verdict)) if *verdict != Verdict::Held);
    if !is_over {
        sleep(COMMIT_GRACE).await;
    }
    let own = agent::staged_number(path);
    let remove = async {
        !is_needed(agent).await && (!is_remote || upload::clear(agent, own).await.is_ok())
    };
    let is_removed = timeout(CLEAN_UP_MAX, remove).await == Ok(true);
    // The agent removes a file that it has built.
    let Snapshot::Local(file) = file else { return };
    if !is_removed && (is_remote || file.keep().is_some()) {
        reporter.error(&format!(
            "keeping {path} because the restore may still need it; the next restore removes it"
        ));
    }
}

/// Refuses to restore the same snapshot twice. The agents finish a restore whose command was
/// interrupted, so rerunning that command would discard later writes.
async fn refuse_repetition(
    agent: &mut AgentClient<Channel>,
    file: &Snapshot,
    environment: &Environment,
) -> Result<(), Failure> {
    let current_epoch = connect::lineage(agent).await?.map(|lineage| lineage.epoch);
    let last = last_recovery(agent).await?;
    let last = last.filter(|last| {
        last.request.restores()
            && last.phase != Phase::Failed
            && Some(last.attempt.epoch) == current_epoch
    });
    let Some(Recovery { id, image: Some(image), .. }) = last else { return Ok(()) };
    let sha256 = match file {
        Snapshot::Local(it) => backup::read_snapshot(&*environment.disk, &it.file)?.1.sha256,
        Snapshot::OnHost(it) => it.file.sha256.clone(),
    };
    if sha256 != image.sha256 {
        return Ok(());
    }
    let text = format!(
        "nothing was changed: this state has already been restored (see `etcd-manager report {id}`). Pass `--again` to restore it again and discard all later writes"
    );
    Err(Failure::new(REFUSED, text))
}
