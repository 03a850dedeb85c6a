//! Backups on a disk that they share with the member: warnings, deletions for space (R22), changes of
//! the retention, and restores that hardly fit. One machine is enough, because each host has its own
//! budget; `multi_host::small_disks` has the production profile.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use disk::{Disk, Open, RealDisk};

use super::SOON;
use crate::harness::{
    api::Api,
    ctl,
    manager::Managed,
    mount::SmallDisk,
    oracle::Version,
    past_backups::{cluster_dir, plant, verified},
    s3::S3,
    safety::ensure_safety,
    skip, values, wait,
};

const MIB: u64 = 1 << 20;
/// Includes the two minutes for which a shortage must last.
const LASTING: Duration = Duration::from_secs(240);
const LOCAL: &str = "[backup]\nto = 'data/backups'\ndelta-every = '1s'\nkeep-last = 1\n";

struct Machine {
    managed: Managed,
    _disk: SmallDisk,
    dir: PathBuf,
    /// The backups of the last eight hours, the oldest first. Each takes over 1 MiB.
    planted: Vec<String>,
}

impl Machine {
    async fn new(settings: &str) -> Result<Self> {
        skip::unless_root()?;
        let managed = Managed::new(1, settings)?;
        let disk = SmallDisk::mount(&managed.root().join("data"), "850m")?;
        managed.ended(&["apply"], 0)?;
        values::fill(&mut Api::lazy(&managed.urls()[0])?.kv, "/app/", 4).await?;
        managed.ended(&["backup", "create"], 0)?;
        let dirs = [cluster_dir(&managed.root().join("data/backups"))?];
        let latest = verified(&dirs[0])?.pop_last().context("a backup")?;
        let planted =
            (1..9).rev().map(|hours| plant(&dirs, &latest, hours)).collect::<Result<_>>()?;
        let [dir] = dirs;
        Ok(Self { managed, _disk: disk, dir, planted })
    }

    /// Resizes another program's file so that this much is free.
    fn leave_free(&self, mib: u64) -> Result<()> {
        let file = RealDisk.open(&self.managed.root().join("data/.filler"), Open::Create)?;
        let is_idle =
            || RealDisk.list(&self.dir.with_file_name("scratch")).is_ok_and(|it| it.is_empty());
        let free = wait::until_blocking(SOON, "no verification has temporary files", || {
            let (was_idle, free) = (is_idle(), RealDisk.free_bytes(&self.dir)?);
            ensure!(was_idle && is_idle());
            Ok(free)
        })?;
        let size = (file.len()? + free).saturating_sub(mib * MIB);
        Ok(if size > file.len()? { file.reserve(size) } else { file.set_len(size) }?)
    }

    fn kept(&self) -> Result<usize> {
        Ok(verified(&self.dir)?.iter().filter(|it| self.planted.contains(it)).count())
    }

    fn await_problems(&self, limit: Duration, codes: &[&str]) -> Result<String> {
        wait::until_blocking(limit, "the expected problems", || {
            let problems = self.managed.status()?["problems"].take();
            let mut found = Vec::from_iter(
                problems
                    .as_array()
                    .context("problems")?
                    .iter()
                    .filter_map(|it| it["code"].as_str()),
            );
            found.retain(|it| *it != "low-disk-space");
            ensure!(found == codes, "{problems}");
            Ok(problems.to_string())
        })
    }

    /// Returns the plan, which announces any deletions.
    fn apply(&self, settings: &str) -> Result<String> {
        self.managed.write_spec(settings)?;
        let plan = self.managed.ended(&["plan"], 0)?;
        self.managed.ended(&["apply"], 0).map(|_| plan)
    }
}

#[tokio::test]
async fn a_brief_shortage_warns_and_deletes_nothing_r22() -> Result<()> {
    let machine = Machine::new(&format!("{LOCAL}fit-disk = true")).await?;
    // Deleting some backups would make enough room.
    machine.leave_free(462)?;
    machine.await_problems(SOON, &["backup-space-low"])?;
    machine.leave_free(480)?;
    ensure!(machine.await_problems(SOON, &["retention-exceeds-disk"])?.contains("max-local-bytes"));
    machine.leave_free(850)?;
    machine.await_problems(SOON, &[])?;
    ensure_safety!(machine.kept()? == 8, "a brief shortage deleted backups");

    let before = verified(&machine.dir)?;
    let output = machine.apply(&format!("{LOCAL}max-local-bytes = '4MiB'"))?;
    wait::until_blocking(SOON, "the announced backups are deleted", || {
        let (deleted, before) = (before.difference(&verified(&machine.dir)?).count(), before.len());
        ensure!(
            deleted > 0 && output.contains(&format!("{deleted} of the {before} ")),
            "{deleted}: {output}"
        );
        Ok(())
    })
}

#[tokio::test]
async fn soak_only_confirmed_copies_leave_the_host_and_return_with_space_r22() -> Result<()> {
    let s3 = S3::start("127.0.0.1")?;
    let to = format!("['data/backups', 's3://one']\ncredentials-file = '{}'", s3.credentials());
    let settings = LOCAL.replace("'data/backups'", &to);
    let machine = Machine::new(&settings).await?;
    let Machine { managed, dir, .. } = &machine;
    let in_bucket = || -> Result<BTreeSet<String>> {
        let mut rows = super::list(managed)?;
        rows.retain(|it| it["folder"].to_string().contains("s3://"));
        Ok(rows.iter().filter_map(|it| it["id"].as_str().map(str::to_owned)).collect())
    };

    // Without `fit-disk`, the old backups stay, and new ones pass through.
    machine.leave_free(463)?;
    ensure!(machine.await_problems(SOON, &["backup-space-low"])?.contains("fit-disk"));
    tokio::time::sleep(LASTING / 2 + Duration::from_secs(15)).await;
    let before = in_bucket()?;
    (0..12).try_for_each(|_| managed.ended(&["backup", "create"], 0).map(drop))?;
    wait::until_blocking(SOON, "the new backups have left the host", || {
        ensure!(verified(dir)?.len() <= before.len() + 6, "{:?}", verified(dir));
        Ok(())
    })?;
    // The retention may prune the first scheduled backup, so the total says nothing.
    let (kept, after) = (machine.kept()?, in_bucket()?);
    let has_all = machine.planted.iter().all(|it| after.contains(it))
        && after.difference(&before).count() >= 12;
    ensure_safety!(
        kept == 8 && has_all,
        "backups were deleted: {kept} kept, {after:?} in the bucket"
    );

    // `keep-last` protects all of them, so only a readable copy in the bucket lets them go.
    let settings = settings.replace("keep-last = 1", "keep-last = 40\nfit-disk = true");
    s3.fail("deny get")?;
    machine.apply(&settings)?;
    tokio::time::sleep(Duration::from_secs(15)).await;
    s3.fail("flip")?;
    wait::until_blocking(LASTING, "the damage is reported", || {
        ensure!(managed.ended(&["events"], 0)?.contains("damaged"));
        Ok(())
    })?;
    ensure_safety!(machine.kept()? == 8, "backups were deleted without a readable copy");
    s3.fail("")?;
    machine.await_problems(LASTING, &[])?;
    ensure!(machine.kept()? < 8 && managed.ended(&["events"], 0)?.contains("s3://one"));

    machine.leave_free(850)?;
    wait::until_blocking(SOON, "the backups return", || {
        ensure!(machine.kept()? == 8);
        Ok(())
    })?;
    for (key, names_bucket) in [("max-local-bytes", false), ("max-bytes", true)] {
        managed.write_spec(&settings.replace("keep-last = 40", &format!("{key} = '5MiB'")))?;
        let plan = managed.ended(&["plan"], 0)?;
        ensure!(
            plan.contains("data/backups") && plan.contains("s3://one") == names_bucket,
            "{plan}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn soak_a_restore_can_ignore_the_estimate_and_stops_before_the_disk_is_full() -> Result<()> {
    let machine = Machine::new(LOCAL).await?;
    let Machine { managed, planted, .. } = &machine;
    let etcdctl = |arguments: &[&str]| ctl::ok(Version::V35, &managed.urls()[0], arguments);
    etcdctl(&["put", "later", "write"])?;
    let restore = ["restore", "--id", &planted[0], "--no-backup", "--confirm", "it"];
    let forced = [&restore[..], &["--skip-space-check"]].concat();

    machine.leave_free(90)?;
    ensure!(managed.ended(&restore, 5)?.contains("--skip-space-check"));
    let stopped = managed.run(&forced)?;
    ensure!(stopped.code != 0, "{stopped:?}");
    let kept = wait::until_blocking(SOON, "the old member serves", || etcdctl(&["get", "later"]))?;
    ensure_safety!(kept.contains("write"), "the failed restore changed the data");

    machine.leave_free(190)?;
    managed.ended(&restore, 5)?;
    managed.ended(&forced, 0)?;
    ensure!(!etcdctl(&["get", "later"])?.contains("write"));
    Ok(())
}
