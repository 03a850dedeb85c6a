//! `restore`: the cluster goes back to a backup, whether it serves or has lost all of its data.

mod form;
mod source;

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use backup::{BackupId, Manifest, SnapshotFacts};
use clap::Args;
use disk::Open;
use serde::Deserialize;
use spec::{ClusterSpec, Lineage};
use tonic::{Code, transport::Channel};
use wire::agentpb::{
    EvidenceRequest, EvidenceResponse, RecoverRequest, ReportRequest, agent_client::AgentClient,
    progress::Outcome as Verdict,
};

use self::source::{Readable, Source};
use crate::{
    chosen::{Chosen, Which, choose},
    connect,
    listed::{self, Where},
    options::{AgentOption, Environment, Output, TlsOption},
    outcome::{Failure, NO_QUORUM, Outcome, REFUSED, USAGE},
    screen::{self, Screen},
};

const HAS_LATEST: &str = "nothing was touched: the cluster serves, and has the latest state: say which one it is to go back to, with --at, --revision or --id";
const UNDER_WAY: &str =
    "nothing was touched: a restore is under way, and `etcd-manager recover` follows it";

#[derive(Debug, Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    pub(crate) which: Which,
    /// No backup, but this file of `etcdctl snapshot save`, folder of `etcdctl backup --with-v3`, or data dir of a stopped member, on this machine
    #[arg(long, value_name = "PATH", conflicts_with_all = ["id", "at", "revision", "from"])]
    pub(crate) from_snapshot: Option<PathBuf>,
    /// Do not take a backup of what is there now first
    #[arg(long)]
    pub(crate) no_backup: bool,
    /// Show what would be restored and what is in the way, and change nothing
    #[arg(long, conflicts_with = "confirm")]
    pub(crate) dry_run: bool,
    /// The cluster's name, in place of the question
    #[arg(long, value_name = "NAME")]
    pub(crate) confirm: Option<String>,
    /// Follow it for so long; it goes on without you
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    /// Form of the progress
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) means: TlsOption,
    #[command(flatten)]
    pub(crate) place: Where,
}

pub(crate) async fn restore(
    arguments: &Restore,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let loaded = spec::load(&arguments.place.spec.file)?;
    let spec = loaded.spec.clone();
    // The backup is on this machine, and so is the agent that reads it.
    let reach = AgentOption { agent: None, means: arguments.means.clone() };
    let is_new = form::is_new((&spec, &reach), environment).await?;
    let listed = if arguments.from_snapshot.is_some() {
        Vec::new()
    } else if is_new {
        listed::only_cluster(listed::listed(&arguments.place, environment, screen).await?)?
    } else {
        let place = (&arguments.place, arguments.means.clone());
        listed::listed_of_one(place, environment, screen).await?
    };
    let source = if let Some(file) = &arguments.from_snapshot {
        Source::saved(&*environment.disk, file)?
    } else {
        let now = environment.clock.wall();
        Source::Backup(choose(&listed, (&arguments.which, true), now)?)
    };
    let Some(mut agent) = form::find_agent((&spec, &reach), arguments.dry_run, environment).await?
    else {
        let lines = announcement(&source, (&spec, true, true), environment);
        lines.iter().for_each(|line| screen.error(line));
        return Ok(Outcome::Done);
    };
    let lineage = connect::lineage(&mut agent).await?.filter(|_| !is_new);
    let is_latest = arguments.which.is_latest() && arguments.place.from.is_none();
    if let (Source::Backup(chosen), None, Some(lineage)) =
        (&source, &arguments.place.from, &lineage)
        && let Some(text) = check_epoch(chosen.state, lineage, is_latest)?
    {
        screen.error(&text);
    }
    for line in announcement(&source, (&spec, is_new, arguments.no_backup), environment) {
        screen.error(&line);
    }
    if is_new {
        form::is_possible(&spec)?;
        if is_needed(&mut agent).await {
            return Err(Failure::new(REFUSED, UNDER_WAY));
        }
    } else {
        let found = may_begin(&mut agent, source.bytes()).await?;
        if found.serves && is_latest && matches!(source, Source::Backup(_)) {
            return Err(Failure::new(USAGE, HAS_LATEST));
        }
    }
    if arguments.dry_run {
        screen.error("nothing is in the way; without --dry-run it is restored");
        return Ok(Outcome::Done);
    }
    screen.confirm_name(&spec.name, arguments.confirm.as_ref(), "restore")?;
    // What finds no room is told before anything begins.
    let file = source.as_file(&listed, (&spec, environment))?;
    let request = RecoverRequest {
        timeout_ms: base::millis(arguments.timeout),
        restores: true,
        no_backup: arguments.no_backup,
        ..RecoverRequest::default()
    };
    if is_new {
        let formed = form::form(&mut agent, loaded, arguments, screen).await;
        if !matches!(formed, Ok(Outcome::Verdict(Verdict::Converged))) {
            screen.error("the backup is not restored yet: the same command goes on");
            return file.remove(environment).and(formed);
        }
    }
    let file = (file, source.bytes());
    put_back((&mut agent, request), (file, arguments.output), (environment, screen)).await
}

/// Has the agents restore a snapshot, and follows them.
async fn put_back(
    (agent, request): (&mut AgentClient<Channel>, RecoverRequest),
    ((readable, bytes), output): ((Readable, u64), Output),
    (environment, screen): (&Environment, &mut Screen),
) -> Result<Outcome, Failure> {
    let found = match may_begin(agent, bytes).await {
        Ok(found) => found,
        Err(refused) => return readable.remove(environment).and(Err(refused)),
    };
    let Readable { file, is_made } = readable;
    let request = RecoverRequest {
        snapshot: file.display().to_string(),
        snapshot_host: found.host,
        snapshot_bytes: environment.disk.open(&file, Open::Read)?.len()?,
        ..request
    };
    let done = match agent.recover(request).await {
        Ok(lines) => {
            let goes_on = "interrupted: if nodes were stopped already it goes on, and `etcd-manager recover` follows it; else nothing was touched";
            screen::follow_saying(goes_on, lines.into_inner(), output, screen).await
        }
        Err(status) => Err(status.into()),
    };
    if is_made {
        let is_over = matches!(&done, Ok(Outcome::Verdict(verdict)) if *verdict != Verdict::Held);
        forget(&file, is_over, agent, (environment, screen)).await?;
    }
    done
}

/// Removes the unpacked snapshot, unless a recovery may still read it.
async fn forget(
    file: &Path,
    is_over: bool,
    agent: &mut AgentClient<Channel>,
    (environment, screen): (&Environment, &mut Screen),
) -> Result<(), Failure> {
    // Without a last word it may be about to begin.
    if is_over && !is_needed(agent).await {
        return Ok(environment.disk.remove_file(file)?);
    }
    let file = file.display();
    screen.error(&format!("{file} stays while it may be needed; the next restore removes it"));
    Ok(())
}

/// Tells that a state is of before the last recovery or restore. Right after one the last backup is of what somebody has just gone away
/// from, so it must be named.
fn check_epoch(
    state: BackupId,
    lineage: &Lineage,
    is_latest: bool,
) -> Result<Option<String>, Failure> {
    let now = lineage.epoch.get();
    if now <= state.epoch {
        return Ok(None);
    }
    if is_latest {
        let text = format!(
            "the last verified backup, {state}, is from before the cluster was recovered or restored last: say with `--id` which one is meant"
        );
        return Err(Failure::new(USAGE, text));
    }
    let then = state.epoch;
    Ok(Some(format!(
        "this state is of epoch {then}, and the cluster is in epoch {now}: it was recovered or restored since"
    )))
}

/// What is restored, and what that costs.
fn announcement(
    source: &Source<'_>,
    (spec, is_new, no_backup): (&ClusterSpec, bool, bool),
    environment: &Environment,
) -> Vec<String> {
    let (mut lines, since) = match source {
        Source::File { file, facts, .. } => {
            (vec![what_is_in(file, facts)], "since that snapshot".to_owned())
        }
        Source::Folder { folder, saved, .. } => {
            let line = match &saved.facts {
                Some(facts) => what_is_in(folder, facts),
                None => format!("{}: all that its member had", folder.display()),
            };
            let more = if saved.has_log { ", and what its log has since" } else { "" };
            (vec![line + more], "since that was saved".to_owned())
        }
        Source::Backup(chosen) => what_and_since(chosen, environment.clock.wall()),
    };
    if is_new {
        let nodes: Vec<&str> = spec.nodes.iter().map(|node| node.name.as_str()).collect();
        let (name, nodes) = (&spec.name, nodes.join(", "));
        lines.push(format!("There is no cluster {name} yet: it is formed of {nodes}, and serves clients once the keys are there."));
        return lines;
    }
    let before = if spec.backup.is_some() && !no_backup {
        "; if the cluster serves, a backup of now is taken first"
    } else {
        ""
    };
    lines.push(format!(
        "All nodes of cluster {} will be stopped, and what was written {since} is gone from it. The old data dirs go to the archives{before}.",
        spec.name
    ));
    lines
}

fn what_is_in(file: &Path, facts: &SnapshotFacts) -> String {
    let SnapshotFacts { revision, leases, .. } = facts;
    format!("{}: revision {revision}, {leases} leases", file.display())
}

/// Which state that is, and since when all is lost.
fn what_and_since(chosen: &Chosen<'_>, now: SystemTime) -> (Vec<String>, String) {
    let Manifest { id, cluster, facts, .. } = chosen.manifest;
    let (state, leases) = (chosen.state, facts.leases);
    let age = now.duration_since(id.taken()).unwrap_or_default();
    let age = humantime::format_duration(Duration::from_secs(age.as_secs()));
    let verified = if chosen.is_verified { "verified" } else { "NOT verified" };
    let what = format!("backup {id} of cluster {cluster}, taken {age} ago, {verified}");
    let mut lines = vec![format!("{what}: revision {}, {leases} leases", id.revision)];
    if state.revision > id.revision {
        lines.push(format!("with what was written since, up to revision {}", state.revision));
    }
    lines.extend(chosen.difference());
    if let Some(newer) = chosen.newer {
        lines.push(format!("a later one, {newer}, is not verified: `--id` takes it all the same"));
    }
    let mut since = format!("after revision {}", state.revision);
    // When a revision in the middle of a delta came is not looked up.
    if chosen.asked.is_none() {
        since.push_str(&format!(" of {}", humantime::format_rfc3339_seconds(state.taken())));
    }
    (lines, since)
}

/// Has the agent look whether anything is in the way.
async fn may_begin(
    agent: &mut AgentClient<Channel>,
    bytes: u64,
) -> Result<EvidenceResponse, Failure> {
    let request =
        EvidenceRequest { restores: true, snapshot_bytes: bytes, ..EvidenceRequest::default() };
    let found = agent.evidence(request).await?.into_inner();
    let refused = |text: String| Err(Failure::new(REFUSED, format!("nothing was touched: {text}")));
    if !found.restores {
        return refused("the agent is of an earlier build, which restores nothing".to_owned());
    }
    if found.under_way != 0 {
        let id = found.under_way;
        return refused(format!(
            "recovery {id} is under way, and `etcd-manager recover` follows it"
        ));
    }
    if !found.has_majority {
        let text = "nothing was touched: too few agents answer to decide anything; `etcd-manager recover --dry-run` says more";
        return Err(Failure::new(NO_QUORUM, text));
    }
    if found.refused.is_empty() { Ok(found) } else { refused(found.refused) }
}

/// Whether a recovery may still read the file. An agent that does not say is taken for one that may.
async fn is_needed(agent: &mut AgentClient<Channel>) -> bool {
    /// What is needed of the report here.
    #[derive(Deserialize)]
    struct Shown {
        phase: String,
    }
    match agent.report(ReportRequest { id: 0 }).await {
        Ok(told) => serde_json::from_str::<Shown>(&told.into_inner().json)
            .map_or(true, |shown| matches!(shown.phase.as_str(), "gathering" | "chosen")),
        // There was none, or the agent knows of no recoveries.
        Err(status) => !matches!(status.code(), Code::FailedPrecondition | Code::Unimplemented),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_backup_of_an_earlier_lineage_is_taken_unless_it_is_named() {
        let spec = crate::fixture::spec(3, "");
        let lineage = Lineage { epoch: 2.into(), ..Lineage::first(&spec, uuid::Uuid::nil()) };
        let id = |epoch| BackupId { epoch, revision: 9, at_s: 5 };
        assert!(check_epoch(id(2), &lineage, true).unwrap().is_none());
        assert_eq!(check_epoch(id(1), &lineage, true).unwrap_err().code, USAGE);
        let told = check_epoch(id(1), &lineage, false).unwrap();
        assert!(
            told.is_some_and(|told| told.contains("of epoch 1, and the cluster is in epoch 2"))
        );
    }
}
