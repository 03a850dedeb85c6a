//! The cluster's clients: they write keys, grant and revoke leases, and compact the history.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::{Rng as _, RngExt as _};

use crate::{
    storage::keys::ttl_of,
    world::{SharedWorld, World, delay},
};

const KEYS: u8 = 10;

/// Never returns.
pub(super) async fn run(world: SharedWorld) {
    for number in 1..=i64::MAX {
        // Some backups must find an idle cluster.
        let is_idle = world.lock().rng.random_ratio(1, 60);
        delay(&world, if is_idle { 10_000..50_000 } else { 100..2000 }).await;
        act(&mut world.lock(), number);
    }
}

/// `number` is the ID for a new lease.
fn act(world: &mut World, number: i64) {
    if world.storage().is_quiet {
        return;
    }
    let has_small_disks = world.storage().disks[0].is_small();
    let World { generations, rng, nodes, .. } = world;
    let Some(etcd) = generations.values_mut().next_back().filter(|it| it.leader.is_some()) else {
        return;
    };
    let keys = &mut etcd.keys;
    match rng.random_range(0..30) {
        0..3 => keys.compacted = keys.compacted.max(keys.revision - rng.random_range(0..4)).max(1),
        3 => drop(keys.leases.insert(number, ttl_of(number))),
        4 => {
            let lease = keys.leases.pop_first().map(|it| it.0);
            let attached =
                keys.content_at(keys.revision).into_values().filter(|it| Some(it.lease) == lease);
            keys.commit(attached.map(|it| (it.key, None)).collect());
        }
        _ => {
            let mut changes = BTreeMap::new();
            for _ in 0..rng.random_range(1..4) {
                let mut value =
                    vec![0; rng.random_range(0..if has_small_disks { 20_000 } else { 30 })];
                rng.fill_bytes(&mut value);
                let lease = keys.leases.keys().nth(rng.random_range(0..6)).copied().unwrap_or(0);
                let key = Bytes::from(format!("/key/{}", rng.random_range(0..KEYS)));
                changes.insert(key, rng.random_ratio(4, 5).then(|| (value.into(), lease)));
            }
            keys.commit(changes);
        }
    }
    etcd.step(nodes);
    world.storage().written.send_replace(());
}
