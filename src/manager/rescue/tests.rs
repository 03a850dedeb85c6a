//! Rescues simulated members, and compares the results with their true states.

mod cases;
mod fuzz;
mod inference;
mod pager;
mod property;
mod tenants;
mod workload;

use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
};

use aws_lc_rs::digest;
use backend::Bucket;
use disk::{Disk, sim::SimDisk};
use prost::Message;
use wire::mvccpb::KeyValue;

use self::workload::{SEGMENT, State};
use crate::{
    AfterGap, Report, RescueError, Verdict, Workspace,
    buckets::{AUTH, Tables},
    rescue,
    rows::Rev,
};

/// A data directory, or a single file if there is no log.
#[derive(Clone)]
struct Files {
    database: Vec<u8>,
    log: Option<Vec<u8>>,
}

/// A snapshot file.
fn checksummed(file: &[u8]) -> Files {
    Files { database: [file, digest::digest(&digest::SHA256, file).as_ref()].concat(), log: None }
}

fn run(members: &[Files]) -> Result<(Report, State), RescueError> {
    run_with(members, AfterGap::Ignore)
}

fn run_with(members: &[Files], after_gap: AfterGap) -> Result<(Report, State), RescueError> {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    let write = |path: PathBuf, bytes: &[u8]| {
        disk.create_dir_all(path.parent().unwrap()).unwrap();
        disk.open(&path, disk::Open::Create).unwrap().write_at(bytes, 0).unwrap();
    };
    let sources: Vec<PathBuf> =
        (0..members.len()).map(|it| format!("/source-{it}").into()).collect();
    for (source, member) in sources.iter().zip(members) {
        if let Some(log) = &member.log {
            write(source.join("member/wal").join(SEGMENT), log);
            write(source.join("member/snap/db"), &member.database);
        } else {
            write(source.clone(), &member.database);
        }
    }
    let workspace =
        Workspace { disk: Arc::clone(&disk), scratch: Path::new("/"), progress: &|_, _, _| {} };
    let to = Path::new("/rescued.db");
    let report = rescue(&sources, Some(to), after_gap, &workspace)?;
    assert_eq!(disk.exists(to)?, report.verdict != Verdict::Failed);
    if report.verdict == Verdict::Failed {
        return Ok((report, State::default()));
    }
    let tables = read_strictly(&*disk, to)?;
    let last = tables[Bucket::Key].keys().next_back().and_then(|it| Rev::decode(it));
    assert_eq!(last.map_or(1, |it| it.main), report.revision);
    let puts = tables[Bucket::Key].values().map(|it| KeyValue::decode(&it[..]).unwrap());
    let state = State {
        keys: puts.filter(|it| it.version > 0).map(|it| (it.key.clone(), it)).collect(),
        leases: tables[Bucket::Lease].clone(),
        access: AUTH.map(|it| tables[it].clone()),
    };
    assert_eq!(state.keys.len() as u64, report.keys);
    Ok((report, state))
}

fn read_strictly(disk: &dyn Disk, path: &Path) -> Result<Tables, bolt::BoltError> {
    let mut tables = Tables::default();
    let scanned = bolt::Reader::open(disk, path)?.scan_all(&mut |name, key, value| {
        if let Some(bucket) = Bucket::from_name(name) {
            tables[bucket].insert(key.to_vec(), value.to_vec());
        }
        ControlFlow::Continue(())
    });
    scanned.map(|()| tables)
}
