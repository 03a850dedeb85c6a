//! Data on dedicated disks, behind symlinks, and on a disk that is temporarily full.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use disk::{Disk, RealDisk};

use super::{edit, spec};
use crate::harness::{
    ctl, documents,
    manager::{self, Managed},
    mount::SmallDisk,
    oracle::{self, Kind, Version},
    phrases,
    safety::ensure_safety,
    skip, wait,
};

const SOON: Duration = Duration::from_secs(60);

/// Mounts a disk with only `lost+found`, as mkfs leaves it.
fn fresh_disk(path: &Path) -> Result<SmallDisk> {
    let disk = SmallDisk::mount(path, "1g")?;
    fs::create_dir_all(path.join("lost+found"))?;
    Ok(disk)
}

fn all_vote(managed: &Managed, count: u64) -> Result<()> {
    let status = managed.status()?;
    let quorum = &status["quorum"];
    ensure!(quorum["voters"] == count && quorum["healthy"] == count, "{status:#}");
    Ok(())
}

/// A member is replaced even though its mount points cannot be renamed, and also after its disk is
/// lost.
fn is_replaced_on_its_disks(kind: Kind) -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(3, &spec(kind)?)?;
    let (home, log) = (managed.root().join("data/n2"), managed.root().join("fast/n2"));
    let data_disk = fresh_disk(&home)?;
    let _log_disk = fresh_disk(&log)?;
    if kind == Kind::Ours {
        edit(&managed, kind, &[("n2", format!("wal-dir = \"{}\"", log.display()))])?;
    }
    managed.ended(&["apply", "cluster.toml"], 0)?;
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "key", "value"])?;
    managed.ended(&["member", "replace", "n2", "--timeout", "90s"], 0)?;
    all_vote(&managed, 3)?;
    let list = managed.ended(&["archives", "list"], 0)?;
    ensure!(list.contains("n2-") && home.join("archive").is_dir(), "R4: {list}");
    ensure!(home.join("lost+found").is_dir() && log.join("lost+found").is_dir());
    ensure!(kind != Kind::Ours || log.join("archive").is_dir(), "the log too");
    let name = list.split_whitespace().find(|word| word.starts_with("n2-")).context("a name")?;
    managed.ended(&["archives", "purge", name, "--yes"], 0)?;
    // Replace a failed disk with a new one.
    managed.ended(&["stop", "n2"], 0)?;
    drop(data_disk);
    let _data_disk = fresh_disk(&home)?;
    managed.ended(&["apply", "cluster.toml", "--timeout", "90s"], 0)?;
    all_vote(&managed, 3)?;
    let found = ctl::ok(Version::V35, &managed.ports[1].0.url(), &["get", "key"])?;
    ensure_safety!(found == "key\nvalue\n", "{found}");
    // Then remove the node from the spec.
    managed.write_spec_of(&[0, 2], &spec(kind)?)?;
    managed.ended(&["apply", "cluster.toml", "--timeout", "90s"], 0)?;
    all_vote(&managed, 2)?;
    ensure!(!home.join("member").exists(), "the data must have been archived");
    documents::ensure_empty_plan(&managed)
}

#[test]
fn a_member_on_disks_of_its_own_is_replaced() -> Result<()> {
    is_replaced_on_its_disks(Kind::Ours)
}

#[test]
fn stock_member_on_its_own_disk_is_replaced() -> Result<()> {
    is_replaced_on_its_disks(Kind::Real34)
}

/// R4: stock etcd would delete the directory's contents, and then fail to rename another directory
/// over it.
#[test]
fn stock_etcd_is_not_created_with_a_mount_point_as_its_wal_dir() -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(1, "")?;
    let log = managed.root().join("fast");
    let _disks = (fresh_disk(&log)?, fresh_disk(&managed.root().join("data/n1"))?);
    let kept = log.join("archive/n1-ab/0.wal");
    fs::create_dir_all(&kept)?;
    edit(&managed, Kind::Real34, &[("n1", format!("wal-dir = \"{}\"", log.display()))])?;
    let output = managed.ended(&["apply", "cluster.toml", "--timeout", "10s"], 5)?;
    ensure!(
        output.contains(phrases::storage::MOUNT_POINT)
            && output.contains(phrases::storage::CHANGE_DATA_DIR),
        "{output}"
    );
    ensure!(kept.is_dir() && log.join("lost+found").is_dir());
    let below = log.join("n1");
    edit(&managed, Kind::Real34, &[("n1", format!("wal-dir = \"{}\"", below.display()))])?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    ensure!(kept.is_dir() && below.is_dir());
    Ok(())
}

/// The disk would move into the archive, and be mounted under the new member at the next boot.
#[test]
fn a_log_disk_inside_the_data_dir_keeps_its_member_until_it_is_outside() -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(3, &spec(Kind::Ours)?)?;
    let (inside, outside) =
        (managed.root().join("data/n2/member/wal"), managed.root().join("fast"));
    let disk = SmallDisk::mount(&inside, "1g")?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    let output = managed.ended(&["member", "replace", "n2", "--timeout", "20s"], 5)?;
    ensure!(
        output.contains(phrases::storage::MOUNTED_INSIDE) && output.contains("`wal-dir`"),
        "{output}"
    );
    all_vote(&managed, 3)?;
    managed.ended(&["stop", "n2"], 0)?;
    // Simulate remounting the disk elsewhere, with its contents.
    fs::create_dir_all(&outside)?;
    for entry in fs::read_dir(&inside)? {
        let entry = entry?;
        fs::copy(entry.path(), outside.join(entry.file_name()))?;
    }
    drop(disk);
    edit(&managed, Kind::Ours, &[("n2", format!("wal-dir = \"{}\"", outside.display()))])?;
    managed.ended(&["member", "replace", "n2", "--timeout", "90s"], 0)?;
    all_vote(&managed, 3)?;
    ensure!(managed.ended(&["archives", "list"], 0)?.contains("n2-"), "R4");
    Ok(())
}

/// The disk is not mounted, and no data may be created on the wrong one.
#[test]
fn no_cluster_is_formed_on_a_dangling_symlink() -> Result<()> {
    let managed = Managed::new(2, "")?;
    let (link, real) = (managed.root().join("data/n2"), managed.root().join("disk/etcd"));
    fs::create_dir_all(managed.root().join("data"))?;
    std::os::unix::fs::symlink(&real, &link)?;
    let output = managed.ended(&["apply", "cluster.toml", "--timeout", "10s"], 5)?;
    ensure!(output.contains(phrases::storage::BROKEN_LINK), "{output}");
    ensure!(!managed.root().join("data/n1").exists(), "nothing is half-done");
    fs::create_dir_all(&real)?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    all_vote(&managed, 2)
}

/// Its standard output and standard error are on a full disk.
#[test]
#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn agent_keeps_running_if_it_cannot_log() -> Result<()> {
    let managed = Managed::new(1, "[supervise]\nbackoff-min = \"100ms\"\n")?;
    let full = || fs::File::options().write(true).open("/dev/full");
    let mut agent = std::process::Command::new(oracle::manager())
        .args(["agent", "--file", "cluster.toml"])
        .current_dir(managed.root())
        .stdout(full()?)
        .stderr(full()?)
        .spawn()?;
    // Wait for this agent, because `apply` would otherwise start its own.
    wait::until_blocking(SOON, "the node answers", || {
        let status = managed.status()?;
        ensure!(status["agent"]["pid"] == agent.id(), "{status}");
        Ok::<_, anyhow::Error>(())
    })?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    let pid = manager::pids(&managed.status()?)?[0];
    let node = nix::unistd::Pid::from_raw(i32::try_from(pid)?);
    nix::sys::signal::kill(node, nix::sys::signal::Signal::SIGKILL)?;
    wait::until_blocking(SOON, "the node is restarted", || {
        ensure!(manager::pids(&managed.status()?)? != [pid], "the same process");
        all_vote(&managed, 1)
    })?;
    ensure!(agent.try_wait()?.is_none(), "it is the same agent");
    managed.ended(&["stop", "--with-agent"], 0)?;
    ensure!(agent.wait()?.success());
    Ok(())
}

/// A member is not removed if its data cannot be archived.
#[test]
fn member_stays_if_its_data_cannot_be_archived() -> Result<()> {
    let managed = Managed::new(3, &spec(Kind::Ours)?)?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    let pids = manager::pids(&managed.status()?)?;
    let archive = managed.root().join("data/archive");
    drop(fs::File::create(&archive)?);
    let file = managed.root().join("cluster.toml");
    let spec = fs::read_to_string(&file)?;
    for change in ["replace", "remove"] {
        let output = managed.ended(&["member", change, "n2", "--timeout", "20s"], 5)?;
        ensure!(
            output.contains(phrases::storage::CANNOT_ARCHIVE)
                && output.contains(phrases::change::NOTHING_WRITTEN),
            "{output}"
        );
        ensure!(fs::read_to_string(&file)? == spec, "the next command must not apply the edit");
    }
    all_vote(&managed, 3)?;
    ensure!(manager::pids(&managed.status()?)? == pids, "nothing was touched");
    fs::remove_file(&archive)?;
    managed.ended(&["member", "replace", "n2", "--timeout", "90s"], 0)?;
    all_vote(&managed, 3)
}

/// The edit stays in the file, and the operator decides whether to keep it.
#[test]
fn failed_apply_reports_that_the_edit_remains() -> Result<()> {
    let managed = Managed::new(3, &spec(Kind::Ours)?)?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    let output = managed.ended(&["member", "replace", "n2", "--timeout", "1ms"], 1)?;
    ensure!(output.contains(&phrases::change::edit_remains("cluster.toml")), "{output}");
    managed.ended(&["apply", "cluster.toml", "--timeout", "90s"], 0)?;
    all_vote(&managed, 3)
}

/// Another disk is mounted over a running node's data. This is reported immediately, and the node
/// is left alone.
#[test]
fn disk_swapped_under_a_running_node_is_reported() -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(3, &spec(Kind::Ours)?)?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    let pids = manager::pids(&managed.status()?)?;
    let disk = fresh_disk(&managed.root().join("data/n2"))?;
    let output = managed.ended(&["apply", "cluster.toml", "--timeout", "90s"], 1)?;
    ensure!(output.contains(phrases::storage::REMOVED_OR_EMPTIED), "{output}");
    drop(disk);
    managed.ended(&["apply", "cluster.toml", "--timeout", "90s"], 0)?;
    ensure!(manager::pids(&managed.status()?)? == pids, "the node must keep running");
    Ok(())
}

/// The symlink is kept, and the new member's data is created at its target.
#[test]
fn a_member_whose_data_dir_is_a_link_is_replaced_behind_it() -> Result<()> {
    let managed = Managed::new(3, &spec(Kind::Ours)?)?;
    let (link, real) = (managed.root().join("data/n2"), managed.root().join("big/etcd"));
    fs::create_dir_all(&real)?;
    fs::create_dir_all(managed.root().join("data"))?;
    std::os::unix::fs::symlink(&real, &link)?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    managed.ended(&["member", "replace", "n2", "--timeout", "90s"], 0)?;
    all_vote(&managed, 3)?;
    ensure!(fs::symlink_metadata(&link)?.is_symlink() && real.join("member/wal").is_dir());
    ensure!(managed.root().join("big/archive").is_dir());
    ensure!(managed.ended(&["archives", "list"], 0)?.contains("n2-"));
    Ok(())
}

/// As by default, the manager's own state is on the disk that fills up.
#[test]
fn node_restarts_automatically_once_its_full_disk_has_space() -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(1, "[supervise]\nbackoff-min = \"100ms\"\nbackoff-max = \"2s\"\n")?;
    let disk = managed.root().join("data");
    let _disk = SmallDisk::mount(&disk, "400m")?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "key", "value"])?;
    let pid = manager::pids(&managed.status()?)?[0];
    let filler = disk.join("filler");
    let mut file = fs::File::create(&filler)?;
    std::io::copy(&mut std::io::repeat(7), &mut file).unwrap_or_default();
    drop(file);
    ensure!(RealDisk.free_bytes(&disk)? == 0, "it is full");
    let node = nix::unistd::Pid::from_raw(i32::try_from(pid)?);
    nix::sys::signal::kill(node, nix::sys::signal::Signal::SIGKILL)?;
    wait::until_blocking(SOON, "the restart has failed", || {
        let member = managed.status()?["members"][0].clone();
        let reason = member["reason"].to_string();
        let is_reported = reason.contains(phrases::storage::DISK_FULL)
            && reason.contains(phrases::health::RESTART_FAILED);
        ensure!(member["state"] == "backing-off" && is_reported, "{member:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    fs::remove_file(&filler)?;
    wait::until_blocking(SOON, "the node recovers automatically", || all_vote(&managed, 1))?;
    let found = ctl::ok(Version::V35, &managed.endpoints(), &["get", "key"])?;
    ensure_safety!(found == "key\nvalue\n", "{found}");
    Ok(())
}

/// Simulates an operator who runs etcd manually on the data directory, and then stops it.
#[test]
fn node_starts_automatically_once_its_data_dir_is_unlocked() -> Result<()> {
    let managed = Managed::new(1, "[supervise]\nbackoff-min = \"100ms\"\nbackoff-max = \"2s\"\n")?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    managed.ended(&["stop", "n1"], 0)?;
    let lock = RealDisk.lock(&managed.root().join("data/n1/member/lock"))?;
    let output = managed.run(&["start", "n1", "--timeout", "5s"])?;
    let own = format!("pid {}", std::process::id());
    ensure!(output.code != 0 && output.err.contains(&own), "{output:?}");
    ensure!(managed.status()?["members"][0]["state"] == "foreign");
    drop(lock);
    wait::until_blocking(SOON, "the node recovers automatically", || all_vote(&managed, 1))
}

#[test]
fn a_node_keeps_its_record_current_without_free_inodes() -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(1, "[space]\nballast = 1048576\n")?;
    let disk = managed.root().join("data");
    let _disk = SmallDisk::mount(&disk, "1g,nr_inodes=500")?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    let pids = manager::pids(&managed.status()?)?;
    let marker = records::Marker::read(&RealDisk, &disk.join("n1"))?.context("a marker")?;
    ensure!(marker.record.starts_with(&disk), "the record is on another disk");
    let record = records::Record::open_read_only(std::sync::Arc::new(RealDisk), &marker.record);
    let mut fillers = (0..).map(|number| fs::File::create(disk.join(format!("filler{number}"))));
    for revision in 2..7 {
        ctl::ok(Version::V35, &managed.endpoints(), &["put", "key", "value"])?;
        wait::until_blocking(SOON, "the mark is written", || {
            let mark = record.read::<lineage::HighWater>()?.context("no mark")?;
            ensure!(mark.revision.get() >= revision, "{mark:?}");
            Ok(())
        })?;
        // The first write of the mark creates its spare.
        ensure!(revision == 2 || fillers.any(|file| file.is_err()));
    }
    let status = managed.status()?;
    ensure!(manager::pids(&status)? == pids, "{status:#}");
    ensure!(status["notes"].to_string().contains("inodes"), "{status:#}");
    ensure!(managed.ended(&["doctor"], 1)?.contains("inodes"));
    Ok(())
}
