//! Notices when the `etcd.service` from `join` or a package is overwritten.
//!
//! The agent keeps a copy of that unit. The copy shows that the name was not another installation's,
//! and lets the operator restore the unit.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use disk::Disk;

use crate::{
    boot::{
        marks::is_own_service_file,
        replaced,
        unit::{self, ADMIN_UNITS, NODES},
    },
    host::HostSettings,
};

/// Updates the copy. Returns the paths of the unit and the copy if the unit is overwritten. Blocks.
#[must_use]
pub fn check(settings: &HostSettings) -> Option<(PathBuf, PathBuf)> {
    // The unit stands only for the nodes of the default agent.
    unit::current_service().filter(|it| it.unit() == "etcd-manager.service")?;
    let (file, copy) = (Path::new(ADMIN_UNITS).join(NODES), settings.state_dir.join(NODES));
    let is_adopted = replaced::all(&settings.state_dir).iter().any(|(path, _)| *path == file);
    let text =
        if is_adopted || !file.exists() { None } else { Some(disk::read_small_text(&file).ok()?) };
    let is_overwritten = compare(&*settings.disk, text.as_deref(), &copy)
        .inspect_err(|error| tracing::debug!("cannot update {}: {error}", copy.display()));
    is_overwritten.ok()?.then_some((file, copy))
}

/// Whether `text` has replaced the manager's unit. `None` gives up the name.
fn compare(disk: &dyn Disk, text: Option<&str>, copy: &Path) -> io::Result<bool> {
    let saved = fs::read_to_string(copy).ok();
    match text {
        // A masked unit is empty.
        Some(text) if !is_own_service_file(text) => return Ok(saved.is_some() && !text.is_empty()),
        _ if text == saved.as_deref() => {}
        Some(text) => disk::replace(disk, copy, text.as_bytes())?,
        None => disk.remove_file(copy)?,
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_foreign_unit_is_reported_only_if_it_replaced_the_managers() {
        let root = tempfile::tempdir().unwrap();
        let copy = root.path().join(NODES);
        let own = Some(include_str!("../../../../systemd/etcd.service"));
        let other = Some("[Service]\nExecStart=/usr/bin/etcd\n");
        let reports = |text| compare(&disk::RealDisk, text, &copy).unwrap();
        assert_eq!([other, own, Some(""), other].map(reports), [false, false, false, true]);
        assert_eq!(fs::read_to_string(&copy).ok().as_deref(), own);
        assert_eq!([own, None, other].map(reports), [false; 3]);
    }
}
