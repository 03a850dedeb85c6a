//! `backup list`: the backups in all destinations, and the states that can be restored from them.

use std::{collections::BTreeMap, path::Path, time::Duration};

use backup::{Backup, BackupId, Catalog, FileId, ListedLocation, StateRange};
use base::{VerificationLevel, shown_bytes};
use clap::Args;
use ops::{
    audit::find_agent,
    catalog::{
        damage::report_damage,
        discover::{catalog_of, listed},
        restore_point::{fault_lines, missing_key},
    },
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};
use serde::Serialize;

use crate::{
    options::{BackupSourceArgs, output_format, parsed::Parsed},
    ui::{Session, Ui},
};

const COLUMNS: [&str; 8] =
    ["BACKUP", "REVISION", "KEYS", "SIZE", "AGE", "VERIFIED", "NODE", "COPIES"];

#[derive(Debug, Args)]
pub(crate) struct List {
    /// Read every file, and exit with status 1 if any is unusable. Without this, only known damage
    /// is shown
    #[arg(long)]
    read_data: bool,
    /// Output format; docs/backups/reference.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    backup_source: Parsed<BackupSourceArgs>,
}

/// A copy of a backup in `--output json`.
#[derive(Debug, Serialize)]
struct Row<'a> {
    id: BackupId,
    #[serde(rename = "folder")]
    dir: &'a Path,
    host: Option<&'a str>,
    at_ms: u64,
    epoch: u64,
    revision: i64,
    cluster: Option<&'a str>,
    uuid: Option<&'a str>,
    node: Option<&'a str>,
    keys: Option<u64>,
    leases: Option<u64>,
    v2_keys: Option<u64>,
    bytes: Option<u64>,
    snapshot_bytes: Option<u64>,
    recipients: Option<&'a [String]>,
    reaches_revision: i64,
    reaches_ms: u64,
    verified_ms: Option<u64>,
    verification_level: Option<VerificationLevel>,
    damage: Option<String>,
}

pub(super) async fn list(list: &List, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let listing = listed(&list.backup_source, session).await?;
    let mut clusters: BTreeMap<_, Vec<ListedLocation>> = BTreeMap::new();
    for source in &listing.sources {
        let key = (listing.is_earlier(source), source.store.directory_name());
        clusters.entry(key).or_default().push(source.clone());
    }
    let catalogs: Vec<Catalog> =
        clusters.into_values().map(|it| catalog_of(it, environment)).collect();
    if list.read_data {
        session
            .quiet_step("Reading all files")
            .metered(&environment.meter, |_| catalogs.iter().for_each(Catalog::check_all));
        let source = &list.backup_source;
        // The backups in `--from` may be of any cluster.
        if let Some(own) = catalogs.first().filter(|it| !it.faults().is_empty())
            && source.from.is_none()
            && let Some(mut agent) = find_agent(&source.spec_file, &source.agent_options).await
        {
            report_damage(own, &mut agent, session).await;
        }
        catalogs.iter().find_map(missing_key).map_or(Ok(()), Err)?;
    }
    if list.output == Output::Json {
        let text =
            serde_json::to_string_pretty(&catalogs.iter().flat_map(rows).collect::<Vec<_>>());
        session.line(&text.map_err(|error| Failure::failed(error.to_string()))?);
    } else {
        if catalogs.iter().all(|catalog| catalog.listed_backups().next().is_none()) {
            session.line("no backups");
        }
        let now_ms = base::unix_ms(environment.clock.wall());
        for catalog in &catalogs {
            if let Some(earlier) = catalog.sources().first().filter(|it| listing.is_earlier(it)) {
                let name = earlier.store.directory_name();
                session.line(&format!(
                    "\nAn earlier cluster of this name; `--from {name}` selects it."
                ));
            }
            print(catalog, now_ms, session);
        }
    }
    let mut faults: Vec<String> = catalogs.iter().flat_map(fault_lines).collect();
    let backups =
        catalogs.iter().flat_map(Catalog::sources).map(|ListedLocation { inventory, .. }| {
            inventory.backups.iter().filter(|it| it.whole().is_none()).count()
                + inventory.quarantined.len()
        });
    if let (count @ 1.., true) = (backups.sum::<usize>(), list.read_data) {
        faults.push(format!("files that were already known to be damaged: {count}"));
    }
    if faults.is_empty() { Ok(Outcome::Done) } else { Err(Failure::failed(faults.join("\n"))) }
}

fn rows(catalog: &Catalog) -> Vec<Row<'_>> {
    let (routes, faults) = (catalog.routes(), catalog.faults());
    let mut rows = Vec::new();
    for source in catalog.sources() {
        for backup in &source.inventory.backups {
            let route = routes.iter().find(|route| route.manifest.id == backup.id);
            let mut row = row(source, backup, route.map_or(backup.id, |route| route.state));
            let fault = faults.iter().find(|fault| {
                fault.is_damage
                    && fault.file == FileId::Backup(backup.id)
                    && fault.location == source.store.dir()
            });
            row.damage = row.damage.or_else(|| Some(fault?.reason.clone()));
            rows.push(row);
        }
    }
    rows
}

fn row<'a>(source: &'a ListedLocation, backup: &'a Backup, agent_options: BackupId) -> Row<'a> {
    let manifest = backup.manifest.as_ref();
    let whole = manifest.ok();
    Row {
        id: backup.id,
        dir: source.store.dir(),
        host: source.store.host(),
        at_ms: base::unix_ms(backup.id.taken()),
        epoch: backup.id.epoch,
        revision: backup.id.revision,
        cluster: whole.map(|it| it.cluster.as_str()),
        uuid: whole.map(|it| it.uuid.as_str()),
        node: whole.map(|it| it.node.as_str()),
        keys: whole.and_then(|it| it.keys),
        leases: whole.map(|it| it.facts.leases),
        v2_keys: whole.map(|it| it.facts.v2.map_or(0, |content| content.keys)),
        bytes: whole.map(|it| it.stored.bytes),
        snapshot_bytes: whole.map(|it| it.snapshot.bytes),
        recipients: whole.map(|it| &*it.recipients),
        reaches_revision: agent_options.revision,
        reaches_ms: base::unix_ms(agent_options.taken()),
        verified_ms: backup.verified.as_ref().map(|it| it.at_ms),
        verification_level: backup.verified.as_ref().map(|it| it.level),
        damage: manifest.err().or(backup.fault.as_ref()).cloned(),
    }
}

/// Prints one cluster's locations, backups, damaged copies and restorable states.
fn print(catalog: &Catalog, now_ms: u64, ui: &mut Ui) {
    let locations = catalog.sources().iter().map(|it| it.store.dir().display().to_string());
    ui.line(&format!("{}:", locations.collect::<Vec<_>>().join("\n")));
    let (mut rows, routes) = (rows(catalog), catalog.routes());
    rows.sort_by_key(|row| (std::cmp::Reverse(row.id), row.damage.is_some()));
    let backups: Vec<&[Row<'_>]> = rows.chunk_by(|one, other| one.id == other.id).collect();
    let mut table = vec![COLUMNS.map(str::to_owned).to_vec()];
    table.extend(backups.iter().map(|copies| {
        let id = copies[0].id;
        let level = catalog.verification_level(id).unwrap_or_default();
        cells(copies, routes.iter().any(|route| route.manifest.id == id), level, now_ms)
    }));
    add_v2_column(&mut table, &backups.iter().map(|it| it[0].v2_keys).collect::<Vec<_>>());
    if let Some(job) = routes.first().and_then(|it| it.manifest.job()) {
        let owner = if job.owner.is_empty() { "none" } else { &job.owner };
        ui.line(&format!(
            "latest backup: host {}, job {}",
            job.host.escape_debug(),
            owner.escape_debug()
        ));
    }
    ui.print(&base::table(&table));
    let encrypted = backups.iter().filter(|it| it[0].recipients.is_some_and(|it| !it.is_empty()));
    if let count @ 1.. = encrypted.count() {
        ui.line(&format!("{count} of {} encrypted", backups.len()));
    }
    if let count @ 1.. = backups.iter().filter(|it| it[0].v2_keys > Some(0)).count() {
        ui.line(&format!("{count} of {} with API v2 keys", backups.len()));
    }
    // Without agents, no backup reaches the full level.
    let is_managed = routes.iter().all(|it| it.manifest.unmanaged.is_none());
    if let Some(id) = routes.iter().find(|it| is_managed && it.is_verified).map(|it| it.manifest.id)
        && let Some(limitation) =
            catalog.verification_level(id).and_then(VerificationLevel::limitation)
    {
        ui.warning(&format!("backup {id} is not fully verified: {limitation}"));
    }
    for Row { id, dir, damage, .. } in &rows {
        if let Some(damage) = damage {
            ui.line(&format!("DAMAGED: {damage} ({id} in {})", dir.display()));
        }
    }
    for ListedLocation { store, inventory } in catalog.sources() {
        for id in &inventory.quarantined {
            ui.line(&format!("DAMAGED: delta {id} in {}", store.dir().display()));
        }
    }
    let ranges = catalog.ranges();
    // Single states are in the table, but the last state of each epoch always gets a line.
    let is_last = |range: &StateRange| {
        ranges.iter().rfind(|it| it.last.epoch == range.last.epoch) == Some(range)
    };
    for range in ranges.iter().filter(|it| it.last.revision > it.first.revision || is_last(it)) {
        // Only a test restore shows that this build can read the format of a backup.
        let is_tested = routes.iter().any(|it| it.is_verified && range.contains(it.manifest.id));
        let label = if is_tested { "restorable" } else { "not verified as restorable" };
        ui.line(&format!("{label}: {range}"));
    }
    let agent_options = ranges.last().map(|range| (range.last.epoch, range.last.revision));
    if let Some(last) =
        catalog.last_recorded().filter(|it| Some((it.epoch, it.revision)) > agent_options)
    {
        let is_unread = catalog.faults().iter().any(|fault| !fault.is_damage);
        let cause = if is_unread { "could not be read" } else { "are missing or damaged" };
        ui.line(&format!(
            "NOT restorable: later states, up to revision {} of epoch {}. Files {cause}.",
            last.revision, last.epoch
        ));
    }
}

/// The table row of one backup. `copies` must have the intact ones first.
fn cells(
    copies: &[Row<'_>],
    is_usable: bool,
    level: VerificationLevel,
    now_ms: u64,
) -> Vec<String> {
    let row = &copies[0];
    let intact = || copies.iter().filter(|copy| is_usable && copy.damage.is_none());
    let unknown = || "-".to_owned();
    vec![
        row.id.to_string(),
        row.revision.to_string(),
        row.keys.map_or_else(unknown, |keys| keys.to_string()),
        row.bytes.map_or_else(unknown, shown_bytes),
        age(row.at_ms, now_ms),
        match intact().filter_map(|copy| copy.verified_ms).max() {
            Some(at_ms) => format!("{} ago ({level})", age(at_ms, now_ms)),
            None if is_usable => "no".to_owned(),
            None if copies.iter().any(|copy| copy.damage.is_some()) => "DAMAGED".to_owned(),
            None => "UNREADABLE".to_owned(),
        },
        row.node.map_or_else(unknown, str::to_owned),
        intact().count().to_string(),
    ]
}

/// Adds each backup's number of API v2 keys, if any has some. The other columns keep their positions.
fn add_v2_column(table: &mut [Vec<String>], counts: &[Option<u64>]) {
    if let [header, rows @ ..] = table
        && counts.iter().any(|count| *count > Some(0))
    {
        header.push("V2-KEYS".to_owned());
        for (row, count) in rows.iter_mut().zip(counts) {
            row.push(count.map_or_else(|| "-".to_owned(), |count| count.to_string()));
        }
    }
}

fn age(at_ms: u64, now_ms: u64) -> String {
    let seconds = now_ms.saturating_sub(at_ms) / 1000;
    let unit = match seconds / 3600 {
        0 => 1,
        1..48 => 60,
        hours => return format!("{}days", hours / 24),
    };
    humantime::format_duration(Duration::from_secs(seconds / unit * unit)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_keys_get_a_column_only_if_a_backup_has_some() {
        let mut table = vec![Vec::new(); 4];
        add_v2_column(&mut table, &[Some(0), Some(0), None]);
        assert!(table.concat().is_empty());
        add_v2_column(&mut table, &[Some(0), Some(7), None]);
        assert_eq!(table, [["V2-KEYS"], ["0"], ["7"], ["-"]]);
    }
}
