//! Determines what a data directory holds from the header of its WAL. Read-only.

use base::{ClusterId, MemberId};
use std::path::{Path, PathBuf};

use base::ErrorChain;
use disk::{Directory, Disk, is_of_others};
use plan::{DataDir, DataFormat, Fact};
use spec::DataPaths;
use wal::WalError;

/// A bbolt file has at least four pages. The guard file of `etcd-node` is far smaller.
const BBOLT_BYTES_MIN: u64 = 4 * 4096;

pub(crate) fn read_data_dir(
    disk: &dyn Disk,
    data_dir: &Path,
    wal_dir: Option<&Path>,
) -> Fact<DataDir> {
    let wal = wal_dir.map_or_else(|| data_dir.join("member/wal"), Path::to_owned);
    let has_log = match wal::exists(disk, &wal) {
        Ok(has_log) => has_log,
        Err(error) => return Fact::Unknown(format!("{}: {error}", wal.display())),
    };
    if has_log {
        return match wal::identity(disk, &wal) {
            Ok(found) => Fact::Known(DataDir::Formed {
                cluster: found.cluster_id.into(),
                member: found.node_id.into(),
            }),
            Err(WalError::Corrupt { .. }) => Fact::Known(DataDir::Damaged),
            Err(error) => Fact::Unknown(ErrorChain(&error).to_string()),
        };
    }
    let names = match names(disk, data_dir) {
        Ok(names) => names,
        Err(error) => return Fact::Unknown(format!("{}: {error}", data_dir.display())),
    };
    if names.iter().any(|name| name == "member") && holds_more_than_dirs(disk, data_dir) {
        return Fact::Known(DataDir::Damaged);
    }
    // Upstream etcd briefly creates `.touch` at each start.
    let is_foreign = |name: &String| name != "member" && name != ".touch" && !is_of_others(name);
    // A directory of the guard's name belongs to a v2 proxy.
    let strangers = names.iter().any(is_foreign) || data_dir.join(disk::GUARD).is_dir();
    Fact::Known(if strangers { DataDir::Foreign } else { DataDir::Empty })
}

/// The program that can open a data directory. Only `member/snap/db` decides, because an interrupted
/// conversion in either direction can leave `member/kv` next to a database of stock etcd.
pub(crate) fn format_of(disk: &dyn Disk, data_dir: &Path) -> Option<DataFormat> {
    let bytes = std::fs::metadata(data_dir.join("member/snap/db")).ok()?.len();
    if bytes >= BBOLT_BYTES_MIN {
        return Some(DataFormat::Stock);
    }
    disk.exists(&data_dir.join("member/kv")).ok()?.then_some(DataFormat::EtcdNode)
}

/// The corrupt database files that the node has renamed and kept.
pub(crate) fn put_aside(disk: &dyn Disk, data_dir: &Path) -> Vec<PathBuf> {
    let found = disk.list(&data_dir.join("member/kv")).unwrap_or_default().into_iter();
    found.filter(|item| item.name.contains(".damaged-")).map(|item| item.path).collect()
}

/// Returns the data or WAL directory if it is certainly missing. A member without either has
/// forgotten its votes or its state, and must not start (R17).
pub(crate) fn lost(disk: &dyn Disk, paths: &DataPaths) -> Option<PathBuf> {
    // Test for `member`, because a mount point remains when its content is gone.
    if disk.exists(&paths.data_dir.join("member")).is_ok_and(|is_there| !is_there) {
        return Some(paths.data_dir.clone());
    }
    let log = paths.log();
    let is_leaving = Directory::find(&log).and_then(|log| log.is_leaving(disk));
    let is_gone = wal::exists(disk, &log).is_ok_and(|has_log| !has_log);
    (is_gone || is_leaving.is_ok_and(|it| it)).then_some(log)
}

fn names(disk: &dyn Disk, dir: &Path) -> std::io::Result<Vec<String>> {
    match disk.list(dir) {
        Ok(items) => Ok(items.into_iter().map(|item| item.name).collect()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Whether a database or snapshot exists, which without a WAL means that the WAL was removed. A
/// first start that was killed early leaves only directories and a lock file.
fn holds_more_than_dirs(disk: &dyn Disk, data_dir: &Path) -> bool {
    let snap = names(disk, &data_dir.join("member/snap")).unwrap_or_default();
    let store = names(disk, &data_dir.join("member/kv")).unwrap_or_default();
    snap.iter().any(|name| Path::new(name).extension().is_some_and(|end| end == "snap"))
        || store.iter().any(|name| name == "state.redb")
}

/// The cluster and member id in the WAL at `paths`.
pub(crate) fn held(disk: &dyn Disk, paths: &DataPaths) -> Option<(ClusterId, MemberId)> {
    match read_data_dir(disk, &paths.data_dir, paths.wal_dir.as_deref()) {
        Fact::Known(DataDir::Formed { cluster, member }) => Some((cluster, member)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Arc};

    use disk::RealDisk;
    use wal::{Wal, WalConfig};
    use wire::walpb;

    use super::*;

    fn dir_with_log(content: &[u8]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("member/wal")).unwrap();
        let log = dir.path().join("member/wal/0000000000000000-0000000000000000.wal");
        #[expect(clippy::disallowed_methods, reason = "test input")]
        fs::write(log, content).unwrap();
        dir
    }

    fn inspect(dir: &Path) -> Fact<DataDir> {
        read_data_dir(&RealDisk, dir, None)
    }

    #[test]
    fn a_formed_dir_names_cluster_and_member() {
        let dir = tempfile::tempdir().unwrap();
        let metadata = walpb::Metadata { node_id: 7, cluster_id: u64::MAX };
        let config = WalConfig { background: false, ..WalConfig::default() };
        let log = dir.path().join("member/wal");
        drop(Wal::create(Arc::new(RealDisk), &log, metadata, config).unwrap());
        let formed = DataDir::Formed { cluster: u64::MAX.into(), member: 7.into() };
        assert_eq!(inspect(dir.path()), Fact::Known(formed));
        let elsewhere = read_data_dir(&RealDisk, &dir.path().join("absent"), Some(&log));
        assert_eq!(elsewhere, Fact::Known(formed), "a WAL dir outside");
    }

    /// R17: this also happens during a move, after one of the two has been moved.
    #[test]
    fn a_dir_without_its_log_and_a_log_without_its_dir_are_lost() {
        let dir = dir_with_log(b"log");
        let paths = |data_dir: &str, wal_dir: Option<&str>| DataPaths {
            data_dir: dir.path().join(data_dir),
            wal_dir: wal_dir.map(|wal_dir| dir.path().join(wal_dir)),
        };
        assert_eq!(lost(&RealDisk, &paths("", None)), None);
        assert_eq!(lost(&RealDisk, &paths("", Some("member/wal"))), None);
        let gone = paths("absent", Some("member/wal"));
        assert_eq!(lost(&RealDisk, &gone), Some(gone.data_dir.clone()));
        let without_log = paths("", Some("absent"));
        assert_eq!(lost(&RealDisk, &without_log), without_log.wal_dir);
        fs::create_dir_all(dir.path().join("other/member")).unwrap();
        let without_log = paths("other", None);
        assert_eq!(lost(&RealDisk, &without_log), Some(dir.path().join("other/member/wal")));
        let emptied = paths("member", Some("member/wal"));
        assert_eq!(lost(&RealDisk, &emptied), Some(dir.path().join("member")));
        let unreadable = dir.path().join("member/wal/0000000000000000-0000000000000000.wal");
        let unreadable = DataPaths { data_dir: unreadable, wal_dir: None };
        assert_eq!(lost(&RealDisk, &unreadable), None, "R13: cannot tell is not gone");
    }

    #[test]
    fn a_log_without_metadata_is_damaged() {
        assert_eq!(inspect(dir_with_log(&[0xff; 64]).path()), Fact::Known(DataDir::Damaged));
        assert_eq!(inspect(dir_with_log(&[]).path()), Fact::Known(DataDir::Damaged));
    }

    #[test]
    fn a_missing_dir_and_leftovers_of_a_first_start_are_empty() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(inspect(&dir.path().join("absent")), Fact::Known(DataDir::Empty));
        assert_eq!(inspect(dir.path()), Fact::Known(DataDir::Empty));
        drop(fs::File::create(dir.path().join(".touch")).unwrap());
        assert_eq!(inspect(dir.path()), Fact::Known(DataDir::Empty), "upstream etcd is starting");
        fs::create_dir_all(dir.path().join("member/snap")).unwrap();
        for others in ["lost+found", ".snapshot/hourly.0", ".ssh", "archive/n1-ab"] {
            fs::create_dir_all(dir.path().join(others)).unwrap();
        }
        assert_eq!(inspect(dir.path()), Fact::Known(DataDir::Empty));
    }

    #[test]
    fn a_store_without_its_log_is_damaged_and_other_files_are_foreign() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("member/snap")).unwrap();
        drop(fs::File::create(dir.path().join("member/snap/1-2.snap")).unwrap());
        assert_eq!(inspect(dir.path()), Fact::Known(DataDir::Damaged));
        let other = tempfile::tempdir().unwrap();
        drop(fs::File::create(other.path().join("holiday.jpg")).unwrap());
        assert_eq!(inspect(other.path()), Fact::Known(DataDir::Foreign));
    }

    #[test]
    fn the_leftovers_of_a_conversion_do_not_change_the_format() {
        let dir = dir_with_log(b"log");
        for name in ["snap", "kv", "archive"] {
            fs::create_dir_all(dir.path().join("member").join(name)).unwrap();
        }
        assert_eq!(format_of(&RealDisk, dir.path()), None);
        let database = fs::File::create(dir.path().join("member/snap/db")).unwrap();
        for (bytes, format) in [(200, DataFormat::EtcdNode), (BBOLT_BYTES_MIN, DataFormat::Stock)] {
            database.set_len(bytes).unwrap();
            assert_eq!(format_of(&RealDisk, dir.path()), Some(format));
        }
    }

    /// R13: unreadable is not the same as empty.
    #[test]
    fn an_unreadable_dir_is_unknown() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        drop(fs::File::create(&file).unwrap());
        assert!(matches!(inspect(&file), Fact::Unknown(_)));
    }
}
