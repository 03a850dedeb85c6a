//! The harness's links, counters and disks of a fixed size. Times are checked only against lower
//! bounds, which a busy machine cannot break.
#![expect(clippy::disallowed_methods, reason = "the links delay frames in real time")]

use std::{
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};

use super::SOON;
use crate::harness::{
    hosts::{BUCKET, Build, Hosts, OPERATOR, Profile, joined},
    netns::{self, Network},
    switch::Link,
    wait,
};

const MB: u64 = 1_000_000;
/// Always free, because the namespaces are new.
const PORT: u16 = 7;

/// Sends bytes from each sender at once, and returns the time until all have arrived.
fn transfer(network: &Network, senders: &[u8], to: u8, bytes: u64) -> Result<Duration> {
    let address = format!("{}:{PORT}", netns::address(to)).parse()?;
    let listener = joined(network.on(to, move || Ok(TcpListener::bind(address)?)))?;
    let (start, mut receivers) = (Instant::now(), Vec::new());
    for sender in senders {
        let connect = move || Ok(TcpStream::connect_timeout(&address, SOON)?);
        let (mut near, (far, _)) = (joined(network.on(*sender, connect))?, listener.accept()?);
        far.set_read_timeout(Some(SOON))?;
        let zeroes = vec![0; bytes.try_into()?];
        thread::spawn(move || near.write_all(&zeroes));
        receivers.push(thread::spawn(move || Ok(io::copy(&mut far.take(bytes), &mut io::sink())?)));
    }
    for receiver in receivers {
        ensure!(joined(receiver)? == bytes);
    }
    Ok(start.elapsed())
}

#[test]
fn links_delay_limit_and_count_traffic() -> Result<()> {
    let mut network = Network::new(&[1, 2])?;
    let switch = network.switch()?;
    network.add(3)?;

    // The handshake takes one round trip, and the byte half of one.
    switch.mesh(&[1, 2, 3], Link::new(200, 0));
    ensure!(transfer(&network, &[3], 1, 1)? >= Duration::from_millis(300));

    // Two machines share 2 MB/s, behind a queue that holds all their data.
    switch.link(&[1, 2], &[3], Link { queue: SOON, ..Link::new(2, 16) });
    ensure!(transfer(&network, &[1, 2], 3, MB)? >= Duration::from_secs(1));
    let traffic = switch.take_traffic();
    for sender in [1, 2] {
        let sent = traffic.bytes(|it| (it.from, it.to, it.port) == (sender, 3, PORT));
        ensure!((MB..MB * 3 / 2).contains(&sent), "{traffic:?}");
    }
    ensure!(traffic.bytes(|it| it.to != 3) < MB / 10 && traffic.dropped == 0, "{traffic:?}");

    switch.one_way(&[1], &[3], Link { queue: Duration::from_millis(10), ..Link::new(2, 2) });
    transfer(&network, &[1], 3, MB / 20)?;
    let traffic = switch.take_traffic();
    ensure!(traffic.dropped > 0 && traffic.bytes(|_| true) < MB, "{traffic:?}");
    Ok(())
}

#[test]
fn soak_a_distant_cluster_backs_up_to_small_disks_and_a_bucket() -> Result<()> {
    let mut hosts = Hosts::with_auth(Profile { disk_mb: Some(1000), ..Profile::with("") })?;
    let (s3, switch) = (hosts.add_bucket()?, hosts.network.switch()?);
    switch.mesh(&hosts.numbers, Link::new(10, 100));
    switch.link(&[OPERATOR, BUCKET], &hosts.numbers, Link::new(40, 50));
    hosts.apply()?;

    hosts.fill("/fill/", 5)?;
    let traffic = switch.take_traffic();
    let written = traffic.bytes(|it| it.from == OPERATOR && it.port == 2379);
    ensure!((5 * MB..7 * MB).contains(&written), "{traffic:?}");
    ensure!(traffic.bytes(|it| it.port == 2380) > 9 * MB, "{traffic:?}");

    let before = s3.requests("put", ".db.zst")?;
    hosts.succeed(&["backup", "create"])?;
    wait::until_blocking(SOON, "the bucket has the backup", || {
        ensure!(s3.requests("put", ".db.zst")? > before);
        anyhow::Ok(())
    })?;
    // The values arrive compressed: in the backup, and perhaps in deltas.
    let uploaded = switch.take_traffic().bytes(|it| it.to == BUCKET);
    ensure!((MB * 3 / 2..5 * MB).contains(&uploaded), "{uploaded}");

    // A file among the backups takes space from the data, on this host only.
    hosts.power_off(15)?;
    let free = hosts.free_bytes(15)?;
    ensure!(free < 995 * MB, "{free}");
    hosts.shell(15, &format!("fallocate -l {free} /var/backups/filler"))?;
    hosts.shell(15, "! echo full >/var/lib/probe")?;
    hosts.shell(16, "echo free >/var/lib/probe")?;
    hosts.shell(15, "rm /var/backups/filler")?;
    hosts.start_agent(15)?;
    hosts.await_converged(15)?;
    ensure!(hosts.file(15, "/var/lib/probe").exists(), "the reboot emptied the disk");

    hosts.erase(15)?;
    hosts.join(15, Build::This)?;
    ensure!((995 * MB..1001 * MB).contains(&hosts.free_bytes(15)?));
    Ok(())
}
