//! Gives a backup directory a history of hours without waiting for them.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result};
use base::{Clock, SystemClock};
use disk::RealDisk;

/// The cluster's subdirectory of a destination.
pub(crate) fn cluster_dir(destination: &Path) -> Result<PathBuf> {
    let mut paths = fs::read_dir(destination)?.flatten().map(|it| it.path());
    paths.find(|it| it.is_dir() && !it.ends_with("scratch")).context("the cluster's directory")
}

/// The names of the backups that have a verification result, which sort by time.
pub(crate) fn verified(dir: &Path) -> Result<BTreeSet<String>> {
    let names = fs::read_dir(dir)?.flatten().filter_map(|it| it.file_name().into_string().ok());
    Ok(names.filter_map(|it| it.strip_suffix(".verified.json").map(str::to_owned)).collect())
}

/// Copies an unencrypted backup into each of `dirs`, from the first, as a scheduled backup of an
/// earlier hour. Returns its name.
pub(crate) fn plant(dirs: &[PathBuf], id: &str, hours_ago: u32) -> Result<String> {
    let time = SystemClock.wall() - Duration::from_secs(3600) * hours_ago;
    let time = humantime::format_rfc3339_seconds(time).to_string().replace(['-', ':'], "");
    let new = format!("{time}-{}", id.split_once('-').context("a backup's name")?.1);
    let read = |ending: &str| fs::read(dirs[0].join(format!("{id}{ending}")));
    let manifest = disk::without_checksum(read(".json")?, &dirs[0])?;
    let mut manifest: serde_json::Value = serde_json::from_slice(&manifest)?;
    (manifest["id"], manifest["by_hand"]) = (new.clone().into(), false.into());
    let manifest = disk::with_checksum(&serde_json::to_vec(&manifest)?);
    let files = [
        (".db.zst", read(".db.zst")?),
        (".verified.json", read(".verified.json")?),
        (".json", manifest),
    ];
    for dir in dirs {
        for (ending, content) in &files {
            disk::replace(&RealDisk, &dir.join(format!("{new}{ending}")), content)?;
        }
    }
    Ok(new)
}
