//! `restore`: the cluster goes back to a backup, whether it serves or has lost all of its data.

mod form;
mod prefix;
mod source;
mod warnings;

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use backup::{BackupId, Manifest, SnapshotFacts};
use clap::Args;
use control::recovery::{Phase, Recovery};
use disk::Open;
use spec::{ClusterSpec, Lineage};
use tokio::signal::unix::{SignalKind, signal};
use tonic::{Code, transport::Channel};
use wire::agentpb::{
    EvidenceRequest, EvidenceResponse, RecoverRequest, ReportRequest, agent_client::AgentClient,
    progress::Outcome as Verdict,
};

use self::{
    source::{Readable, Source},
    warnings::{confirm_weaker_auth, weaker_auth, weaker_auth_than_cluster},
};
use crate::{
    chosen::{Chosen, Which, choose},
    connect,
    key_text::Prefix,
    lease_warning::report_unknown_ttls,
    listed::{self, Listed, Where},
    options::{AgentOption, Environment, Output, TlsOption},
    outcome::{Failure, HELD, NO_QUORUM, Outcome, REFUSED, USAGE},
    screen::{self, Screen},
};

const HAS_LATEST: &str = "nothing was touched: the cluster serves, and has the latest state: say which one it is to go back to, with --at, --revision or --id";
const INTERRUPTED: &str = "interrupted: nothing is restored yet, and the same command goes on";
const UNDER_WAY: &str =
    "nothing was touched: a restore is under way, and `etcd-manager recover` follows it";

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
pub(crate) struct Restore {
    #[command(flatten)]
    pub(crate) which: Which,
    /// No backup, but this file of `etcdctl snapshot save`, folder of `etcdctl backup --with-v3`, or data dir of a stopped member, on this machine
    #[arg(long, value_name = "PATH", conflicts_with_all = ["id", "at", "revision", "from"])]
    pub(crate) from_snapshot: Option<PathBuf>,
    /// Write only the keys with this prefix back into the running cluster; nothing restarts. Requires --at, --revision or --id, and
    /// refuses a state that is not recorded exactly. Write a byte as \xNN and a backslash as \\
    #[arg(long, value_name = "PREFIX", requires = "Which", value_parser = Prefix::parse)]
    #[arg(conflicts_with_all = ["from_snapshot", "no_backup", "again"])]
    pub(crate) prefix: Option<Prefix>,
    /// With --prefix: also replace keys that have changed since
    #[arg(long, requires = "prefix", conflicts_with_all = ["from_snapshot", "no_backup", "again"])]
    pub(crate) overwrite: bool,
    /// Accept a --from-snapshot file without a correct checksum, such as a copy of member/snap/db
    #[arg(long, requires = "from_snapshot")]
    pub(crate) skip_hash_check: bool,
    /// Do not take a backup of what is there now first
    #[arg(long)]
    pub(crate) no_backup: bool,
    /// Restore it although the last restore was of the very same state
    #[arg(long)]
    pub(crate) again: bool,
    /// Do not ask at a terminal if the restore disables authentication or brings back other users, roles or passwords
    #[arg(long)]
    pub(crate) allow_weaker_auth: bool,
    /// Show what would be restored and what is in the way, and change nothing
    #[arg(long, conflicts_with = "confirm")]
    pub(crate) dry_run: bool,
    /// The cluster's name, in place of the question
    #[arg(long, value_name = "NAME")]
    pub(crate) confirm: Option<String>,
    /// Follow it for so long; it goes on without you. With --prefix: stop writing after this long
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
    match &arguments.prefix {
        Some(prefix) => Box::pin(prefix::restore(prefix, arguments, environment, screen)).await,
        None => restore_cluster(arguments, environment, screen).await,
    }
}

async fn restore_cluster(
    arguments: &Restore,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let loaded = spec::load(&arguments.place.spec.file)?;
    let spec = loaded.spec.clone();
    // The backup is on this machine, and so is the agent that reads it.
    let reach = AgentOption { agent: None, means: arguments.means.clone() };
    let is_new = form::is_new((&spec, &reach), environment).await?;
    let listed = backups(arguments, is_new, (environment, screen)).await?;
    let source = if let Some(file) = &arguments.from_snapshot {
        Source::saved(file, arguments.skip_hash_check, &spec, environment)?
    } else {
        let now = environment.clock.wall();
        Source::Backup(choose(&listed, (&arguments.which, true), now)?)
    };
    let Some(mut agent) = form::find_agent((&spec, &reach), arguments.dry_run, environment).await?
    else {
        let lines = announcement(&source, (&spec, true, true), environment);
        let auth = weaker_auth(&source, None, &listed);
        lines.iter().map(String::as_str).chain(auth).for_each(|line| screen.error(line));
        return Ok(Outcome::Done);
    };
    let lineage = connect::lineage(&mut agent).await?.filter(|_| !is_new);
    let is_latest = arguments.which.is_latest() && arguments.place.from.is_none();
    if let (Source::Backup(chosen), None, Some(lineage)) =
        (&source, &arguments.place.from, &lineage)
        && let Some(text) = check_epoch(chosen.manifest.id, lineage, is_latest)?
    {
        let last = last_recovery(&mut agent).await?.filter(|it| it.attempt.epoch == lineage.epoch);
        check_time(chosen.state, arguments.which.at, last.map(|it| it.begun_ms))?;
        screen.error(&text);
    }
    for line in announcement(&source, (&spec, is_new, arguments.no_backup), environment) {
        screen.error(&line);
    }
    let auth_warning = if is_new {
        may_form(&mut agent, &spec).await?;
        weaker_auth(&source, None, &listed)
    } else {
        let found = may_begin(&mut agent, source.bytes()).await?;
        if found.serves && is_latest && matches!(source, Source::Backup(_)) {
            return Err(Failure::new(USAGE, HAS_LATEST));
        }
        weaker_auth_than_cluster(&source, &found, lineage.as_ref(), &listed)
    };
    confirm_weaker_auth(auth_warning, arguments, screen)?;
    if arguments.dry_run {
        screen.error("nothing is in the way; without --dry-run it is restored");
        return Ok(Outcome::Done);
    }
    screen.confirm_name(&spec.name, arguments.confirm.as_ref(), "restore")?;
    // What finds no room is told before anything begins.
    let file = source.as_file(&listed, (&spec, environment))?;
    report_unknown_ttls(&*environment.disk, &file.file, screen);
    // Once progress was followed, a Ctrl-C ends this process no more: it is heard between the steps too.
    let mut interrupts = signal(SignalKind::interrupt())?;
    if is_new {
        let formed =
            form::form((&mut agent, &reach), (loaded, arguments), (environment, screen)).await;
        if !matches!(formed, Ok(Outcome::Verdict(Verdict::Converged))) {
            return file.remove(environment).and(formed);
        }
    }
    let found = tokio::select! {
        biased;
        _ = interrupts.recv() => Err(Failure::new(HELD, INTERRUPTED)),
        found = last_check(&mut agent, (&file.file, source.bytes()), arguments, environment) => found,
    };
    match found {
        Ok(found) => {
            put_back((&mut agent, found.host), (file, arguments), (environment, screen)).await
        }
        Err(failure) => file.remove(environment).and(Err(failure)),
    }
}

/// The backups that one is chosen from. A new cluster has none of its own.
async fn backups(
    arguments: &Restore,
    is_new: bool,
    (environment, screen): (&Environment, &mut Screen),
) -> Result<Vec<Listed>, Failure> {
    if arguments.from_snapshot.is_some() {
        Ok(Vec::new())
    } else if is_new {
        listed::only_cluster(listed::listed(&arguments.place, environment, screen).await?)
    } else {
        let place = (&arguments.place, arguments.means.clone());
        listed::listed_of_one(place, environment, screen).await
    }
}

/// Whether anything is in the way, now that the snapshot is a file.
async fn last_check(
    agent: &mut AgentClient<Channel>,
    (file, bytes): (&Path, u64),
    arguments: &Restore,
    environment: &Environment,
) -> Result<EvidenceResponse, Failure> {
    if !arguments.again {
        refuse_repetition(agent, file, environment).await?;
    }
    may_begin(agent, bytes).await
}

/// The agents finish a restore whose command was interrupted. Whoever types it again must not lose what was written since.
async fn refuse_repetition(
    agent: &mut AgentClient<Channel>,
    file: &Path,
    environment: &Environment,
) -> Result<(), Failure> {
    let in_force = connect::lineage(agent).await?.map(|lineage| lineage.epoch);
    let last = last_recovery(agent).await?;
    let last = last.filter(|last| last.question.restores() && Some(last.attempt.epoch) == in_force);
    let Some(Recovery { id, image: Some(image), .. }) = last else { return Ok(()) };
    if backup::read_snapshot(&*environment.disk, file)?.1.sha256 != image.sha256 {
        return Ok(());
    }
    let text = format!(
        "nothing was touched: this state is restored already (`etcd-manager report {id}`); `--again` restores it once more, and drops what was written since"
    );
    Err(Failure::new(REFUSED, text))
}

/// Has the agents restore a snapshot that is on this host, and follows them.
async fn put_back(
    (agent, host): (&mut AgentClient<Channel>, String),
    (Readable { file, is_made }, arguments): (Readable, &Restore),
    (environment, screen): (&Environment, &mut Screen),
) -> Result<Outcome, Failure> {
    let request = RecoverRequest {
        timeout_ms: base::millis(arguments.timeout),
        restores: true,
        no_backup: arguments.no_backup,
        snapshot: file.display().to_string(),
        snapshot_host: host,
        snapshot_bytes: environment.disk.open(&file, Open::Read)?.len()?,
        ..RecoverRequest::default()
    };
    let done = match agent.recover(request).await {
        Ok(lines) => {
            let goes_on = "interrupted: if nodes were stopped already it goes on, and `etcd-manager recover` follows it; else nothing was touched";
            screen::follow_saying(goes_on, lines.into_inner(), arguments.output, screen).await
        }
        Err(status) => Err(status.into()),
    };
    // Alarms come with a snapshot, as in etcd.
    if matches!(done, Ok(Outcome::Verdict(Verdict::Converged)))
        && let Ok(status) = connect::status(agent).await
        && status.members.iter().any(|member| host::tells_full_quota(&member.errors))
    {
        screen.error("warning: the restored state has a full space quota, and takes no writes: `etcd-manager defrag --compact` (docs/operations/full-quota.md)");
    }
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

/// Refuses an `--at` after the start of the last recovery, for which only a state of an earlier epoch was found.
fn check_time(
    state: BackupId,
    at: Option<SystemTime>,
    begun_ms: Option<u64>,
) -> Result<(), Failure> {
    if at.zip(begun_ms).is_none_or(|(at, begun_ms)| base::unix_ms(at) <= begun_ms) {
        return Ok(());
    }
    let text = format!(
        "that moment is not recorded: the cluster was being recovered or restored, or had no backup of its new epoch yet; name a later time, or an earlier one for a state of epoch {}",
        state.epoch
    );
    Err(Failure::new(USAGE, text))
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
        lines.push(format!("There is no cluster {name} yet: it is formed of {nodes}, with a UUID and a cluster ID of its own, and serves clients once the keys are there."));
        return lines;
    }
    lines.push(
        "The cluster keeps its name and UUID, and gets a new epoch, cluster ID and member IDs."
            .to_owned(),
    );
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

/// Checks that a new cluster can be formed for the restore.
async fn may_form(agent: &mut AgentClient<Channel>, spec: &ClusterSpec) -> Result<(), Failure> {
    form::is_possible(spec)?;
    if is_needed(agent).await { Err(Failure::new(REFUSED, UNDER_WAY)) } else { Ok(()) }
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
    let reads = |last: Recovery| matches!(last.phase, Phase::Gathering | Phase::Chosen);
    last_recovery(agent).await.map_or(true, |last| last.is_some_and(reads))
}

/// The one that is under way, else the last one.
async fn last_recovery(agent: &mut AgentClient<Channel>) -> Result<Option<Recovery>, Failure> {
    match agent.report(ReportRequest { id: 0 }).await {
        Ok(told) => serde_json::from_str(&told.into_inner().json).map_err(|error| {
            Failure::failed(format!("the agent's report is not understood: {error}"))
        }),
        // There was none, or the agent knows of no recoveries.
        Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::Unimplemented) => {
            Ok(None)
        }
        Err(status) => Err(status.into()),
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

    #[test]
    fn a_moment_after_a_recovery_began_is_not_taken_from_the_epoch_before() {
        let state = BackupId { epoch: 1, revision: 9, at_s: 5 };
        let at = |seconds| Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        assert!(check_time(state, at(6), Some(7000)).is_ok());
        assert!(check_time(state, None, Some(7000)).is_ok());
        assert_eq!(check_time(state, at(8), Some(7000)).unwrap_err().code, USAGE);
    }
}
