//! The limits that systemd places on a scheduled backup.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use crate::outcome::{Failure, REFUSED};

const TEMPORARY: [&str; 4] = ["/tmp", "/var/tmp", "/dev/shm", "/run"];
const EDIT: &str = "with `systemctl edit etcd-manager-backup.service` (docs/start/any-etcd.md)";

/// The origin of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runner {
    PackagedService,
    Other,
}

impl Runner {
    /// Refuses a destination whose files systemd deletes.
    pub(super) fn require_lasting(self, dir: &Path) -> Result<(), Failure> {
        let real = dir.ancestors().find_map(|it| it.canonicalize().ok()).unwrap_or_default();
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        if !self.is_temporary(&real, &mounts) {
            return Ok(());
        }
        Err(Failure::new(
            REFUSED,
            format!(
                "cannot store backups in {}: systemd deletes a service's files there. Pass an object store or a directory such as /var/lib/etcd-manager-backup/backups to --to",
                dir.display()
            ),
        ))
    }

    /// `mounts` is in the format of `/proc/self/mountinfo`.
    fn is_temporary(self, dir: &Path, mounts: &str) -> bool {
        let Some(parent) = TEMPORARY.iter().find(|it| dir.starts_with(it)) else { return false };
        let all = mounts.lines().filter_map(|line| {
            let mut fields = line.split(' ').skip(3);
            Some((fields.next()?, PathBuf::from(fields.next()?)))
        });
        let own =
            all.filter(|it| dir.starts_with(&it.1)).max_by_key(|it| it.1.components().count());
        let (source, point) = own.unwrap_or_default();
        // A disk may be mounted further down, as in /run/media.
        Path::new(parent).starts_with(point)
            && (self == Self::PackagedService || source.contains("/systemd-private-"))
    }

    pub(super) fn write_advice(self, error: &io::Error) -> Option<String> {
        let is_denied =
            matches!(error.kind(), ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied);
        (is_denied && self == Self::PackagedService).then(|| format!(
            "With DynamicUser=yes, the service can write only below /var/lib/etcd-manager-backup. For another directory, set DynamicUser=no and a User= who owns it, {EDIT}"
        ))
    }

    pub(super) fn read_advice(self, error: &io::Error) -> Option<String> {
        (error.kind() == ErrorKind::PermissionDenied && self == Self::PackagedService)
            .then(|| format!("Set AmbientCapabilities=CAP_DAC_READ_SEARCH {EDIT}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_directory_is_temporary_in_any_service() {
        let mounts = "1 0 8:1 / / rw\n2 1 8:1 /var/tmp/systemd-private-a/tmp /var/tmp rw\n3 1 8:2 / /run/media/disk rw";
        for (dir, expected) in [
            ("/var/tmp/b", [true, true]),
            ("/tmp/b", [true, false]),
            ("/run/media/disk/b", [false, false]),
            ("/var/backups", [false, false]),
        ] {
            let runners = [Runner::PackagedService, Runner::Other];
            assert_eq!(runners.map(|it| it.is_temporary(dir.as_ref(), mounts)), expected, "{dir}");
        }
    }
}
