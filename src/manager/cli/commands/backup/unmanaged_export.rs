//! The part of `backup export` for an unmanaged cluster: its included files and restore commands.

use std::path::{Path, PathBuf};

use backup::{Catalog, Manifest, Route, SnapshotUse};
use ops::{
    catalog::{
        included::{Files, shortfall},
        loss,
    },
    cleaner,
    outcome::{Failure, USAGE},
    reporter::Reporter,
    unmanaged::export::{RestoreFacts, lag, restore_commands},
};

use crate::ui::Session;

/// The value of `--initial-cluster`: each member's name and peer URLs.
#[derive(Debug, Clone)]
pub(super) struct Members(Vec<(String, Vec<String>)>);

impl Members {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let mut members: Vec<(String, Vec<String>)> = Vec::new();
        for pair in text.split(',') {
            let pair = pair
                .split_once('=')
                .filter(|it| !it.0.is_empty() && spec::host_and_port(it.1).is_some());
            let (name, url) = pair.ok_or("expected NAME=https://HOST:2380, separated by commas")?;
            match members.iter_mut().find(|it| it.0 == name) {
                Some((_, urls)) => urls.push(url.to_owned()),
                None => members.push((name.to_owned(), vec![url.to_owned()])),
            }
        }
        Ok(Self(members))
    }
}

fn files_dir(out: &Path) -> PathBuf {
    let mut name = out.as_os_str().to_owned();
    name.push(".files");
    name.into()
}

/// Runs before anything is written.
pub(super) fn check(
    manifest: &Manifest,
    out: &Path,
    members: Option<&Members>,
) -> Result<(), Failure> {
    let dir = files_dir(out);
    if manifest.included().is_some() && dir.symlink_metadata().is_ok() {
        return Err(Failure::failed(format!(
            "{} already exists; choose a new file name",
            dir.display()
        )));
    }
    if members.is_some() && manifest.unmanaged.is_none() {
        let text = "--initial-cluster applies only to backups from `backup create --endpoints`";
        return Err(Failure::new(USAGE, text));
    }
    Ok(())
}

/// Follows the export of the snapshot to `out`. Standard output is a shell script.
pub(super) fn finish(
    catalog: &Catalog,
    route: Route<'_>,
    out: &Path,
    members: Option<&Members>,
    session: &mut Session,
) -> Result<(), Failure> {
    let environment = &*session.environment();
    let (disk, manifest, file) = (&*environment.disk, route.manifest, out.display().to_string());
    let Some(cluster) = &manifest.unmanaged else { return Ok(()) };
    let count = manifest.keys.map_or_default(|keys| format!(", keys: {keys}"));
    let verified = if route.is_verified { "" } else { ", NOT verified" };
    session.error(&format!("exported backup {} to {file}{count}{verified}", manifest.id));
    for warning in
        loss::warnings(catalog, manifest.id).into_iter().chain(shortfall(catalog, manifest))
    {
        session.warning(&warning);
    }
    let SnapshotUse { is_kubernetes, alarms } = SnapshotUse::read(disk, out)?;
    let voters = members.map_or(&cluster.voters, |it| &it.0);
    let now_ms = base::unix_ms(environment.clock.wall());
    let lag = lag(manifest.id, catalog.recorded_states(), now_ms);
    let facts =
        RestoreFacts { version: &cluster.version, voters, lag, is_kubernetes, alarms: &alarms };
    session.line(&restore_commands(facts, &file, now_ms).join("\n"));
    session.line(
        "# To restore a second time, export again: the same commands would repeat the revisions.",
    );
    if let Some((files, job)) = Files::of(catalog, manifest)?.zip(manifest.job()) {
        let dir = files_dir(out);
        let count = files.count();
        cleaner::write_new(disk, &dir, |draft| files.write(disk, draft))
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", dir.display())))?;
        pki::gitignore::add_if_near(&dir);
        let host = job.host.escape_debug();
        session.error(&format!(
            "exported the files of host {host} to {} (count: {count})",
            dir.display()
        ));
    }
    Ok(())
}
