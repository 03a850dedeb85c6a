//! The faults of a life with backups. All but damage to files and data end after a while.

use std::sync::atomic::Ordering;

use backup::{Inventory, Revisions};
use base::limits::DISK_RESERVE;
use disk::{Disk as _, Open, sim::Fault as DiskFault};
use rand::{RngExt as _, seq::IndexedRandom as _};
use tokio::time::{Duration, sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    process::bring_up,
    schedule,
    storage::{
        disks::Interruption,
        excuses::{Cause, Damage, Jump, NOTICED_MS},
        settings::OffHost,
    },
    world::{SharedWorld, World},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The host loses power after a few more disk operations.
    PowerCutInWrite,
    WriteError,
    FullDisk,
    Unmount,
    /// Blocking work takes up to several seconds, on all hosts.
    SlowDisks,
    BucketOutage,
    BucketErrors,
    StaleListing,
    ClockJump,
    /// The clock is two hours ahead for a few seconds, and then the bucket fails.
    JumpAndOutage,
    /// Test members start, but their keys cannot be read.
    FailingTests,
    CorruptMember,
    /// A member is corrupt for a few seconds, and then loses its data.
    BriefCorruption,
    Harm(Harm),
}

/// Damage to a file in a directory or in the bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Harm {
    Deletion,
    Truncation,
    Overwriting,
    /// Changes the content, but not the modification time.
    Rot,
}

pub(super) fn inject(shared: &SharedWorld, fault: Fault, index: usize) {
    let world = &mut *shared.lock();
    let is_brief = matches!(fault, Fault::JumpAndOutage | Fault::BriefCorruption);
    let duration = world.duration(if is_brief { 5000..12_000 } else { 2000..90_000 });
    let until_ms = world.now_ms() + base::millis(duration);
    if !matches!(fault, Fault::Harm(_) | Fault::CorruptMember) {
        let faults_until_ms = &mut world.excuses().faults_until_ms;
        *faults_until_ms = until_ms.max(*faults_until_ms);
    }
    world.note(format_args!("fault {fault:?} on host {} for {duration:?}", index + 1));
    let (disks, bucket) =
        (world.storage().disks[index].clone(), world.storage().bucket_faults.clone());
    match fault {
        Fault::PowerCutInWrite => disks.backups.power_off_after(world.rng.random_range(0..60)),
        Fault::WriteError if world.rng.random() => {
            disks.backups.fail_write(world.rng.random_range(1..10), DiskFault::Eio);
        }
        Fault::WriteError => disks.backups.fail_sync(world.rng.random_range(1..10), DiskFault::Eio),
        Fault::FullDisk => fill_disk(world, index),
        // Before the first backup, nothing shows that the directory is a mount point.
        Fault::Unmount => disks.mount(!world.has_registered_directory(index)),
        Fault::SlowDisks => world.spawner.set_slow(true),
        Fault::BucketOutage => bucket.lock().is_down = true,
        Fault::BucketErrors => bucket.lock().failing_percent = world.rng.random_range(2..20),
        Fault::StaleListing => {
            bucket.lock().stale = Some((*world.storage().referee.bucket).clone());
        }
        Fault::ClockJump => {
            let jump_s: i64 = *[-7200, -90, -10, 10, 90, 7200].choose(&mut world.rng).unwrap();
            jump(world, index, jump_s, until_ms);
        }
        Fault::JumpAndOutage => jump(world, index, 7200, until_ms),
        Fault::FailingTests => world.storage().promises.fails_tests = true,
        Fault::CorruptMember | Fault::BriefCorruption => corrupt(world, index),
        Fault::Harm(harm) => damage(world, harm),
    }
    let shared = shared.clone();
    world.spawner.spawn(&CancellationToken::new(), async move {
        sleep(duration).await;
        end(&shared, fault, index);
    });
}

fn jump(world: &World, index: usize, ahead_s: i64, until_ms: u64) {
    world.nodes[index].clock_ahead_s.store(ahead_s, Ordering::Relaxed);
    world.excuses().jumps.push(Jump {
        ahead_ms: ahead_s * 1000,
        from_ms: world.now_ms(),
        until_ms,
    });
}

/// Interrupts the next deletion for space on each host, and restarts a host that loses power in it.
pub(super) async fn interrupt_deletions(shared: SharedWorld) {
    let disks = shared.lock().storage().disks.clone();
    let is_cut = shared.lock().rng.random_ratio(1, 3);
    // One host at most loses power, so that the others keep their quorum.
    for (index, disk) in disks.iter().enumerate() {
        let kind = if is_cut && index == 0 { Interruption::PowerCut } else { Interruption::Error };
        *disk.interruption.lock() = Some(kind);
    }
    if is_cut {
        while disks[0].interruption.lock().is_some() {
            sleep(Duration::from_secs(5)).await;
        }
        sleep(Duration::from_secs(5)).await;
        end(&shared, Fault::PowerCutInWrite, 0);
    }
}

pub(super) fn fill_disk(world: &mut World, index: usize) {
    world.storage().disks[index].backups.limit_bytes(Some(DISK_RESERVE));
}

/// The faults that [`end`] can end.
pub(super) const TEMPORARY: [Fault; 9] = [
    Fault::PowerCutInWrite,
    Fault::FullDisk,
    Fault::Unmount,
    Fault::SlowDisks,
    Fault::BucketOutage,
    Fault::BucketErrors,
    Fault::StaleListing,
    Fault::ClockJump,
    Fault::FailingTests,
];

pub(super) fn end(shared: &SharedWorld, fault: Fault, index: usize) {
    let mut world = shared.lock();
    let (disks, bucket) =
        (world.storage().disks[index].clone(), world.storage().bucket_faults.clone());
    match fault {
        Fault::PowerCutInWrite => {
            world.step();
            disks.backups.power_off_after(u64::MAX / 2);
            drop(world);
            bring_up(shared, index);
        }
        Fault::FullDisk => disks.make_room(),
        Fault::Unmount => disks.mount(true),
        Fault::SlowDisks => world.spawner.set_slow(false),
        Fault::BucketOutage => bucket.lock().is_down = false,
        Fault::BucketErrors => bucket.lock().failing_percent = 0,
        Fault::StaleListing => bucket.lock().stale = None,
        Fault::ClockJump => world.nodes[index].clock_ahead_s.store(0, Ordering::Relaxed),
        Fault::FailingTests => world.storage().promises.fails_tests = false,
        Fault::JumpAndOutage => {
            world.nodes[index].clock_ahead_s.store(0, Ordering::Relaxed);
            // The outage is left out if the operator has ended all faults meanwhile.
            if world.excuses().faults_until_ms > 0 {
                world.coverage.insert("outage after a clock jump");
                drop(world);
                inject(shared, Fault::BucketOutage, index);
            }
        }
        Fault::BriefCorruption if world.nodes[index].disk.is_corrupt() => {
            world.survey();
            drop(world);
            schedule::inject(shared, schedule::Fault::DiskLoss, index);
        }
        Fault::WriteError | Fault::CorruptMember | Fault::BriefCorruption | Fault::Harm(_) => {}
    }
}

impl World {
    fn has_registered_directory(&mut self, index: usize) -> bool {
        let register = std::path::Path::new(crate::world::STATE_DIR).join("backup-folders");
        let is_registered = self.nodes[index].system_disk.exists(&register).unwrap();
        self.coverage.extend(is_registered.then_some("unmounted disk"));
        is_registered
    }
}

/// Makes one member of three store wrong values from now on, unless another one is or was recently.
fn corrupt(world: &mut World, index: usize) {
    let (epoch, since) = (world.etcd().epoch.get(), world.etcd().keys.revision + 1);
    let Some(data) = world.nodes[index].active_member() else { return };
    if world.etcd().voters().count() < 3 || world.has_wrong_writes() {
        return;
    }
    world.nodes[index].disk.corrupt_since = Some((data.member, since));
    world.excuses().damages.push(Damage {
        cause: Cause::CorruptMember,
        location: index,
        name: String::new(),
        is_backup: false,
        revisions: Revisions { epoch, first: since, last: i64::MAX },
        until_ms: world.now_ms() + NOTICED_MS,
    });
    world.coverage.insert("corrupt member");
}

/// Damages a file in a random location, with a bias towards recent files.
fn damage(world: &mut World, harm: Harm) {
    let catalog = world.true_catalog();
    let location = world.rng.random_range(0..catalog.sources().len());
    let backup::ListedLocation { store, inventory } = &catalog.sources()[location];
    let manifests = inventory.backups.iter().filter_map(backup::Backup::whole);
    let names: Vec<String> = match world.rng.random_range(0..3) {
        0 => manifests.map(backup::Manifest::file_name).collect(),
        1 => manifests.map(|it| format!("{}.json", it.id)).collect(),
        _ => {
            inventory.deltas.iter().rev().filter(|it| it.1 > 0).map(|it| it.0.to_string()).collect()
        }
    };
    let at = world.rng.random_range(0..=names.len()).min(world.rng.random_range(0..=names.len()));
    let Some(name) = names.get(at) else { return };
    let is_hidden = harm == Harm::Rot || !store.is_local() && harm != Harm::Deletion;
    // The agents do not promise to notice hidden damage before they prune, so other copies must exist.
    if is_hidden && (world.nodes.len() == 1 || !world.excuses().damages.is_empty())
        || !store.is_local() && world.storage().settings.off_host == OffHost::LockedBucket
    {
        return;
    }
    let path = store.dir().join(name);
    world.note(format_args!("the file is {name} in location {}", location + 1));
    world.harm(is_hidden, |world| {
        let storage = world.storage();
        let Some(bucket) = store.bucket() else {
            return damage_file(&storage.disks[location].backups, &path, harm).unwrap_or_default();
        };
        let mut objects = storage.referee.bucket.0.lock();
        let mut content = objects.remove(&bucket.key(name)).unwrap().to_vec();
        match harm {
            Harm::Deletion => return,
            Harm::Truncation => content.truncate(content.len() / 2),
            Harm::Overwriting | Harm::Rot => *content.iter_mut().nth_back(5).unwrap() ^= 0xff,
        }
        objects.insert(bucket.key(name), content.into());
    });
}

/// Deletes every delta that has this revision.
pub(super) fn delete_deltas(world: &mut World, epoch: u64, revision: i64) {
    world.note(format_args!("every delta with revision {revision} is deleted"));
    delete_everywhere(world, |files| {
        let deltas = files.deltas.iter().filter(|it| it.0.contains(epoch, revision));
        deltas.map(|it| it.0.to_string()).collect()
    });
}

/// Deletes the files that `names` selects in each location.
pub(super) fn delete_everywhere(world: &mut World, names: impl Fn(&Inventory) -> Vec<String>) {
    let catalog = world.true_catalog();
    world.harm(false, |world| {
        let storage = world.storage();
        for (index, backup::ListedLocation { store, inventory }) in
            catalog.sources().iter().enumerate()
        {
            for name in names(inventory) {
                match store.bucket() {
                    Some(bucket) => {
                        drop(storage.referee.bucket.0.lock().remove(&bucket.key(&name)));
                    }
                    None => drop(storage.disks[index].backups.remove_file(&store.dir().join(name))),
                }
            }
        }
    });
}

/// Fails only if another fault strikes first.
fn damage_file(
    disk: &disk::sim::SimDisk,
    path: &std::path::Path,
    harm: Harm,
) -> std::io::Result<()> {
    let file = disk.open(path, Open::Write)?;
    let bytes = file.len()?;
    match harm {
        Harm::Deletion => return disk.remove_file(path),
        Harm::Truncation => file.set_len(bytes / 2)?,
        Harm::Overwriting => file.write_at(b"junk", bytes.saturating_sub(8))?,
        Harm::Rot => disk.rot(path, bytes.saturating_sub(6))?,
    }
    file.sync()
}
