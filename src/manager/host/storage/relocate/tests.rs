//! Tests that a move completes from every state that a crash can leave, and never leaves two
//! startable directories.

use super::*;

struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        host.write("old/n1/member/wal/0.wal", "log");
        host.write("old/n1/member/snap/db", "store");
        host
    }

    fn at(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.at(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        disk::replace(&RealDisk, &path, text.as_bytes()).unwrap();
    }

    fn dirs(&self) -> (Directory, Directory) {
        let target = Directory::find_target(&self.at("new/deep/n1")).unwrap();
        (Directory::find(&self.at("old/n1")).unwrap(), target)
    }

    fn holds(&self, path: &str, text: &str) -> bool {
        disk::read(&RealDisk, &self.at(path)).is_ok_and(|found| found == text.as_bytes())
    }

    fn paths(&self, data_dir: &str, wal_dir: Option<&str>) -> DataPaths {
        DataPaths { data_dir: self.at(data_dir), wal_dir: wal_dir.map(|dir| self.at(dir)) }
    }

    fn relocation(&self) -> Relocation {
        Relocation { from: self.paths("old/n1", None), to: self.paths("new/deep/n1", None) }
    }

    fn is_moved(&self) {
        assert!(self.holds("new/deep/n1/member/wal/0.wal", "log"));
        assert!(self.holds("new/deep/n1/member/snap/db", "store"));
        assert!(!self.at("old/n1").exists(), "R17: one place only");
        assert!(!self.at("new/deep/n1.moving").exists());
        assert!(!self.at("new/deep/n1.moved").exists());
    }
}

#[test]
fn a_move_can_be_repeated_and_reversed() {
    let host = Host::new();
    let there = host.relocation();
    assert_eq!(check_move(&RealDisk, &there), Fact::Known(MoveTarget::Free));
    assert!(is_untouched(&RealDisk, &there).unwrap());
    assert_eq!(move_dirs(&there, "x").unwrap(), Vec::<PathBuf>::new());
    host.is_moved();
    assert!(!is_untouched(&RealDisk, &there).unwrap());
    move_dirs(&there, "x").unwrap();
    host.is_moved();
    move_dirs(&there.reversed(), "x").unwrap();
    assert!(host.holds("old/n1/member/snap/db", "store") && !host.at("new/deep/n1").exists());
}

/// Covers safety rules R4 and R17 (docs/internals/invariants.md).
#[test]
fn an_interrupted_copy_is_completed() {
    // Interrupted during the copy. Nothing of the first attempt may survive.
    let host = Host::new();
    host.write("new/deep/n1.moving/member/wal/0.wal", "lo");
    host.write("new/deep/n1.moving/member/wal/7.wal", "gone since");
    let (from, to) = host.dirs();
    let paths = copy_over(&from, &to, "n1-moved").unwrap();
    host.is_moved();
    assert!(!host.at("new/deep/n1/member/wal/7.wal").exists());
    assert_eq!(paths, host.at("old/archive/n1-moved"));
    assert!(host.holds("old/archive/n1-moved/member/wal/0.wal", "log"), "R4");
    // Copied but not archived: the node may have run on the source since.
    let host = Host::new();
    host.write("new/deep/n1.moved/member/wal/0.wal", "older");
    let (from, to) = host.dirs();
    copy_over(&from, &to, "n1-moved").unwrap();
    host.is_moved();
    // Archived, but the copy is not yet in place.
    let host = Host::new();
    host.write("new/deep/n1.moved/member/wal/0.wal", "log");
    host.write("new/deep/n1.moved/member/snap/db", "store");
    fs::create_dir_all(host.at("old/archive")).unwrap();
    RealDisk.rename(&host.at("old/n1"), &host.at("old/archive/n1-moved")).unwrap();
    move_dirs(&host.relocation(), "n1-moved").unwrap();
    host.is_moved();
}

#[test]
fn a_move_across_file_systems_copies_and_archives_the_source() {
    let host = Host::new();
    let other = oracle::require_other_file_system(host.0.path()).unwrap();
    let shared = tempfile::tempdir_in(other).unwrap();
    let to = DataPaths { data_dir: shared.path().join("n1"), wal_dir: None };
    let relocation = Relocation { from: host.paths("old/n1", None), to };
    assert_eq!(check_move(&RealDisk, &relocation), Fact::Known(MoveTarget::Free));
    let archived = move_dirs(&relocation, "n1-moved").unwrap();
    assert_eq!(archived, [host.at("old/archive/n1-moved")]);
    let read = disk::read(&RealDisk, &shared.path().join("n1/member/wal/0.wal"));
    assert_eq!(read.unwrap(), b"log");
}

#[test]
fn a_log_goes_out_of_its_data_dir_and_in_again() {
    let host = Host::new();
    let out = Relocation { to: host.paths("new/deep/n1", Some("wal/n1")), ..host.relocation() };
    assert_eq!(check_move(&RealDisk, &out), Fact::Known(MoveTarget::Free));
    assert!(is_untouched(&RealDisk, &out).unwrap());
    move_dirs(&out, "x").unwrap();
    assert!(host.holds("wal/n1/0.wal", "log") && !host.at("new/deep/n1/member/wal").exists());
    assert!(!is_untouched(&RealDisk, &out).unwrap());
    let back = out.reversed();
    assert_eq!(check_move(&RealDisk, &back), Fact::Known(MoveTarget::Free));
    assert!(is_untouched(&RealDisk, &back).unwrap());
    move_dirs(&back, "x").unwrap();
    assert!(host.holds("old/n1/member/wal/0.wal", "log") && !host.at("wal/n1").exists());
}

#[test]
fn an_existing_target_is_filled_and_a_symlink_is_kept() {
    let host = Host::new();
    let (link, empty) = (host.at("link"), host.at("new/deep/n1"));
    std::os::unix::fs::symlink(host.at("old/n1"), &link).unwrap();
    host.write("new/deep/n1/lost+found/1", "the file system's");
    let there = Relocation { from: host.paths("link", None), ..host.relocation() };
    assert_eq!(check_move(&RealDisk, &there), Fact::Known(MoveTarget::Free));
    let archived = move_dirs(&there, "n1-moved").unwrap();
    assert_eq!(archived, [host.at("old/archive/n1-moved").canonicalize().unwrap()]);
    assert!(host.holds("new/deep/n1/member/snap/db", "store"));
    assert!(host.holds("old/archive/n1-moved/member/snap/db", "store"), "R4");
    assert_eq!(fs::read_dir(&link).unwrap().count(), 0);
    move_dirs(&there, "n1-moved").unwrap();
    move_dirs(&there.reversed(), "n1-back").unwrap();
    assert!(host.holds("link/member/wal/0.wal", "log"));
    assert_eq!(fs::read_dir(&empty).unwrap().count(), 1, "the others' file");
}

/// R17: the source is left with a WAL that lacks its first segment.
#[test]
fn a_partly_archived_wal_is_never_copied_again() {
    let host = Host::new();
    for segment in ["0.wal", "1.wal", "2.wal"] {
        host.write(&format!("disk/{segment}"), segment);
        host.write(&format!("new/wal.moved/{segment}"), segment);
    }
    host.write("disk/lost+found/1", "the file system's");
    fs::create_dir_all(host.at("disk/.leaving")).unwrap();
    RealDisk.rename(&host.at("disk/0.wal"), &host.at("disk/.leaving/0.wal")).unwrap();
    let paths = |wal_dir: &str| host.paths("old/n1", Some(wal_dir));
    let relocation = Relocation { from: paths("disk"), to: paths("new/wal") };
    assert!(!is_untouched(&RealDisk, &relocation).unwrap());
    assert_eq!(move_dirs(&relocation, "n1").unwrap(), [host.at("archive/n1")]);
    for segment in ["0.wal", "1.wal", "2.wal"] {
        assert!(host.holds(&format!("new/wal/{segment}"), segment));
        assert!(host.holds(&format!("archive/n1/{segment}"), segment), "R4");
    }
}

#[test]
fn an_occupied_or_nested_target_is_refused() {
    let host = Host::new();
    let taken = |to: &str| {
        let to = host.paths(to, None);
        let found = check_move(&RealDisk, &Relocation { from: host.paths("old/n1", None), to });
        matches!(found, Fact::Known(MoveTarget::Taken(_)))
    };
    host.write("used/holiday.jpg", "");
    host.write("file", "");
    assert!(taken("used"), "a folder is never replaced");
    assert!(taken("old/n1/deeper") && taken("file") && taken("file/n1"));
    let onto = Relocation { from: host.paths("old/n1", None), to: host.paths("used", None) };
    assert!(is_untouched(&RealDisk, &onto).unwrap(), "so it is judged before the node is stopped");
    assert!(
        move_dirs(&onto, "x")
            .is_err_and(|failed| failed.error.kind() == io::ErrorKind::AlreadyExists)
    );
}
