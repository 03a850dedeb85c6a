//! `backup verify --from`: the arguments and the output of a drill.

use std::{
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use clap::Args;
use ops::{
    drill::{DrillReport, DrillRequest, KitReport, RestoredReport, SnapshotReport},
    environment::Environment,
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};

use crate::ui::{Session, Ui};

const AGENT_ONLY: [&str; 2] = ["id", "agent"];

#[derive(Debug, Args)]
pub(crate) struct DrillArgs {
    /// Rehearse a rebuild from this directory or object store, without an agent
    #[arg(long, value_name = "DIR|URL", conflicts_with_all = AGENT_ONLY)]
    from: Option<PathBuf>,
    /// With --from: the cluster's offline key, or the key of `backup create --endpoints`
    #[arg(long = "offline-key", value_name = "FILE", requires = "from", conflicts_with_all = AGENT_ONLY)]
    key_file: Option<PathBuf>,
    /// With --from: the object store's credentials; read access is enough
    #[arg(long, value_name = "FILE", requires = "from", conflicts_with_all = AGENT_ONLY)]
    credentials_file: Option<PathBuf>,
    /// With --from: fail if the restored data is older than this [default: two backup intervals, and at
    /// least 2h; 26h for an unmanaged cluster]
    #[arg(long, value_name = "TIME", requires = "from", conflicts_with_all = AGENT_ONLY, value_parser = humantime::parse_duration)]
    max_age: Option<Duration>,
    /// With --from: stop reporting the data that an unmanaged cluster lost before this backup; needs write access
    #[arg(long, value_name = "BACKUP", requires = "from", conflicts_with_all = AGENT_ONLY, conflicts_with = "from_snapshot")]
    accept_loss: Option<backup::BackupId>,
    /// Check a file from `etcdctl snapshot save` and restore it as a test; needs no cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["id", "agent", "from", "key_file", "credentials_file", "max_age"])]
    pub(super) from_snapshot: Option<PathBuf>,
}

impl DrillArgs {
    /// `None` without `--from`.
    pub(super) fn request(&self, environment: &Environment) -> Option<DrillRequest> {
        Some(DrillRequest {
            from: self.from.clone()?,
            key_file: self.key_file.clone().or_else(|| environment.offline_key.clone()),
            credentials_file: self.credentials_file.clone(),
            max_age: self.max_age,
            accept_loss: self.accept_loss,
        })
    }
}

pub(super) async fn run(
    request: DrillRequest,
    output: Output,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    if output == Output::Text {
        session.line("Restoring the latest state into a temporary member ...");
    }
    let (report, status) =
        session.watch(&environment.meter, output, ops::drill::drill(request, environment)).await;
    if output == Output::Json {
        session.line(&serde_json::to_string(&report).map_err(std::io::Error::from)?);
    } else {
        print(&report, session);
    }
    if report.passed {
        Ok(Outcome::Done)
    } else {
        Err(Failure::new(status, report.problems.join("\n")))
    }
}

pub(super) async fn of_snapshot(
    path: &Path,
    output: Output,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let report = session
        .watch(&environment.meter, output, ops::drill::verify_snapshot(path, environment))
        .await?;
    if output == Output::Json {
        return session.json(&report).map(|()| Outcome::Done);
    }
    let SnapshotReport { revision, keys, leases, verification_level } = report;
    session
        .line(&format!("{}: revision {revision}, keys: {keys}, leases: {leases}", path.display()));
    session.line(&format!(
        "Its checksum matches and a member starts from it (level: {verification_level})."
    ));
    if keys == 0 {
        session.warning("the snapshot has no keys");
    }
    Ok(Outcome::Done)
}

fn print(report: &DrillReport, ui: &mut Ui) {
    let time = |ms| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms));
    let Some(location) = &report.location else { return };
    ui.line(&format!("location  {location}"));
    if let Some(restored) = &report.restored {
        let RestoredReport { backup, backup_keys, verification_level, revision, .. } = restored;
        let by = if restored.is_managed { " by the cluster" } else { "" };
        let verified = verification_level.map_or_else(
            || format!("not verified{by}"),
            |level| format!("verified{by} (level: {level})"),
        );
        let age = humantime::format_duration(Duration::from_secs(restored.age_ms / 1000));
        ui.line(&format!("backup    {backup}, keys before any deltas: {backup_keys}, {verified}"));
        ui.line(&format!("restored  revision {revision} of {}, {age} old", time(restored.at_ms)));
    }
    if let Some(KitReport { written_ms, spec_revision, revocations, ca_fingerprint, .. }) =
        &report.kit
    {
        let written = time(*written_ms);
        ui.line(&format!(
            "kit       written {written}, spec revision {spec_revision}, revocations: {revocations}"
        ));
        ui.line(&format!("CA        {}", ca_fingerprint.as_deref().unwrap_or("not available")));
    }
    for warning in &report.warnings {
        ui.warning(warning);
    }
    let verdict = if report.passed { "passed" } else { "FAILED" };
    let seconds = Duration::from_millis(report.elapsed_ms).as_secs_f64();
    ui.line(&format!("The drill {verdict} in {seconds:.1} s."));
}
