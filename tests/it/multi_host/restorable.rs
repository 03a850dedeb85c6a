//! The files of all hosts together decide what can be restored, from any machine. Each host refills what it has lost.

use std::{fs, io::Write as _, path::PathBuf};

use anyhow::{Context, Result, ensure};
use base::{Clock as _, SystemClock};
use disk::RealDisk;
use serde_json::Value;

use super::{SOON, disaster::wipe, etcdctl, flags};
use crate::harness::{
    flip::{self, FLIPPED, GOOD},
    hosts::{Build, Hosts, OPERATOR, Profile, joined},
    oracle::Kind,
    phrases::{self, deltas},
    safety::ensure_safety,
    wait,
};

fn spec(rest: &str) -> String {
    format!("{}[backup]\ndelta-every = \"1s\"\n{rest}", flags(5000))
}

/// The files on a host whose names end like this, in order.
fn files(hosts: &Hosts, number: u8, ending: &str) -> Result<Vec<PathBuf>> {
    let clusters = fs::read_dir(hosts.backup_dir(number))?.flatten();
    let files = clusters.flat_map(|it| fs::read_dir(it.path())).flatten().flatten();
    let mut files: Vec<_> =
        files.map(|it| it.path()).filter(|it| it.to_string_lossy().ends_with(ending)).collect();
    files.sort();
    Ok(files)
}

/// Waits until the files of one host alone are intact and lead from a verified backup of revision 1 to this revision.
fn await_reach(hosts: &Hosts, number: u8, revision: usize) -> Result<()> {
    let directory = hosts.backup_dir(number).display().to_string();
    wait::until_blocking(SOON, "the host has every revision", || {
        let said = hosts.run(&[
            "backup",
            "list",
            "--read-data",
            "--output",
            "json",
            "--from",
            &directory,
        ])?;
        ensure!(said.code == 0, "{said:?}");
        let first = serde_json::from_str::<Vec<Value>>(&said.out)?.pop().context("a backup")?;
        ensure!(first["revision"] == 1 && first["verified_ms"].is_u64(), "{first:#}");
        ensure!(first["reaches_revision"] == revision, "host {number}: {first:#}");
        Ok(())
    })
}

/// Writes revisions 2 to `last`, each in a delta of its own on every host. Returns a time after each.
fn write(hosts: &Hosts, last: usize) -> Result<Vec<String>> {
    let mut times = Vec::new();
    for revision in 1..=last {
        if revision > 1 {
            etcdctl(hosts, &["put", &format!("k{revision}"), "kept"])?;
        }
        hosts.numbers.iter().try_for_each(|number| await_reach(hosts, *number, revision))?;
        times.push(humantime::format_rfc3339_millis(SystemClock.wall()).to_string());
    }
    Ok(times)
}

fn ended(hosts: &Hosts, arguments: &[&str], code: i32) -> Result<String> {
    let said = hosts.run(arguments)?;
    ensure!(said.code == code, "{arguments:?}: {said:?}");
    Ok(said.out + &said.err)
}

/// Checks that exactly `count` of the keys of [`write`] exist.
fn check_restored(hosts: &Hosts, count: usize) -> Result<()> {
    let keys = hosts.etcdctl(&["get", "k", "--prefix"])?;
    ensure_safety!(keys.matches("kept").count() == count, "expected {count} keys: {keys}");
    Ok(())
}

/// Runs a restore at a terminal. While it waits at its prompt, a dry run uses the same agent.
fn confirmed_after_a_dry_run(hosts: &Hosts, restore: &[&str]) -> Result<String> {
    let (terminal, log) =
        (nix::pty::openpty(None, None)?, hosts.spec().with_file_name("asked.log"));
    let input = nix::unistd::ttyname(&terminal.slave)?;
    let script = format!("exec \"$0\" \"$@\" <{} >{} 2>&1", input.display(), log.display());
    let (manager, agent) = (hosts.manager().display().to_string(), super::agent(15));
    let restore = [restore, &["--agent", &agent]].concat();
    let arguments = [&["-c", &script, &manager], &restore[..]].concat();
    let waiting = hosts.run_on(OPERATOR, "/bin/sh".into(), &arguments);
    let mut keyboard = fs::File::from(terminal.master);
    wait::until_blocking(SOON, "the restore asks", || {
        let said = fs::read_to_string(&log)?;
        ensure!(said.contains(phrases::restore::NAME_PROMPT), "{said}");
        Ok(())
    })?;
    ended(hosts, &[&restore[..], &["--dry-run"]].concat(), 0)?;
    keyboard.write_all(b"many\n")?;
    let (code, said) = (joined(waiting)?.code, fs::read_to_string(&log)?);
    ensure!(code == 0, "{said}");
    Ok(said)
}

#[test]
fn lost_files_are_refilled_and_a_workstation_restores_from_all_hosts() -> Result<()> {
    let mut hosts = Hosts::with_one_backup(Profile::with(&spec("")))?;
    write(&hosts, 5)?;
    // No host keeps a complete chain.
    fs::remove_file(&files(&hosts, 15, ".delta.zst")?[1])?;
    disk::replace(&RealDisk, &files(&hosts, 16, ".delta.zst")?[2], b"damage")?;
    let snapshot = &files(&hosts, 17, ".db.zst")?[0];
    disk::replace(&RealDisk, snapshot, &vec![0; fs::read(snapshot)?.len()])?;
    hosts.numbers.iter().try_for_each(|number| await_reach(&hosts, *number, 5))?;
    wait::until_blocking(SOON, "the repairs are events, and no warning remains", || {
        let events = ended(&hosts, &["events"], 0)?;
        ensure!(events.matches("refilled").count() == 3, "{events}");
        let status = hosts.status_of(15)?;
        ensure!(status["backup"]["restorable"]["last_revision"] == 5, "{status:#}");
        ensure!(status["warnings"].as_array().is_some_and(Vec::is_empty), "{status:#}");
        Ok(())
    })?;

    let listed = ended(&hosts, &["backup", "list"], 0)?;
    ensure!(listed.contains("10.0.34.17:/") && listed.contains(&deltas::up_to(5)), "{listed}");
    ensure!(ended(&hosts, &["backup", "verify"], 0)?.contains(&deltas::intact_up_to(5)));
    for command in [&["backup", "prune", "--dry-run"][..], &["backup", "prune"]] {
        let verdicts = ended(&hosts, command, 0)?;
        let is_listed = |number| verdicts.contains(&format!("10.0.34.{number}:/"));
        ensure!(hosts.numbers.iter().all(is_listed), "{verdicts}");
    }
    etcdctl(&hosts, &["del", "k", "--prefix"])?;
    hosts
        .shell(16, "/usr/local/bin/etcd-manager restore --prefix k --revision 5 --confirm many")?;
    check_restored(&hosts, 4)?;
    hosts.kill_agent(15);
    let restore = ["restore", "--revision", "4", "--confirm", "many", "--timeout", "90s"];
    let said = wait::until_blocking(SOON, "the other agents have a leader", || {
        ended(&hosts, &[&restore[..3], &["--dry-run"]].concat(), 0)
    })?;
    ensure!(said.contains(&phrases::backup::cannot_list_on("10.0.34.15")), "{said}");
    // The silent host cannot have more than the members that serve.
    ended(&hosts, &["backup", "export", "latest.db"], 0)?;
    hosts.start_agent(15)?;
    hosts.await_converged(15)?;
    let said = confirmed_after_a_dry_run(&hosts, &[&restore[..3], &restore[5..]].concat())?;
    let has = |phrase| said.contains(phrase);
    ensure!(has(phrases::restore::PREPARING) && !has(phrases::restore::BUILT_AGAIN), "{said}");
    ensure!(!has(phrases::restore::SENDING), "{said}");
    check_restored(&hosts, 3)?;
    // A command that ends after a host has built its snapshot must not leave that behind.
    ended(&hosts, &restore, 5)?;
    wait::until_blocking(SOON, "no host has a plain snapshot", || {
        let none = "! find /var/lib /var/backups -name 'upload-*.db*' | grep .";
        hosts.numbers.iter().try_for_each(|number| hosts.shell(*number, none).map(drop))
    })
}

#[test]
fn after_a_disaster_the_hosts_files_are_combined_and_a_loss_is_refused() -> Result<()> {
    let mut hosts = Hosts::with_one_backup(Profile::with(&spec("")))?;
    write(&hosts, 5)?;
    for number in hosts.numbers.clone() {
        hosts.power_off(number)?;
        wipe(&hosts.data_dir(number))?;
    }
    for (at, number) in hosts.numbers.clone().into_iter().enumerate() {
        fs::remove_file(&files(&hosts, number, ".delta.zst")?[at])?;
        fs::remove_file(files(&hosts, number, ".delta.zst")?.last().context("a delta")?)?;
    }
    // The last revision is known to have existed, and no copy of it is intact.
    let last = files(&hosts, 15, ".delta.zst")?.pop().context("a delta")?;
    let name = last.to_string_lossy().replace("-r4.after-3.", "-r5.after-4.");
    disk::replace(&RealDisk, name.as_ref(), b"damage")?;
    for number in hosts.numbers.clone() {
        hosts.start_agent(number)?;
    }
    hosts.leader()?;
    let restore = |options: &[&str]| {
        let arguments = [&["restore", "--confirm", "many", "--timeout", "90s"], options].concat();
        hosts.run_at(15, &arguments)
    };
    wait::until_blocking(SOON, "status admits the loss", || {
        let warnings = hosts.status_of(16)?["warnings"].to_string();
        ensure!(warnings.contains(&deltas::only_restorable(5, 4)), "{warnings}");
        Ok(())
    })?;
    let said = restore(&[])?;
    ensure!(said.code == 2 && said.err.contains("--revision 4"), "{said:?}");
    // The only host that knows of it is silent.
    hosts.power_off(15)?;
    wait::until_blocking(SOON, "the other agents have a leader", || {
        let said = hosts.run_at(16, &["backup", "export", "latest.db"])?;
        ensure_safety!(said.code != 0, "an older state was taken for the latest: {said:?}");
        ensure!(said.code == 5, "{said:?}");
        let said = hosts.run_at(16, &phrases::restore::advised(&said.err)?)?;
        ensure!(said.code == 0, "{said:?}");
        Ok(())
    })?;
    hosts.start_agent(15)?;
    hosts.leader()?;
    // That host cannot read its directory. A file in its place fails for root too.
    let (directory, away) = (last.parent().context("a directory")?, hosts.file(15, "/var/away"));
    #[expect(clippy::disallowed_methods, reason = "a directory that cannot be read")]
    fs::rename(directory, away)?;
    let said = hosts.run_at(16, &["restore", "--dry-run"])?;
    ensure_safety!(said.code == 5 && said.err.contains("--revision 4"), "unmounted: {said:?}");
    disk::replace(&RealDisk, directory, b"")?;
    let name = directory.file_name().context("a name")?.to_string_lossy();
    let listed = hosts.run(&["backup", "list"])?;
    ensure!(listed.code == 0 && listed.err.contains(&*name), "{listed:?}");
    let said = hosts.run_at(16, &["restore", "--confirm", "many"])?;
    ensure_safety!(said.code != 0, "an older state was taken for the latest: {said:?}");
    ensure!(said.code == 5 && said.err.contains("--revision 4"), "{said:?}");
    // From a workstation, that host must also build the snapshot without a usable directory.
    let blocked = hosts.backup_dir(15).join("scratch");
    wipe(&blocked)?;
    disk::replace(&RealDisk, &blocked, b"")?;
    let options = ["--revision", "4", "--confirm", "many", "--timeout", "90s"];
    let said = hosts.run(&[&["restore", "--agent", &super::agent(15)], &options[..]].concat())?;
    ensure!(said.code == 0 && said.err.contains(&*name), "{said:?}");
    check_restored(&hosts, 3)?;
    Ok(())
}

#[test]
fn soak_deleted_deltas_are_a_loss_while_an_agent_remembers_them() -> Result<()> {
    let hosts = Hosts::with_one_backup(Profile::with(&spec("")))?;
    write(&hosts, 3)?;
    // Without a quorum the revisions cannot be recorded again, nor a backup be taken.
    ended(&hosts, &["stop", "n2", "n3"], 0)?;
    wait::until_blocking(SOON, "no host has a delta", || {
        let mut deltas = Vec::new();
        for number in &hosts.numbers {
            deltas.extend(files(&hosts, *number, ".delta.zst")?);
        }
        deltas.iter().try_for_each(fs::remove_file)?;
        ensure!(deltas.is_empty());
        Ok(())
    })?;
    let said = ended(&hosts, &["backup", "export", "out.db"], 2)?;
    ensure!(said.contains(&deltas::unreachable(3, 1)), "{said}");
    ensure!(ended(&hosts, &["backup", "verify"], 1)?.contains(&deltas::unrestorable(3)));
    wait::until_blocking(SOON, "status admits the loss", || {
        let warnings = hosts.status_of(15)?["warnings"].to_string();
        ensure!(warnings.contains(&deltas::only_restorable(3, 1)), "{warnings}");
        Ok(())
    })
}

/// The hosts are reinstalled and keep only their backups. `restore` has to enrol them.
#[test]
#[expect(clippy::disallowed_methods, reason = "the operator saves the backups")]
fn a_new_cluster_gets_the_latest_state_that_any_host_has() -> Result<()> {
    let mut hosts = Hosts::new(Profile::of(Kind::Ours))?;
    hosts.etcdctl(&["put", "k2", "kept"])?;
    wait::until_blocking(SOON, "a backup has the users", || hosts.succeed(&["backup", "create"]))?;
    for number in [16, 17] {
        let dir = hosts.backup_dir(number).display().to_string();
        wait::until_blocking(SOON, "the host has verified its copy", || {
            let listed = hosts.succeed(&["backup", "list", "--output", "json", "--from", &dir])?;
            let listed: Value = serde_json::from_str(&listed)?;
            ensure!(listed[0]["revision"] == 2 && listed[0]["verified_ms"].is_u64(), "{listed}");
            Ok(())
        })?;
    }
    hosts.power_off(15)?;
    wait::until_blocking(SOON, "the others take a write", || {
        hosts.etcdctl(&["put", "k3", "kept"])
    })?;
    wait::until_blocking(SOON, "the write is recorded", || {
        ensure!(hosts.status_of(16)?["backup"]["restorable"]["last_revision"].as_u64() >= Some(3));
        Ok(())
    })?;
    hosts.power_off(16)?;
    hosts.power_off(17)?;
    for number in hosts.numbers.clone() {
        let (backups, saved) =
            (hosts.file(number, "/var/backups"), hosts.spec().with_file_name("saved"));
        fs::rename(&backups, &saved)?;
        hosts.erase(number)?;
        fs::create_dir_all(hosts.file(number, "/var"))?;
        fs::rename(&saved, &backups)?;
        hosts.join(number, Build::This)?;
    }
    let copy = hosts.backup_dir(16).display().to_string();
    let said = ended(&hosts, &["restore", "--dry-run", "--from", &copy], 0)?;
    ensure!(said.contains(phrases::restore::AWAITS_ENROLMENT), "{said}");
    // Without a confirmation, the command only enrols the hosts.
    let said = ended(&hosts, &["restore"], 5)?;
    ensure!(said.matches("enrolled 10.").count() == 3, "{said}");
    let plan = ended(&hosts, &["plan"], 0)?;
    let command = plan.split("run `etcd-manager ").nth(1).and_then(|it| it.split('`').next());
    let command: Vec<&str> = command.with_context(|| plan.clone())?.split(' ').collect();
    ended(&hosts, &[&command[..], &["--confirm", "many", "--timeout", "90s"]].concat(), 0)?;
    check_restored(&hosts, 2)?;
    hosts.succeed(&["pki", "issue", "stranger", "--for", "client"])?;
    let said = hosts.etcdctl_as("stranger", &[15], &["get", "k2"])?;
    ensure_safety!(said.code != 0, "authentication is off: {said:?}");
    ensure!(said.err.contains("permission denied"), "{said:?}");
    Ok(())
}

/// It uses no TLS, because new certificates are not yet valid at that time.
#[test]
fn a_host_whose_clock_is_behind_does_not_select_a_later_state() -> Result<()> {
    let mut hosts = Hosts::apart(3, 0)?;
    hosts.write_spec(&spec("to = \"data/backups\"\n"))?;
    hosts.wrong_clock = Some((16, -7200));
    for number in hosts.numbers.clone() {
        hosts.start_agent(number)?;
    }
    hosts.apply()?;
    let times = write(&hosts, 4)?;
    let said = ended(&hosts, &["restore", "--dry-run", "--at", &times[1]], 2)?;
    let reading = |host| said.lines().rfind(|line| line.contains(&deltas::by_clock_of(host)));
    ensure!(reading("10.0.34.15").is_some_and(|it| it.ends_with("--revision 2")), "{said}");
    ensure!(reading("10.0.34.16").is_some_and(|it| it.ends_with("--revision 4")), "{said}");
    Ok(())
}

/// The hosts must share a directory, which those of the production profile cannot.
#[test]
fn a_shared_directory_is_one_copy_with_one_clock() -> Result<()> {
    let mut hosts = Hosts::apart(3, 0)?;
    hosts.write_spec(&spec("to = \"shared\"\n"))?;
    hosts.wrong_clock = Some((16, -120));
    for number in hosts.numbers.clone() {
        hosts.start_agent(number)?;
    }
    hosts.apply()?;
    etcdctl(&hosts, &["put", "k", "kept"])?;
    wait::until_blocking(SOON, "the write is recorded", || {
        let listed = ended(&hosts, &["backup", "list", "--output", "json"], 0)?;
        let listed: Vec<Value> = serde_json::from_str(&listed)?;
        ensure!(listed.first().is_some_and(|it| it["reaches_revision"] == 2), "{listed:#?}");
        ensure!(listed.iter().all(|it| it["folder"] == listed[0]["folder"]), "{listed:#?}");
        Ok(())
    })?;
    let now = humantime::format_rfc3339_millis(SystemClock.wall()).to_string();
    let said = ended(&hosts, &["backup", "export", "out.db", "--at", &now], 2)?;
    ensure!(said.contains(&phrases::agent::clock_differs("10.0.34.16", "2m", "behind")), "{said}");
    Ok(())
}

#[test]
fn soak_another_host_takes_the_backups_that_the_leader_cannot() -> Result<()> {
    let hosts = Hosts::with_one_backup(Profile::with(&spec("every = \"3s\"\n")))?;
    write(&hosts, 1)?;
    let leader = hosts.leader()?;
    // A file in place of the directory fails for root too.
    let directory = hosts.backup_dir(leader);
    wait::until_blocking(SOON, "the directory is replaced", || {
        wipe(&directory)?;
        anyhow::Ok(disk::replace(&RealDisk, &directory, b"")?)
    })?;
    etcdctl(&hosts, &["put", "later", "yes"])?;
    wait::until_blocking(SOON, "a follower has taken and verified one", || {
        let status = hosts.status_of(leader)?;
        let backup = &status["backup"];
        ensure!(backup["revision"] == 2 && backup["verified"] == backup["id"], "{status:#}");
        ensure!(backup["host"] != hosts.host(leader), "{status:#}");
        Ok(())
    })?;
    assert_eq!(hosts.leader()?, leader);
    let said = ended(&hosts, &["backup", "create", "--agent", &super::agent(leader)], 0)?;
    ensure!(said.contains(phrases::backup::TRYING_ANOTHER_HOST), "{said}");
    ensure!(said.contains(phrases::backup::VERIFIED), "{said}");
    Ok(())
}

/// Fails unless the latest watch of a host's agent is on its own member.
fn records_from_own_member(hosts: &Hosts, number: u8) -> Result<()> {
    let log = hosts.log_of(number);
    let (_, rest) = log.rsplit_once(deltas::RECORDING_FROM).context("no watch yet")?;
    ensure!(rest.starts_with(&format!("{},", hosts.node(number))), "{log}");
    Ok(())
}

#[test]
fn soak_deltas_recorded_from_an_outvoted_member_are_replaced() -> Result<()> {
    let mut hosts =
        Hosts::with_one_backup(Profile { server: Kind::Real35, ..Profile::with(&spec("")) })?;
    write(&hosts, 1)?;
    // A restarted agent first watches another host's member, because it has not checked its own yet.
    hosts.kill_agent(17);
    hosts.start_agent(17)?;
    // Stock etcd keeps a very small key space in memory, which would hide a flip in the file.
    etcdctl(&hosts, &["put", "padding", &"v".repeat(2000)])?;
    etcdctl(&hosts, &["put", "k", GOOD])?;
    hosts.numbers.iter().try_for_each(|number| await_reach(&hosts, *number, 3))?;
    wait::until_blocking(SOON, "host 17 records from n3", || records_from_own_member(&hosts, 17))?;
    flip::value(&flip::store(Kind::Real35, &hosts.data_dir(17)))?;
    wait::until_blocking(SOON, "n3 serves the flipped value", || {
        // etcd may serve a recent write from a cache until later writes. A lease makes no revision.
        etcdctl(&hosts, &["lease", "grant", "600"])?;
        let said = hosts.etcdctl_as("app", &[17], &["get", "k"])?;
        ensure!(said.out.contains(FLIPPED), "{said:?}");
        Ok(())
    })?;
    // Each member writes its own value again, as revision 4.
    etcdctl(&hosts, &["put", "k", "--ignore-value"])?;
    hosts.numbers.iter().try_for_each(|number| await_reach(&hosts, *number, 4))?;
    // The regular comparison may have outvoted n3 just before that write.
    let has_wrong_delta = records_from_own_member(&hosts, 17).is_ok();
    // The backup finds the wrong delta, so the leader agent compares the members. The regular comparison can be many minutes away
    // on a busy machine. The command fails if it replays the wrong delta.
    hosts.run(&["backup", "create", "--agent", &super::agent(hosts.leader()?)])?;
    wait::until_blocking(SOON * 3, "n3 is outvoted, and all deltas agree", || {
        let status = hosts.status_of(15)?;
        ensure!(status["divergent"][0] == "n3", "{status:#}");
        ended(&hosts, &["backup", "list", "--read-data"], 0)
    })?;
    ensure!(!has_wrong_delta || !files(&hosts, 17, ".wrong")?.is_empty(), "{}", hosts.log_of(17));
    etcdctl(&hosts, &["put", "k", "--ignore-value"])?;
    hosts.numbers.iter().try_for_each(|number| await_reach(&hosts, *number, 5))?;
    ended(&hosts, &["backup", "list", "--read-data"], 0).map(drop)
}
