//! All hosts lose power, and one bit flips on one disk. Whichever host boots first, the cluster returns unattended with the
//! right value on every member, and the good members keep their identities.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{WHOLE, await_whole};
use crate::{
    harness::{
        flip::{self, GOOD},
        hosts::{Hosts, Profile},
        note,
        oracle::Kind,
        wait,
    },
    multi_host::{SOON, etcdctl},
};

/// The log is cut early, so that a store cannot be rebuilt from it alone.
const SPEC: &str = "[supervise]\nbackoff-max = \"5s\"\n\
    [recovery]\nmode = \"auto\"\n[defaults.flags]\nsnapshot-count = 10\n";
const VICTIM: u8 = 17;
const BOOT_ORDERS: [[u8; 3]; 6] =
    [[17, 15, 16], [15, 17, 16], [15, 16, 17], [17, 16, 15], [16, 17, 15], [16, 15, 17]];

/// The file in which the bit flips.
#[derive(Debug, Clone, Copy)]
enum Location {
    Store,
    Log,
    Snapshot,
}

fn member(status: &Value, host: u8) -> &Value {
    &status["members"][usize::from(host - 15)]
}

fn value_on(hosts: &Hosts, host: u8) -> Result<String> {
    let get = ["--command-timeout=2s", "get", "k", "--print-value-only"];
    Ok(hosts.etcdctl_as("app", &[host], &get)?.out.trim().to_owned())
}

/// Boots a host and waits until its node has either failed or had time to listen to its peers.
fn boot(hosts: &mut Hosts, host: u8) -> Result<()> {
    hosts.start_agent(host)?;
    wait::until_blocking(SOON, "its node has tried to start", || {
        let status = hosts.status_of(host)?;
        let node = member(&status, host);
        let has_failed = node["last_exit"]["cause"]
            .as_str()
            .is_some_and(|it| !["killed", "unknown"].contains(&it));
        ensure!(has_failed || node["uptime_s"].as_u64() >= Some(2), "{node:#}");
        Ok(())
    })
}

fn survives(kind: Kind, location: Location, order: [u8; 3]) -> Result<()> {
    let mut hosts = Hosts::new(Profile { settings: SPEC, ..Profile::of(kind) })?;
    etcdctl(&hosts, &["put", "k", GOOD])?;
    for number in 0..25 {
        etcdctl(&hosts, &["put", &format!("later{number}"), "v"])?;
    }
    let before = hosts.await_converged(15)?;
    for host in order {
        hosts.power_off(host)?;
    }
    let dir = hosts.data_dir(VICTIM);
    match location {
        Location::Store => flip::value(&flip::store(kind, &dir))?,
        Location::Log => flip::value(&flip::newest(&dir, "wal")?)?,
        Location::Snapshot => flip::bit(&flip::newest(&dir, "snap")?, 100)?,
    }
    for host in order {
        boot(&mut hosts, host)?;
    }
    wait::until_blocking(WHOLE, "every member serves the right value", || {
        let values =
            order.iter().map(|host| value_on(&hosts, *host)).collect::<Result<Vec<_>>>()?;
        ensure!(values == [GOOD; 3], "{values:?}: {:#}", hosts.status_of(15)?);
        Ok(())
    })?;
    let after = await_whole(&hosts)?;
    etcdctl(&hosts, &["put", "after", "v"])?;
    assert_eq!(after["cluster_id"], before["cluster_id"]);
    let is_kept = |host| member(&after, host)["id"] == member(&before, host)["id"];
    ensure!(is_kept(15) && is_kept(16), "a good member was replaced: {after:#}");
    if matches!((kind, location), (Kind::Ours, Location::Store)) {
        ensure!(is_kept(VICTIM), "its log is intact, so it needs only a key space: {after:#}");
        ensure!(dir.join("member/kv/state.redb.damaged-1").exists(), "the damaged file is kept");
    }
    note(&format!("{kind:?} {location:?} {order:?}: member kept: {}", is_kept(VICTIM)));
    Ok(())
}

fn survives_every_boot_order(kind: Kind, location: Location) -> Result<()> {
    BOOT_ORDERS
        .into_iter()
        .try_for_each(|order| survives(kind, location, order).with_context(|| format!("{order:?}")))
}

#[test]
fn a_member_with_a_flipped_bit_that_boots_first_takes_another_key_space() -> Result<()> {
    survives(Kind::Ours, Location::Store, BOOT_ORDERS[0])
}

#[test]
fn a_stock_member_with_a_flipped_bit_that_boots_first_does_not_bar_the_majority() -> Result<()> {
    survives(Kind::Real35, Location::Store, BOOT_ORDERS[0])
}

#[test]
fn soak_a_flip_in_the_store() -> Result<()> {
    survives_every_boot_order(Kind::Ours, Location::Store)
}

#[test]
fn soak_a_flip_in_the_log() -> Result<()> {
    survives_every_boot_order(Kind::Ours, Location::Log)
}

#[test]
fn soak_a_flip_in_a_snapshot() -> Result<()> {
    survives_every_boot_order(Kind::Ours, Location::Snapshot)
}

#[test]
fn soak_a_flip_in_a_stock_store() -> Result<()> {
    survives_every_boot_order(Kind::Real35, Location::Store)
}

#[test]
fn soak_a_flip_in_a_stock_log() -> Result<()> {
    survives_every_boot_order(Kind::Real35, Location::Log)
}

#[test]
fn soak_a_flip_in_a_stock_snapshot() -> Result<()> {
    survives_every_boot_order(Kind::Real35, Location::Snapshot)
}
