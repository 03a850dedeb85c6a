//! Writes a draft as an ordinary snapshot, compacted at its revision.

use std::{io, path::Path};

use backend::Bucket;
use base::versions::{Capability, Release};
use datadir::stock::{CLUSTER_VERSION, STORAGE_VERSION};

use crate::{
    buckets::{INDEX, TERM, Tables},
    cluster::Cluster,
    draft::Draft,
    error::RescueError,
    ranges::END,
    rows::Rev,
};

pub(crate) fn snapshot(draft: &Draft<'_>, cluster: &Cluster, to: &Path) -> Result<(), RescueError> {
    let (workspace, tables) = (draft.evidence.workspace, tables(draft, cluster));
    let mut rows = draft.live(END);
    // etcdutl takes the revision from the last row, even if that is a tombstone.
    rows.extend(draft.rows.values().next_back().filter(|it| !it.is_put()));
    let (total, mut done) = (rows.iter().map(|it| u64::from(it.bytes)).sum(), 0);
    let mut writer = bolt::Writer::create(&*workspace.disk, to)?;
    for bucket in Bucket::ALL {
        writer.bucket(bucket.name().as_bytes())?;
        for (key, value) in &tables[bucket] {
            writer.put(key, value)?;
        }
        for row in rows.iter().take_while(|_| bucket == Bucket::Key) {
            writer.put(&row.rev.encode(row.is_tombstone), &draft.evidence.pool.read(row)?)?;
            done += u64::from(row.bytes);
            (workspace.progress)("writing the snapshot", done, total);
        }
        if bucket == Bucket::Key && rows.last().map_or(1, |it| it.rev.main) < draft.end.revision {
            // A restore raises the revision with such an empty row too.
            writer.put(&Rev::first(draft.end.revision).encode(false), b"")?;
        }
    }
    if !cluster.v2.is_empty() {
        let json = serde_json::to_vec(&cluster.v2).map_err(io::Error::other)?;
        bolt::v2_bucket::write(&mut writer, &draft.end.index.to_be_bytes(), &json)?;
    }
    writer.finish()?;
    datadir::image::seal(&*workspace.disk, to).map_err(io::Error::other)?;
    Ok(())
}

fn tables(draft: &Draft<'_>, cluster: &Cluster) -> Tables {
    let mut tables = draft.tables.clone();
    // Alarms describe the old files, and would make the new cluster refuse writes.
    tables[Bucket::Alarm].clear();
    tables.set_compacted(draft.end.revision);
    let members = cluster.members.iter().map(|it| (it.id.to_string().into(), it.to_json().into()));
    tables[Bucket::Members] = members.collect();
    tables[Bucket::Meta].insert(INDEX.to_vec(), draft.end.index.to_be_bytes().to_vec());
    let Some(release) = cluster.version.as_deref().and_then(Release::parse) else { return tables };
    let version = format!("{release}.0").into_bytes();
    tables[Bucket::Cluster].insert(CLUSTER_VERSION.to_vec(), version.clone());
    if release.can(Capability::RaftStateInBackend) {
        let logged = draft.evidence.log.between(0, draft.end.index).last().map_or(1, |it| it.term);
        let term = logged.max(draft.newest.buckets.tables.number(TERM));
        let voters = cluster.members.iter().filter(|it| !it.is_learner).map(|it| it.id.get());
        let voters = serde_json::json!({"voters": Vec::from_iter(voters), "auto_leave": false});
        tables[Bucket::Meta].insert(TERM.to_vec(), term.to_be_bytes().to_vec());
        tables[Bucket::Meta].insert(b"confState".to_vec(), voters.to_string().into());
    }
    if release.can(Capability::StorageVersion) {
        tables[Bucket::Meta].insert(STORAGE_VERSION.to_vec(), version);
    }
    tables
}
