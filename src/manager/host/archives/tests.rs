//! Tests of listing, selecting and protecting archives, on real directories.

use std::time::UNIX_EPOCH;

use super::*;

fn spec(root: &Path, data_dir: &str) -> ClusterSpec {
    let text = format!(
        "[cluster]\nname = \"c\"\ndir = \"data\"\n[[node]]\nname = \"n1\"\nhost = \"127.0.0.1\"\ndata-dir = \"{data_dir}\"\n"
    );
    spec::parse(&root.join("cluster.toml"), &text).unwrap().spec
}

fn fill(path: &Path) {
    disk::replace(&RealDisk, path, &[0; 100]).unwrap();
}

fn put(dir: &Path, name: &str, at_ms: u64) {
    let path = dir.join(name);
    fs::create_dir_all(path.join("member/wal")).unwrap();
    let (node, member) = of_label(name);
    let note = Note { at_ms, node, member, reason: "a test".to_owned(), ..Note::default() };
    write_note(&RealDisk, &path, note).unwrap();
}

fn names(archives: &[Archive]) -> Vec<&str> {
    archives.iter().map(|archive| archive.name.as_str()).collect()
}

#[test]
fn archives_are_listed_oldest_first_without_symlinks() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data/archive");
    put(&dir, "n1-ab", 3000);
    put(&dir, "n-2-cd.1", 1000);
    fs::create_dir_all(dir.join("by-hand")).unwrap();
    std::os::unix::fs::symlink(root.path(), dir.join("alias")).unwrap();
    let found = list(&dirs(&spec(root.path(), "data/n1"))).unwrap();
    assert_eq!(names(&found), ["n-2-cd.1", "n1-ab", "by-hand"]);
    assert_eq!((found[0].node.as_str(), found[0].member.as_str()), ("n-2", "cd"));
    assert!(found[2].at_is_about && !found[1].at_is_about);
    assert_eq!(found[1].reason, "a test");
}

#[test]
fn age_and_count_limits_combine() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data/archive");
    for (name, at_ms) in [("n1-a", 1000), ("n1-b", 2000), ("n1-c", 3000), ("n2-d", 1000)] {
        put(&dir, name, at_ms);
    }
    let found = list(&[dir].into()).unwrap();
    let now = UNIX_EPOCH + Duration::from_secs(10);
    let chosen = |selection: &Selection| -> Vec<String> {
        select(&found, selection, now).into_iter().map(|it| it.name).collect()
    };
    let older_than = Some(Duration::from_millis(7500));
    assert_eq!(chosen(&Selection { keep: Some(1), ..Selection::default() }), ["n1-a", "n1-b"]);
    assert_eq!(chosen(&Selection { older_than, ..Selection::default() }), ["n1-a", "n2-d", "n1-b"]);
    let both = Selection { older_than, keep: Some(2), ..Selection::default() };
    assert_eq!(chosen(&both), ["n1-a"]);
    let named = Selection { names: ["n2-d".to_owned()].into(), ..Selection::default() };
    assert_eq!(chosen(&named), ["n2-d"]);
}

/// Covers safety rule R4 (docs/internals/invariants.md).
#[test]
fn an_archive_that_the_spec_uses_is_protected() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data/archive");
    put(&dir, "n1-ab", 1000);
    let found = list(&[dir.clone()].into()).unwrap();
    for used in ["data/archive/n1-ab", "data/archive/n1-ab/member", "data/archive"] {
        assert!(in_use(&found[0], &spec(root.path(), used)).is_some(), "{used}");
    }
    std::os::unix::fs::symlink(dir.join("n1-ab"), root.path().join("live")).unwrap();
    assert!(in_use(&found[0], &spec(root.path(), "live")).is_some());
    assert!(in_use(&found[0], &spec(root.path(), "data/n1")).is_none());
    purge(&found[0]).unwrap();
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0, "its metadata file is deleted too");
}

#[test]
fn an_archive_is_counted_once_and_forgotten_when_it_is_gone() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("archive");
    put(&dir, "n1-a", 1000);
    put(&dir, "n1-b", 2000);
    fill(&dir.join("n1-a/member/wal/0.wal"));
    let (mut sizes, dirs) = (Sizes::default(), BTreeSet::from([dir.clone()]));
    assert_eq!(sizes.total(&dirs).unwrap(), (2, 100));
    // Archives never change in practice. This write shows that the size is cached.
    fill(&dir.join("n1-a/member/wal/1.wal"));
    put(&dir, "n1-c", 3000);
    assert_eq!(sizes.total(&dirs).unwrap(), (3, 100));
    disk::purge(&dir, "n1-a").unwrap();
    assert_eq!(sizes.total(&dirs).unwrap(), (2, 0));
}

#[test]
fn the_archive_of_an_interrupted_attempt_is_found_by_member() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data/archive");
    assert_eq!(of_member(&RealDisk, &dir, "n1-ab").unwrap(), None, "the directory does not exist");
    for name in ["n1-ab", "n1-ab.1", "n1-cd-wal", "n1-unknown"] {
        put(&dir, name, 1000);
    }
    let found = |label: &str| of_member(&RealDisk, &dir, label).unwrap();
    assert_eq!(found("n1-ab"), Some(dir.join("n1-ab.1")), "the newest");
    assert_eq!(found("n1-cd-wal"), Some(dir.join("n1-cd-wal")));
    assert_eq!(found("n1-cd"), None);
    assert_eq!(found("n1-unknown"), None, "anybody's");
}

#[test]
fn a_replaced_database_is_purged_without_the_live_one() {
    let root = tempfile::tempdir().unwrap();
    let (specs, member) = ([spec(root.path(), "live")], root.path().join("live/member"));
    for dir in ["archive", "snap"] {
        fs::create_dir_all(member.join(dir)).unwrap();
        fill(&member.join(dir).join("db"));
    }
    put(&root.path().join("archive"), "n1-ab", 1000);
    let found = list_with_databases(&dirs(&specs[0]), &specs).unwrap();
    assert_eq!(names(&found), ["n1-ab", "n1-stock-db"]);
    assert_eq!((found[1].bytes, in_use(&found[1], &specs[0])), (100, None));
    let keep_one = Selection { keep: Some(1), ..Selection::default() };
    assert_eq!(select(&found, &keep_one, UNIX_EPOCH), []);

    purge(&found[1]).unwrap();
    fs::remove_dir(member.join("archive")).unwrap();
    std::os::unix::fs::symlink("snap", member.join("archive")).unwrap();
    purge(&found[1]).unwrap_err();
    assert!(member.join("snap/db").exists());
}
