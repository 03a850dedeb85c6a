//! Off-host copies of backups despite a failing leader agent, a slow store or a very large bucket.
#![expect(clippy::disallowed_methods, reason = "the tests edit files and measure real time")]

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, Result, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;

use super::{SOON, disaster::ask};
use crate::harness::{
    hosts::{Hosts, OPERATOR, Profile, joined},
    netns,
    oracle::Kind,
    phrases,
    s3::{S3, SECRET},
    wait,
};

const CREDENTIALS: &str = "/etc/etcd-manager/credentials";

/// A cluster that has uploaded a backup.
fn uploading(profile: Profile<'_>, delta_every: &str) -> Result<(Hosts, S3)> {
    let hosts = Hosts::new(profile)?;
    let address = hosts.host(15);
    let s3 = joined(hosts.network.on(15, move || S3::start(&address)))?;
    hosts.install_secret(s3.credentials())?;
    hosts.set(&format!(
        "[backup]\nto = ['/var/backups/etcd', 's3://one']\ncredentials-file = '{CREDENTIALS}'\ndelta-every = '{delta_every}'"
    ))?;
    hosts.apply()?;
    hosts.succeed(&["backup", "create"])?;
    Ok((hosts, s3))
}

/// Writes a key, and returns the time until the store has received its delta.
fn upload_delay(hosts: &Hosts, s3: &S3) -> Result<Duration> {
    let put: Value = serde_json::from_str(&hosts.etcdctl(&["put", "key", "value", "-w", "json"])?)?;
    let (written, name) = (Instant::now(), format!("-r{}.after-", put["header"]["revision"]));
    wait::until_blocking(SOON, &name, || {
        ensure!(s3.calls()?.lines().any(|it| it.starts_with("put") && it.contains(&name)));
        anyhow::Ok(written.elapsed())
    })
}

fn names(dir: &Path) -> Result<Vec<String>> {
    fs::read_dir(dir)?.map(|it| Ok(it?.file_name().display().to_string())).collect()
}

/// The cluster's subdirectory of a destination.
fn cluster_dir(to: &Path) -> Result<PathBuf> {
    Ok(to.join(names(to)?.iter().find(|it| it.starts_with("many-")).context("a cluster")?))
}

/// The ID of the latest backup.
fn latest(dir: &Path) -> Result<String> {
    let ids = names(dir)?.into_iter().filter_map(|it| Some(it.strip_suffix(".json")?.to_owned()));
    ids.filter(|id| !id.contains('.')).max().context("a backup")
}

#[test]
fn soak_a_follower_uploads_while_the_leader_agent_is_refused() -> Result<()> {
    let (hosts, s3) = uploading(Profile::of(Kind::Real36), "1s")?;
    let leader = hosts.leader()?;
    let (file, valid) = (hosts.file(leader, CREDENTIALS), fs::read_to_string(s3.credentials())?);
    let await_warning = |is_expected: bool| {
        wait::until_blocking(SOON, "status follows the leader's access", || {
            let warnings = hosts.status_of(leader)?["warnings"].to_string();
            ensure!(warnings.contains("s3://one") == is_expected, "{warnings}");
            anyhow::Ok(warnings)
        })
    };
    fs::write(&file, valid.replace(SECRET, "expired"))?;
    await_warning(true)?;
    println!("failover: {:?}", upload_delay(&hosts, &s3)?);
    hosts.succeed(&["backup", "create"])?;
    let warnings = await_warning(true)?;
    ensure!(warnings.contains(&hosts.host(leader)) && hosts.leader()? == leader, "{warnings}");

    let probes = || anyhow::Ok(s3.calls()?.matches("put /one/probe-").count());
    let before = probes()?;
    fs::write(&file, valid)?;
    await_warning(false)?;
    wait::until_blocking(SOON, "the stand-in returns to probing", || {
        ensure!(probes()? > before);
        anyhow::Ok(())
    })?;
    upload_delay(&hosts, &s3).map(drop)
}

#[test]
fn soak_a_follower_uploads_while_the_leader_agents_directory_hangs() -> Result<()> {
    let (hosts, s3) = uploading(Profile::with(""), "1s")?;
    let leader = hosts.leader()?;
    // Opening a pipe blocks, like a read from an unreachable file server.
    hosts.shell(leader, "cd /var/backups/etcd/many-* && mkfifo 20200101T000000Z-e1-r1.json")?;
    wait::until_blocking(SOON, "the leader reports its directory", || {
        let warnings = hosts.status_of(leader)?["warnings"].to_string();
        ensure!(warnings.contains("s3://one"), "{warnings}");
        anyhow::Ok(())
    })?;
    println!("failover: {:?}", upload_delay(&hosts, &s3)?);
    ensure!(hosts.leader()? == leader);
    Ok(())
}

#[test]
fn soak_a_backup_is_taken_while_a_refill_waits_for_the_store() -> Result<()> {
    let (hosts, s3) = uploading(Profile { hosts: 1, ..Profile::with("") }, "1s")?;
    let dir = cluster_dir(&hosts.backup_dir(15))?;
    let lost = format!("{}.db.zst", latest(&dir)?);
    upload_delay(&hosts, &s3)?;
    hosts.succeed(&["backup", "create"])?;
    let before = latest(&dir)?;
    upload_delay(&hosts, &s3)?;
    s3.fail(&format!("stall {lost}"))?;
    fs::remove_file(dir.join(&lost))?;
    wait::until_blocking(SOON, "the download starts", || fs::metadata(s3.file("stalled")))?;
    let create = hosts.run_in_background(&["backup", "create"]);
    // The stalled request times out after 15 s.
    wait::until_blocking(Duration::from_secs(10), "a new backup", || {
        ensure!(latest(&dir)? > before);
        anyhow::Ok(())
    })?;
    s3.fail("")?;
    let output = joined(create)?;
    ensure!(output.code == 0, "{output:?}");
    wait::until_blocking(SOON, "the refill", || fs::metadata(dir.join(&lost))).map(drop)
}

#[test]
fn soak_deltas_pass_a_stalled_or_slow_backup_which_still_completes() -> Result<()> {
    let hosts = Hosts::new(Profile { hosts: 1, ..Profile::of(Kind::Real36) })?;
    let s3 =
        joined(hosts.network.on(OPERATOR, || S3::with_scheme("https", &netns::address(OPERATOR))))?;
    let (ca, keys) =
        (hosts.install_secret(s3.file("cert.pem"))?, fs::read_to_string(s3.credentials())?);
    fs::write(s3.credentials(), format!("{keys}AWS_CA_BUNDLE={ca}\n"))?;
    hosts.install_secret(s3.credentials())?;
    hosts.set(&format!(
        "[backup]\nto = ['/var/backups/etcd', 's3://one']\ncredentials-file = '{CREDENTIALS}'"
    ))?;
    hosts.apply()?;
    hosts.succeed(&["backup", "create"])?;
    ask(&hosts, 15, async |client| {
        let (mut value, mut random) = (vec![0_u8; 1 << 20], StdRng::seed_from_u64(1));
        for key in 1..10_u8 {
            random.fill(&mut value[..]);
            client.put(vec![key], value.clone()).await?;
        }
        Ok(())
    })?;
    upload_delay(&hosts, &s3)?;
    let has_stalled = || {
        anyhow::Ok(
            hosts.status_of(15)?["warnings"].to_string().contains(phrases::backup::UPLOAD_STALLED),
        )
    };
    // Returns the number of deltas that arrive while the first part is outstanding.
    let write_until = |is_over: &dyn Fn() -> Result<bool>| {
        let (started, mut deltas) = (Instant::now(), 0);
        while !is_over()? {
            ensure!(started.elapsed() < 3 * SOON, "the part is still outstanding");
            println!("delay: {:?}", upload_delay(&hosts, &s3)?);
            let progress = hosts.status_of(15)?["backup"]["uploads"][0]["progress"].to_string();
            deltas += u32::from(progress.contains(": 0 B"));
        }
        anyhow::Ok(deltas)
    };

    s3.fail("hang part 1")?;
    let create = hosts.run_in_background(&["backup", "create"]);
    ensure!(write_until(&has_stalled)? >= 3);
    s3.fail("")?;
    let output = joined(create)?;
    ensure!(output.code == 0, "{output:?}");

    // A part now takes longer than a stall may last.
    hosts.shell(15, "/sbin/tc qdisc add dev eth0 root tbf rate 2mbit burst 16k latency 100ms")?;
    let create = hosts.run_in_background(&["backup", "create"]);
    ensure!(write_until(&|| Ok(create.is_finished() || has_stalled()?))? >= 3);
    ensure!(!has_stalled()?, "a slow upload was taken for a stalled one");
    let output = joined(create)?;
    ensure!(output.code == 0, "{output:?}");
    Ok(())
}

/// Adds 35 days of hourly backups and of deltas every 10 s to the bucket. Returns the first backup.
fn add_history(s3: &S3, dir: &Path) -> Result<String> {
    let (model, old) = (latest(dir)?, PathBuf::from(s3.file("old")));
    fs::create_dir_all(&old)?;
    let manifest = disk::read_checked(&disk::RealDisk, &dir.join(format!("{model}.json")))?;
    let manifest = String::from_utf8(manifest.context("a manifest")?)?;
    let start = SystemTime::now() - Duration::from_secs(38 * 86_400);
    let state = |revision: u64| {
        let time = humantime::format_rfc3339_seconds(start + Duration::from_secs(10 * revision));
        format!("{}-e0-r{revision}", time.to_string().replace(['-', ':'], ""))
    };
    let mut listing = String::new();
    for after in 1..=302_400 {
        writeln!(listing, "{}.after-{after}.delta.zst 200", state(after + 1))?;
        if after % 360 == 1 {
            let id = state(after);
            let manifest = manifest.replace(&model, &id).into_bytes();
            let snapshot = fs::read(dir.join(format!("{model}.db.zst")))?;
            for (end, content) in [("json", disk::with_checksum(&manifest)), ("db.zst", snapshot)] {
                writeln!(listing, "{id}.{end} {}", content.len())?;
                fs::write(old.join(format!("{id}.{end}")), content)?;
            }
        }
    }
    disk::replace(&disk::RealDisk, &old.join("listing"), listing.as_bytes())?;
    Ok(state(1))
}

#[test]
fn soak_deltas_upload_within_two_intervals_beside_300_000_objects() -> Result<()> {
    let (mut hosts, s3) = uploading(Profile { hosts: 1, ..Profile::with("") }, "10s")?;
    s3.fail("deny delete")?;
    hosts.kill_agent(15);
    let first = add_history(&s3, &cluster_dir(&hosts.backup_dir(15))?)?;
    hosts.start_agent(15)?;
    let (started, mut delays) = (Instant::now(), Vec::new());
    // Writes continue through a listing, and through the pruning that follows it.
    let mut write_until = |call: &str, count: usize| {
        let mut remaining = 3;
        while remaining > 0 {
            ensure!(started.elapsed() < 8 * SOON, "no {call}: {delays:?}");
            delays.push(upload_delay(&hosts, &s3)?);
            remaining -= usize::from(s3.calls()?.matches(call).count() >= count);
        }
        anyhow::Ok(())
    };
    let oldest = format!("{first}.json");
    write_until(&oldest, 1)?;
    let listings = s3.calls()?.matches("list old").count();
    hosts.succeed(&["backup", "create"])?;
    write_until("list old", listings + 1)?;
    println!("delays: {delays:.1?}");
    ensure!(delays.iter().all(|it| *it < Duration::from_secs(20)), "{delays:?}");
    ensure!(s3.calls()?.matches(&oldest).count() == 1, "the manifest was read again");
    let status = hosts.status_of(15)?;
    ensure!(status["backup"]["uploads"][0]["deletion_denied"] == true, "{status:#}");
    Ok(())
}

#[test]
fn soak_a_directory_added_with_a_key_gets_nothing_unencrypted() -> Result<()> {
    const OLD: &str = "/var/backups/etcd/old";
    const NEW: &str = "/var/backups/etcd/new";
    let hosts =
        Hosts::new(Profile::with(&format!("[backup]\nto = '{OLD}'\ndelta-every = '1s'\n")))?;
    hosts.etcdctl(&["put", "secret", "1"])?;
    hosts.succeed(&["backup", "create"])?;
    hosts.etcdctl(&["put", "secret", "2"])?;
    hosts.succeed(&["backup", "keygen", "new.key"])?;
    let key = hosts.install_secret(hosts.spec().with_file_name("new.key"))?;
    hosts.set(&format!("[backup]\nto = ['{OLD}', '{NEW}']\nkey-file = '{key}'"))?;
    hosts.apply()?;
    hosts.succeed(&["backup", "create"])?;
    hosts.etcdctl(&["put", "secret", "3"])?;
    // This makes every host refill its directories.
    hosts.succeed(&["backup", "verify"])?;
    for number in &hosts.numbers {
        let has = |to: &Path, ending: &str| {
            anyhow::Ok(names(&cluster_dir(to)?)?.iter().any(|name| name.ends_with(ending)))
        };
        let new = hosts.file(*number, NEW);
        wait::until_blocking(SOON, "encrypted files arrive", || {
            ensure!(has(&new, ".db.zst.age")? && has(&new, ".delta.zst.age")?);
            anyhow::Ok(())
        })?;
        ensure!(has(&hosts.file(*number, OLD), ".db.zst")?, "no plain backup could have spread");
        ensure!(!has(&new, ".zst")?, "{:?}", names(&cluster_dir(&new)?));
    }
    Ok(())
}
