//! `offboard`: removes a colleague and replaces the secrets that they knew, by running other commands
//! in a safe order. Each stage can be repeated, and the record in the PKI directory says which is next.

mod job;
mod keys;
mod people;
mod stops;
mod token_key;

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use ops::{
    offboarding::{Offboarding, Stage},
    outcome::{Failure, HELD, Outcome, REFUSED},
    provision::ssh::shell::user_name,
    reporter::Reporter,
};

use self::job::{Job, RunStep};
use crate::{options::SpecOption, ui::Session};

#[derive(Debug, Args)]
pub(crate) struct Offboard {
    /// The name in the person's certificate. Omit it to replace only the secrets, as after a theft
    name: Option<String>,
    /// Confirm the step at which the last run has stopped. --yes does not imply this
    #[arg(long, value_enum, value_name = "STEP")]
    done: Option<Done>,
    /// Copy the hosts' new secrets over SSH, as root or as a user who may use sudo
    #[arg(long, value_name = "USER", value_parser = user_name)]
    ssh: Option<String>,
    /// File with new credentials for the object store
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Use this cluster's saved addresses and credentials (docs/commands/contexts.md)
    #[arg(long, value_name = "NAME", env = "ETCD_MANAGER_CONTEXT", hide_env_values = true)]
    context: Option<String>,
    #[command(flatten)]
    spec: SpecOption,
}

/// The value of `--done`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Done {
    /// The person can no longer reach the hosts, the bucket and the repository
    Access,
    /// The new offline key is stored safely
    Key,
    /// Every client has its new credentials
    Clients,
    /// The old store credentials, which this machine cannot test, are disabled
    Store,
    /// The drill has passed on another machine
    Drill,
}

impl Done {
    const fn stage(self) -> Stage {
        match self {
            Self::Access => Stage::AwaitAccess,
            Self::Key => Stage::AwaitKey,
            Self::Clients => Stage::AwaitClients,
            Self::Store => Stage::BackUp,
            Self::Drill => Stage::Drill,
        }
    }
}

pub(crate) async fn run(
    arguments: &Offboard,
    run_step: RunStep,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let mut job = Job::new(arguments, run_step, environment, session)?;
    let (pki, disk) = (job.found()?.dir, &*environment.disk);
    let saved = Offboarding::read(&pki, disk)?;
    if let Some(other) = saved.as_ref().filter(|it| it.name != arguments.name) {
        let text = format!(
            "another offboarding is unfinished, so nothing was changed\nFinish it with `{}`. To end someone's access at once, run `etcd-manager pki revoke NAME`",
            other.command()
        );
        return Err(Failure::new(REFUSED, text));
    }
    let is_new = saved.is_none();
    let mut record = saved.unwrap_or_else(|| Offboarding::new(arguments.name.clone()));
    if let Some(done) = arguments.done {
        let next = record.stage.confirm(done.stage())?;
        // The test of the store is only a part of its stage.
        record.stage = if done == Done::Store { record.stage } else { next };
    }
    if is_new {
        Box::pin(people::check_known(&job)).await?;
    }
    let resumable = |job: &Job<'_>, record: &Offboarding, failure: Failure, is_stop: bool| {
        let text = format!("{}\n\n{}", failure.text, stops::resume(job, record, is_stop));
        Failure::new(failure.code, text)
    };
    // An interruption here is no stop: the operator has not seen what `--done` would confirm.
    Box::pin(begin(&mut job, &record)).await.map_err(|it| resumable(&job, &record, it, false))?;
    Box::pin(advance(&mut job, &mut record)).await.map_err(|failure| {
        let is_stop = failure.code == HELD;
        resumable(&job, &record, failure, is_stop)
    })?;
    job.session.line(&stops::summary(&record));
    Ok(Outcome::Done)
}

/// Records the run, and ends the person's access to the cluster.
async fn begin(job: &mut Job<'_>, record: &Offboarding) -> Result<(), Failure> {
    let (pki, disk) = (job.found()?.dir, &*job.environment.disk);
    if record.stage != Stage::Finished {
        record.save(&pki, disk)?;
    }
    // Until the old CA is dropped, its key can give the person a certificate again.
    if record.stage <= Stage::Retire {
        Box::pin(people::remove(job)).await?;
    }
    if record.stage != Stage::Finished
        && let Err(Failure { text, .. }) = Box::pin(job.announce(false)).await
    {
        job.session.note(&format!("`status` warns of this run only in this directory: {text}"));
    }
    Ok(())
}

/// Runs the stages until one needs the operator, which is a failure with the status [`HELD`].
async fn advance(job: &mut Job<'_>, record: &mut Offboarding) -> Result<(), Failure> {
    let (pki, disk) = (job.found()?.dir, &*job.environment.disk);
    loop {
        let mut next = record.stage.next();
        match record.stage {
            Stage::AwaitAccess => return Err(Box::pin(stops::access(job)).await?),
            Stage::CreateKey if !job.stores_ca()? => next = Stage::ReplaceKeys,
            Stage::CreateKey => keys::create(job, record)?,
            Stage::AwaitKey => return Err(stops::key(job, record)?),
            Stage::ReplaceKeys => {
                Box::pin(keys::replace(job, record)).await?;
                people::note_old(job, record)?;
            }
            Stage::ReplaceStoreCredentials => {
                Box::pin(token_key::replace(job, record)).await?;
                Box::pin(keys::replace_credentials(job)).await?;
            }
            Stage::Reissue => Box::pin(people::reissue(job, record)).await?,
            Stage::AwaitClients => return Err(Box::pin(stops::clients(job, record)).await?),
            Stage::Retire if !people::missing(job, record)?.is_empty() => next = Stage::Reissue,
            Stage::Retire => Box::pin(people::retire(job, record)).await?,
            Stage::BackUp => {
                stops::check_leftovers(job, record)?;
                Box::pin(keys::back_up(job)).await?;
            }
            Stage::Drill => Box::pin(keys::drill(job, record)).await?,
            Stage::Finished => {
                Box::pin(job.announce(true)).await?;
                return record.save(&pki, disk);
            }
        }
        record.stage = next;
        if next != Stage::Finished {
            record.save(&pki, disk)?;
        }
    }
}
