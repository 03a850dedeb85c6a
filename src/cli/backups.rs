//! `backup create|verify` ask the agent of this machine; `list`, `export` and `prune` read folders and object stores, and need none.

use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use backup::{Backup as Found, BackupId, DeltaId, History, Verdict};
use base::shown_bytes;
use clap::{Args, Subcommand};
use disk::{Disk, Open};
use serde::Serialize;
use tonic::{Code, Status};
use wire::agentpb::{CreateBackupRequest, VerifyBackupRequest};

use crate::{
    chosen::{Which, choose},
    connect,
    diff::{Diff, diff},
    lease_warning::report_unknown_ttls,
    listed::{Listed, Where, listed, listed_of_one, spec_of, unpack},
    options::{AgentOption, Environment, Output, SpecOption, TlsOption},
    outcome::{Failure, Outcome, REFUSED},
    screen::{self, Screen},
};

const COLUMNS: [&str; 7] = ["BACKUP", "REVISION", "KEYS", "SIZE", "AGE", "VERIFIED", "NODE"];

#[derive(Debug, Args)]
pub(crate) struct Backup {
    #[command(subcommand)]
    pub(crate) verb: BackupVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupVerb {
    /// Take one now, into the folders and object stores that the spec names
    Create(Ask),
    /// List those of this machine and of the object stores, with revision, size, age, and when each was verified
    List(List),
    /// Show what changed between two points, to find the moment of a mistake
    ///
    /// Lists revisions with their times and the largest deletions, each with the `restore --prefix` command that undoes it. Values are
    /// never printed. docs/operations/undo.md
    Diff(Diff),
    /// Make a member of a backup that no client reaches, and compare what it has with what the cluster had
    Verify(Verify),
    /// Write the snapshot of a backup, or of any moment since, to a file, as `etcdctl snapshot save` makes it
    ///
    /// `etcd-manager recover --from-snapshot`, `etcd-node restore` and upstream's `etcdutl snapshot restore` take it.
    Export(Export),
    /// Delete the backups of this machine and of the object stores that no rule of the spec keeps; agents do so after each backup
    Prune(Prune),
    /// Make a key that encrypts backups, and print its public key
    Keygen {
        /// The file to write; it must not exist
        #[arg(value_name = "FILE")]
        out: PathBuf,
    },
}

/// Of an agent.
#[derive(Debug, Args)]
pub(crate) struct Ask {
    /// Form of the progress
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    reach: AgentOption,
    #[command(flatten)]
    spec: SpecOption,
}

#[derive(Debug, Args)]
pub(crate) struct Verify {
    /// The backup, or how its name begins [default: the last one]
    #[arg(default_value = "", hide_default_value = true)]
    backup: String,
    #[command(flatten)]
    ask: Ask,
}

#[derive(Debug, Args)]
pub(crate) struct List {
    /// Form of the list; docs/backups.md describes the JSON
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    place: Where,
}

#[derive(Debug, Args)]
pub(crate) struct Export {
    /// The file to write; it must not exist
    #[arg(value_name = "FILE")]
    out: PathBuf,
    #[command(flatten)]
    which: Which,
    #[command(flatten)]
    place: Where,
}

#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Show what would become of each, and why, and delete nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    spec: SpecOption,
}

pub(crate) async fn backup(
    arguments: &Backup,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    match &arguments.verb {
        BackupVerb::Create(ask) => {
            let mut agent = connect::agent_for(&ask.spec.file, &ask.reach).await?;
            let lines = agent.create_backup(CreateBackupRequest {}).await.map_err(refused)?;
            let goes_on = "interrupted: the agent goes on with the backup";
            screen::follow_saying(goes_on, lines.into_inner(), ask.output, screen).await
        }
        BackupVerb::Verify(Verify { backup, ask }) => {
            let mut agent = connect::agent_for(&ask.spec.file, &ask.reach).await?;
            let request = VerifyBackupRequest { id: backup.clone() };
            let lines = agent.verify_backup(request).await.map_err(refused)?;
            let goes_on =
                "interrupted: the agent goes on, and `backup list` shows what comes of it";
            screen::follow_saying(goes_on, lines.into_inner(), ask.output, screen).await
        }
        BackupVerb::List(list) => show(list, environment, screen).await,
        BackupVerb::Diff(arguments) => diff(arguments, environment, screen).await,
        BackupVerb::Export(export) => write(export, environment, screen).await,
        BackupVerb::Prune(prune) => delete(prune, environment, screen).await,
        BackupVerb::Keygen { out } => keygen(out, &*environment.disk, screen),
    }
}

fn keygen(out: &Path, disk: &dyn Disk, screen: &mut Screen) -> Result<Outcome, Failure> {
    let ((text, public), name) = (backup::generate_key(), out.display());
    let told = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::failed(format!(
            "{name} is there already, and backups may need it: name a new file"
        )),
        _ => Failure::failed(format!("{name}: {error}")),
    };
    drop(disk.open(out, Open::CreateNew).map_err(told)?);
    if let Err(error) = disk::replace(disk, out, text.as_bytes()) {
        disk.remove_file(out)?;
        return Err(told(error));
    }
    screen.error(&format!("Keep a copy of {name} away from the hosts: without it nobody can read what it encrypts. Its public key, for `recipients`:"));
    screen.line(&public);
    Ok(Outcome::Done)
}

fn refused(status: Status) -> Failure {
    if status.code() == Code::Unimplemented {
        return Failure::new(REFUSED, "the agent is of an earlier build, which takes no backups");
    }
    status.into()
}

/// A backup in `--output json`.
#[derive(Debug, Serialize)]
struct Row<'a> {
    id: BackupId,
    folder: &'a Path,
    at_ms: u64,
    epoch: u64,
    revision: i64,
    cluster: Option<&'a str>,
    uuid: Option<&'a str>,
    node: Option<&'a str>,
    keys: Option<u64>,
    leases: Option<u64>,
    bytes: Option<u64>,
    snapshot_bytes: Option<u64>,
    recipients: Option<&'a [String]>,
    reaches_revision: i64,
    reaches_ms: u64,
    verified_ms: Option<u64>,
    damage: Option<&'a str>,
}

fn row<'a>(Listed { store, deltas, .. }: &'a Listed, backup: &'a Found) -> Row<'a> {
    let deltas: Vec<DeltaId> = deltas.iter().map(|(id, _)| *id).collect();
    let reach = backup.reach(&deltas);
    let manifest = backup.manifest.as_ref();
    let whole = manifest.ok();
    Row {
        id: backup.id,
        folder: store.folder(),
        at_ms: base::unix_ms(backup.id.taken()),
        epoch: backup.id.epoch,
        revision: backup.id.revision,
        cluster: whole.map(|it| it.cluster.as_str()),
        uuid: whole.map(|it| it.uuid.as_str()),
        node: whole.map(|it| it.node.as_str()),
        keys: whole.and_then(|it| it.keys),
        leases: whole.map(|it| it.facts.leases),
        bytes: whole.map(|it| it.stored.bytes),
        snapshot_bytes: whole.map(|it| it.snapshot.bytes),
        recipients: whole.map(|it| &*it.recipients),
        reaches_revision: reach.revision,
        reaches_ms: base::unix_ms(reach.taken()),
        verified_ms: backup.verified.as_ref().map(|it| it.at_ms),
        damage: manifest.err().or(backup.fault.as_ref()).map(String::as_str),
    }
}

async fn show(
    list: &List,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let all = listed(&list.place, environment, screen).await?;
    if list.output == Output::Json {
        let rows = all.iter().flat_map(|it| it.backups.iter().map(|backup| row(it, backup)));
        let text = serde_json::to_string_pretty(&rows.collect::<Vec<_>>());
        screen.line(&text.map_err(|error| Failure::failed(error.to_string()))?);
        return Ok(Outcome::Done);
    }
    if all.iter().all(|it| it.backups.is_empty()) {
        screen.line("no backups");
    }
    let now_ms = base::unix_ms(environment.clock.wall());
    for here in &all {
        screen.line(&format!("{}:", here.store.folder().display()));
        let rows: Vec<Row<'_>> = here.backups.iter().map(|backup| row(here, backup)).collect();
        let mut shown = vec![COLUMNS.map(str::to_owned).to_vec()];
        shown.extend(rows.iter().map(|row| cells(row, now_ms)));
        screen.print(&base::table(&shown));
        let encrypted = rows.iter().filter(|row| row.recipients.is_some_and(|it| !it.is_empty()));
        if let count @ 1.. = encrypted.count() {
            screen.line(&format!("{count} of {} encrypted", rows.len()));
        }
        for (first, last) in moments(&rows) {
            let (from, to) = (time(first.at_ms), time(last.reaches_ms));
            let revision = last.reaches_revision;
            screen.line(&format!("any moment since {from}, up to revision {revision} of {to}"));
        }
    }
    Ok(Outcome::Done)
}

/// The first and the last backup of each row of them that deltas connect.
fn moments<'a, 'b>(rows: &'b [Row<'a>]) -> Vec<(&'b Row<'a>, &'b Row<'a>)> {
    let is_one = |later: &Row<'_>, earlier: &Row<'_>| {
        later.epoch == earlier.epoch && earlier.reaches_revision >= later.revision
    };
    let connected = rows.chunk_by(is_one).filter_map(|run| Some((run.last()?, run.first()?)));
    connected.filter(|(first, last)| first.revision < last.reaches_revision).collect()
}

fn time(at_ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms)).to_string()
}

fn cells(row: &Row<'_>, now_ms: u64) -> Vec<String> {
    let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |it| it.to_string());
    vec![
        row.id.to_string(),
        row.revision.to_string(),
        number(row.keys),
        row.bytes.map_or_else(|| "-".to_owned(), shown_bytes),
        age(row.at_ms, now_ms),
        match (row.damage, row.verified_ms) {
            (Some(damage), _) => format!("DAMAGED: {damage}"),
            (None, Some(at_ms)) => format!("{} ago", age(at_ms, now_ms)),
            (None, None) => "no".to_owned(),
        },
        row.node.unwrap_or("-").to_owned(),
    ]
}

fn age(at_ms: u64, now_ms: u64) -> String {
    let seconds = now_ms.saturating_sub(at_ms) / 1000;
    // Nobody needs the seconds of yesterday.
    let unit = if seconds < 3600 { 1 } else { 60 };
    humantime::format_duration(Duration::from_secs(seconds / unit * unit)).to_string()
}

async fn write(
    export: &Export,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let all = listed_of_one((&export.place, TlsOption::default()), environment, screen).await?;
    let chosen = choose(&all, (&export.which, false), environment.clock.wall())?;
    if let Some(text) = chosen.difference() {
        screen.error(&text);
    }
    let (id, revision) = (chosen.manifest.id, chosen.state.revision);
    unpack(&all, (id, revision, History::Kept), &export.out)?;
    report_unknown_ttls(&*environment.disk, &export.out, screen);
    let out = export.out.display();
    screen.line(&if revision == id.revision {
        format!("{out} has the snapshot of backup {id}")
    } else {
        format!("{out} has the snapshot of revision {revision}, by backup {id} and what was written since")
    });
    Ok(Outcome::Done)
}

async fn delete(
    prune: &Prune,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let spec = spec_of(&prune.spec).await?;
    let Some(wanted) = &spec.backup else { return Ok(Outcome::Done) };
    let place = Where::of_spec(prune.spec.file.clone());
    let now_s = base::unix_ms(environment.clock.wall()) / 1000;
    let place = (&place, TlsOption::default());
    let all = listed_of_one(place, environment, screen).await?;
    for Listed { store, backups, deltas } in all {
        screen.line(&format!("{}:", store.folder().display()));
        let rules = if store.bucket().is_some() { wanted } else { &wanted.for_folders() };
        let judged = backup::judge((&backups, &deltas), rules, now_s);
        for (delta, reason) in judged.deltas {
            if !prune.dry_run {
                store.remove_delta(delta)?;
            }
            screen.line(&format!("{delta}  goes: {reason}"));
        }
        for (candidate, verdict) in judged.backups {
            if matches!(verdict, Verdict::Delete(_)) && !prune.dry_run {
                store.remove(candidate.id)?;
            }
            screen.line(&format!("{}  {verdict}", candidate.id));
        }
    }
    Ok(Outcome::Done)
}
