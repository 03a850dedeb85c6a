//! `recover` shows the evidence and the possible data loss, asks for confirmation and follows the
//! recovery. `report` prints the result of a past one.

use std::{io, path::PathBuf, time::Duration};

use agent::LossView;
use clap::Args;
use serde::Deserialize;
use wire::agentpb::{EvidenceRequest, EvidenceResponse, RecoverRequest, ReportRequest};

use crate::{
    chosen::Which,
    connect,
    listed::Where,
    options::{AgentOption, Environment, Output, SpecArgument, SpecOption},
    outcome::{Failure, NO_QUORUM, Outcome, REFUSED, USAGE},
    restore::{self, Restore},
    screen::{self, Screen},
};

const NO_LOG: &str = "no member has usable data, so the cluster can only be restored from a backup";
const PREVIEW_RESTORE: &str = "Run `etcd-manager recover --dry-run` without `--output json` to see which backup it would restore";

#[derive(Debug, Args)]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    /// Show the state of each voter and the recovery plan, and change nothing
    ///
    /// No node is stopped, so the figures for a running node come from its own status or its member
    /// record. Exits with status 5 if recovery is not possible now.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Confirm that this host is permanently off and that its node will never run on its old data
    /// again. Repeatable. Refused if the host answers
    #[arg(long, value_name = "HOST")]
    pub(crate) confirm_lost: Vec<String>,
    /// If no intact log remains, recover from this `etcdctl snapshot save` file on this machine
    #[arg(long, value_name = "FILE")]
    pub(crate) from_snapshot: Option<PathBuf>,
    /// Do not ask for confirmation; proceed if the possible loss is within `--accept-loss`
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) yes: bool,
    /// With `--yes`: the maximum number of log entries that may be lost, or `any`
    #[arg(long, value_name = "N|any", default_value = "0", requires = "yes", allow_negative_numbers = true, value_parser = accepted_loss)]
    pub(crate) accept_loss: AcceptedLoss,
    /// How long to follow the recovery; it continues afterwards
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    /// Output format; docs/recovery.md describes the JSON
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
}

/// The value of `--accept-loss`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcceptedLoss {
    /// At most this many log entries.
    Entries(u64),
    /// Any loss, even an unknown one.
    Any,
}

fn accepted_loss(text: &str) -> Result<AcceptedLoss, String> {
    if text == "any" {
        return Ok(AcceptedLoss::Any);
    }
    let entries = text.parse().ok().map(AcceptedLoss::Entries);
    entries.ok_or_else(|| "expected a number of log entries, or `any`".to_owned())
}

#[derive(Debug, Args)]
pub(crate) struct Report {
    /// Recovery number [default: the latest]
    pub(crate) id: Option<u64>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) reach: AgentOption,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

pub(crate) async fn recover(
    arguments: &Recover,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let spec = spec::load_despite_mistakes(&arguments.spec.file())?;
    let mut agent = if arguments.from_snapshot.is_some() && arguments.reach.agent.is_none() {
        // The file is on this machine, so this machine's agent must read it.
        connect::agent_here(&spec, &arguments.reach, environment).await?
    } else if arguments.dry_run {
        // A dry run must not start an agent, because that would start nodes.
        connect::require_agent(&spec, &arguments.reach).await?
    } else {
        connect::find_or_start_agent(&spec, &arguments.reach, environment).await?
    };
    let confirm_lost = arguments.confirm_lost.clone();
    let file = snapshot_file(arguments);
    let snapshot = file.as_ref().ok().cloned().unwrap_or_default();
    let request = EvidenceRequest {
        confirm_lost: confirm_lost.clone(),
        snapshot: snapshot.clone(),
        ..EvidenceRequest::default()
    };
    let probes = connect::answering(&spec, &confirm_lost, &arguments.reach);
    let (evidence, answers) = tokio::join!(agent.evidence(request), probes);
    let mut evidence = evidence?.into_inner();
    if evidence.verdict != "serves" && evidence.refused.is_empty() {
        evidence.refused = answers.unwrap_or_default();
    }
    let follow = if arguments.dry_run { 0 } else { evidence.under_way };
    let max_loss = if follow != 0 {
        screen.error(&format!("recovery {follow} is already in progress; following it"));
        None
    } else {
        file?;
        if spec.backup.is_some() && needs_backup(arguments, &evidence) {
            if arguments.output == Output::Text {
                return Box::pin(from_backup(arguments, &spec.name, environment, screen)).await;
            }
            screen.error(&format!("{NO_LOG}. {PREVIEW_RESTORE}"));
        }
        let is_last = arguments.dry_run || evidence.verdict == "serves";
        match arguments.output {
            Output::Json if is_last => screen.line(&evidence.json),
            Output::Json => {}
            Output::Text => screen.line(evidence.text.trim_end()),
        }
        if is_last {
            return check_possible(&evidence).map(|()| Outcome::Done);
        }
        let agreed = check_possible(&evidence)
            .and_then(|()| consent(arguments, &spec.name, &evidence, screen));
        if agreed.is_err() && arguments.output == Output::Json {
            screen.line(&evidence.json);
        }
        agreed?
    };
    let timeout_ms = base::millis(arguments.timeout);
    let request = RecoverRequest {
        confirm_lost,
        max_loss,
        timeout_ms,
        follow,
        snapshot,
        snapshot_host: evidence.host,
        ..RecoverRequest::default()
    };
    let lines = agent.recover(request).await?.into_inner();
    let interrupted = "interrupted; the recovery continues. Run the same command to follow it";
    let followed = screen::follow_with_message(interrupted, lines, arguments.output, screen).await;
    followed.map_err(|failure| {
        let text =
            format!("{}. Nodes may still be stopped; run the same command to resume", failure.text);
        Failure { text, ..failure }
    })
}

/// The absolute path of `--from-snapshot`, or an empty string. With `--agent`, the path may be on
/// another machine.
fn snapshot_file(arguments: &Recover) -> Result<String, Failure> {
    let Some(file) = &arguments.from_snapshot else { return Ok(String::new()) };
    let whole = match arguments.reach.agent {
        Some(_) if file.is_absolute() => Ok(file.clone()),
        Some(_) => {
            Err(io::Error::other("with --agent, give an absolute path on that agent's host"))
        }
        None => file.canonicalize(),
    };
    let whole = match whole {
        Ok(file) if file.is_dir() => Err(io::Error::other(
            "this is a directory; for the output of `etcdctl backup`, use `etcd-manager restore --from-snapshot`",
        )),
        Ok(file) => match backup::Packing::of(&disk::RealDisk, &file) {
            Ok(Some(packing)) => Err(io::Error::other(format!(
                "this is a {packing} file: unpack it, or use `etcd-manager restore --from-snapshot`"
            ))),
            _ => Ok(file),
        },
        whole => whole,
    };
    let told = |error| Failure::new(USAGE, format!("{}: {error}", file.display()));
    Ok(whole.map_err(told)?.display().to_string())
}

/// Restores the latest restorable state, starting from the last verified backup.
async fn from_backup(
    arguments: &Recover,
    cluster: &str,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let accepts = arguments.yes && arguments.accept_loss == AcceptedLoss::Any;
    if !arguments.dry_run && !accepts && (arguments.yes || !screen.can_ask()) {
        let text = "nothing was changed: no member has usable data, so writes that the backups lack are lost. Pass `--yes --accept-loss any` to restore from the backups";
        return Err(Failure::new(REFUSED, text));
    }
    let verb = if arguments.dry_run { "would restore" } else { "will restore" };
    screen.error(&format!("{NO_LOG}. `recover` {verb} this backup instead:"));
    let restore = Restore {
        which: Which::latest_restorable(),
        from_snapshot: None,
        prefix: None,
        overwrite: false,
        skip_hash_check: false,
        no_backup: true,
        again: true,
        allow_weaker_auth: accepts,
        dry_run: arguments.dry_run,
        confirm: accepts.then(|| cluster.to_owned()),
        timeout: arguments.timeout,
        output: arguments.output,
        place: Where::of_spec(arguments.spec.file(), arguments.reach.means.clone()),
    };
    restore::restore(&restore, environment, screen).await
}

/// Whether every voter has lost its data and the operator named no other source. Not with
/// `--agent`, which may belong to a different cluster from this machine's backups.
fn needs_backup(arguments: &Recover, evidence: &EvidenceResponse) -> bool {
    /// The part of the evidence document that is needed here.
    #[derive(Deserialize)]
    struct Shown {
        voters: Vec<ShownVoter>,
    }
    #[derive(Deserialize)]
    struct ShownVoter {
        class: String,
    }
    let is_asked = arguments.from_snapshot.is_none()
        && arguments.confirm_lost.is_empty()
        && arguments.reach.agent.is_none();
    let is_possible = evidence.has_majority && evidence.refused.is_empty();
    is_asked
        && is_possible
        && serde_json::from_str::<Shown>(&evidence.json).is_ok_and(|shown| {
            !shown.voters.is_empty() && shown.voters.iter().all(|voter| voter.class == "LOST")
        })
}

/// Fails if a recovery is needed but not possible.
fn check_possible(evidence: &EvidenceResponse) -> Result<(), Failure> {
    if !evidence.refused.is_empty() {
        return Err(Failure::new(REFUSED, evidence.refused.clone()));
    }
    if evidence.verdict == "serves" {
        return Ok(());
    }
    if !evidence.has_majority {
        let text = "nothing was changed: the agents have no quorum. Start the agent on each \
                    host. If most have permanently lost their state directories or hosts, run \
                    `etcd-manager control recover`";
        return Err(Failure::new(NO_QUORUM, text));
    }
    if matches!(evidence.verdict.as_str(), "choose" | "adopt") {
        return Ok(());
    }
    let text = "nothing was changed: recovery is not possible now. If an unreachable host is \
                permanently off, pass `--confirm-lost HOST`. If no member has usable data, run \
                `etcd-manager restore`";
    Err(Failure::new(REFUSED, text))
}

/// Gets the operator's consent. Returns the maximum number of log entries that may be lost, or
/// `None` for any loss.
fn consent(
    arguments: &Recover,
    cluster: &str,
    evidence: &EvidenceResponse,
    screen: &mut Screen,
) -> Result<Option<u64>, Failure> {
    /// The part of the evidence document that is needed here.
    #[derive(Deserialize)]
    struct Shown {
        loss: Option<LossView>,
        #[serde(default)]
        objections: Vec<ShownObjection>,
    }
    #[derive(Deserialize)]
    struct ShownObjection {
        kind: String,
    }
    let shown: Shown = serde_json::from_str(&evidence.json).map_err(|error| {
        Failure::failed(format!("cannot parse the agent's recovery plan: {error}"))
    })?;
    // No number of entries covers a lost change to access control.
    let weakens_access = shown.objections.iter().any(|it| it.kind == "access-control");
    let loss = shown.loss.and_then(|loss| loss.entries).filter(|_| !weakens_access);
    let enough = loss.map_or_else(|| "any".to_owned(), |loss| loss.to_string());
    let refused = |text: &str| {
        let text =
            format!("nothing was changed: {text} Pass `--yes --accept-loss {enough}` to recover");
        Err(Failure::new(REFUSED, text))
    };
    if arguments.yes {
        let accepted = match arguments.accept_loss {
            AcceptedLoss::Any => return Ok(None),
            AcceptedLoss::Entries(accepted) => accepted,
        };
        return match loss {
            Some(loss) if loss <= accepted => Ok(Some(accepted)),
            Some(loss) => refused(&format!("up to {loss} log entries may be lost.")),
            None if weakens_access => {
                refused("a change to users, roles or authentication may be lost.")
            }
            None => refused("the amount of data loss is unknown."),
        };
    }
    if !screen.can_ask() {
        return refused("cannot ask for confirmation without a terminal.");
    }
    announce(arguments, cluster, screen);
    screen.confirm_name(cluster, None, "recover it")?;
    // The operator agreed to the loss that was shown, and no more.
    Ok(loss)
}

fn announce(arguments: &Recover, cluster: &str, screen: &mut Screen) {
    screen.error(&format!(
        "All nodes of cluster {cluster} will be stopped and rebuilt with a new cluster ID. This \
         cannot be undone. The old data directories will be archived. The data loss shown above \
         may occur."
    ));
    if !arguments.confirm_lost.is_empty() {
        screen.error(&format!(
            "You confirm that {} is permanently off. If its node ever runs on its old data \
             again, two separate clusters may serve clients.",
            arguments.confirm_lost.join(", ")
        ));
    }
}

pub(crate) async fn report(arguments: &Report, screen: &mut Screen) -> Result<Outcome, Failure> {
    let mut agent = connect::agent_for(&arguments.spec.file, &arguments.reach).await?;
    let told = agent.report(ReportRequest { id: arguments.id.unwrap_or(0) }).await?.into_inner();
    match arguments.output {
        Output::Text => screen.line(told.text.trim_end()),
        Output::Json => screen.line(&told.json),
    }
    Ok(Outcome::Done)
}
