//! Agents form their control group and apply changes from local spec files, without an operator.
//!
//! Not the production profile: there is no workstation.

use std::{
    fs::{File, Permissions},
    io::Write,
    os::unix::fs::PermissionsExt,
};

use anyhow::{Context, Result, ensure};

use super::{SOON, flags};
use crate::harness::{
    hosts::{Hosts, joined},
    phrases, wait,
};

#[test]
fn only_equal_spec_files_on_all_hosts_bootstrap_automatically() -> Result<()> {
    let mut hosts = Hosts::with_own_specs(3)?;
    let flags = |count| format!("[agent]\nauto-apply = true\n{}", flags(count));
    hosts.write_spec(&flags(5000))?;
    for number in [15, 16] {
        hosts.write_own_spec(number, &flags(5000))?;
    }
    hosts.write_own_spec(17, &flags(5001))?;
    for number in [15, 16, 17] {
        hosts.start_agent(number)?;
    }
    wait::until_blocking(SOON, "the difference is reported", || {
        let log = hosts.log_of(15);
        if log.contains(&phrases::agent::spec_differs("10.0.34.17")) { Ok(()) } else { Err(log) }
    })?;
    assert_eq!(hosts.status_of(15)?["spec_revision"], 0, "nothing may have been started");
    hosts.write_own_spec(17, &flags(5000))?;
    let status = wait::until_blocking(SOON, "the cluster forms automatically", || {
        let status = hosts.status_of(17)?;
        ensure!(status["converged"] == true, "{status:#}");
        Ok::<_, anyhow::Error>(status)
    })?;
    assert_eq!(status["spec_revision"], 1);
    assert_eq!(status["quorum"]["healthy"], 3);
    // With `auto-apply`, an edit on one host acts like an `apply`.
    hosts.write_own_spec(16, &flags(6000))?;
    wait::until_blocking(SOON, "the edit of one host is applied", || {
        let status = hosts.status_of(15)?;
        ensure!(status["spec_revision"] == 2 && status["converged"] == true, "{status:#}");
        for node in ["n15", "n16", "n17"] {
            let count = hosts.variable(&status, node, "ETCD_SNAPSHOT_COUNT")?;
            ensure!(count == "6000", "{node}: {count}");
        }
        Ok::<_, anyhow::Error>(())
    })?;
    an_old_file_undoes_nothing(&mut hosts, &flags)
}

/// Host 16's file was applied, so the other hosts' files are outdated.
fn an_old_file_undoes_nothing(hosts: &mut Hosts, flags: &dyn Fn(u32) -> String) -> Result<()> {
    // A change of permissions is not an edit, but makes the agent reread the file.
    File::open(hosts.own_spec(17))?.set_permissions(Permissions::from_mode(0o600))?;
    hosts.write_own_spec(15, &flags(5500))?;
    let refused = phrases::agent::STALE_SPEC_FILE;
    wait::until_blocking(SOON, "the edit of an old file is refused", || {
        let status = hosts.status_of(16)?;
        ensure!(status["notes"].to_string().contains(refused), "{status:#}");
        ensure!(status["spec_revision"] == 2, "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    let file = hosts.own_spec(15).display().to_string();
    let agent = format!("{}:2378", hosts.host(15));
    let verb = ["member", "move", "n15", "--zone", "a", "--file", &file, "--agent", &agent];
    let output = hosts.run(&verb)?;
    ensure!(
        output.code == 5 && output.err.contains(phrases::agent::STALE_SPEC_FILE),
        "a command must refuse the stale file too: {output:?}"
    );
    // Once the file matches the active spec, it may be edited again.
    hosts.write_own_spec(15, &flags(6000))?;
    wait::until_blocking(SOON, "the file is no longer stale", || {
        let status = hosts.status_of(16)?;
        ensure!(!status["notes"].to_string().contains(refused), "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    hosts.write_own_spec(15, &flags(5500))?;
    wait::until_blocking(SOON, "the edit is recorded", || {
        let revision = hosts.status_of(16)?["spec_revision"].as_u64();
        ensure!(revision == Some(3), "{revision:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    // The operator edits it again while the first edit is being applied.
    hosts.write_own_spec(15, &flags(5600))?;
    wait::until_blocking(SOON, "the second edit is applied", || {
        let status = hosts.status_of(16)?;
        ensure!(status["spec_revision"] == 4 && status["converged"] == true, "{status:#}");
        ensure!(hosts.variable(&status, "n16", "ETCD_SNAPSHOT_COUNT")? == "5600", "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    hosts.kill_agent(15);
    hosts.write_own_spec(15, &flags(5700))?;
    hosts.start_agent(15)?;
    wait::until_blocking(SOON, "an edit made while the agent was down is applied", || {
        let status = hosts.status_of(16)?;
        ensure!(status["spec_revision"] == 5 && status["converged"] == true, "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    a_file_counts_when_its_writer_has_closed_it(hosts, flags)?;
    an_old_copy_is_brought_up_to_date_by_a_command(hosts, flags)
}

/// The first half of the file names only two of the three nodes.
fn a_file_counts_when_its_writer_has_closed_it(
    hosts: &mut Hosts,
    flags: &dyn Fn(u32) -> String,
) -> Result<()> {
    // No agent watches this file.
    let logs = |keep| format!("{}[log]\nkeep = {keep}\n", flags(5700));
    hosts.write_own_spec(99, &logs(6))?;
    let text = std::fs::read_to_string(hosts.own_spec(99))?;
    let half = text.rfind("[[node]]").context("a node")?;
    File::create(hosts.own_spec(15))?.write_all(&text.as_bytes()[..half])?;
    wait::until_blocking(SOON, "the removal of a member is reported", || {
        let status = hosts.status_of(16)?;
        let reported = &phrases::agent::spec_file_removes("n17");
        ensure!(status["notes"].to_string().contains(reported), "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    let mut writer = File::create(hosts.own_spec(15))?;
    writer.write_all(&text.as_bytes()[..half])?;
    wait::until_blocking(SOON, "the agent sees that it is being written", || {
        let log = hosts.log_of(15);
        if log.contains(phrases::agent::SPEC_FILE_OPEN) { Ok(()) } else { Err(log) }
    })?;
    writer.write_all(&text.as_bytes()[half..])?;
    drop(writer);
    wait::until_blocking(SOON, "the complete edit is applied", || {
        let status = hosts.status_of(16)?;
        ensure!(status["spec_revision"] == 6 && status["converged"] == true, "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    // The newest file is copied to another host, and edited as soon as the agent has seen that.
    std::fs::copy(hosts.own_spec(15), hosts.own_spec(17))?;
    wait::until_blocking(SOON, "the agent has seen the copy", || {
        let seen = String::from_utf8_lossy(&std::fs::read(hosts.state_dir(17).join("spec-seen"))?)
            .into_owned();
        ensure!(seen.contains("\"revision\":6"), "{seen}");
        Ok::<_, anyhow::Error>(())
    })?;
    hosts.write_own_spec(17, &logs(7))?;
    wait::until_blocking(SOON, "the edit of the fresh copy is applied", || {
        let status = hosts.status_of(16)?;
        ensure!(status["spec_revision"] == 7 && status["converged"] == true, "{status:#}");
        Ok::<_, anyhow::Error>(())
    })?;
    // The host's file is a symlink into a repository.
    hosts.write_own_spec(98, &logs(7))?;
    std::fs::remove_file(hosts.own_spec(17))?;
    std::os::unix::fs::symlink(hosts.own_spec(98), hosts.own_spec(17))?;
    hosts.write_own_spec(98, &logs(8))?;
    wait::until_blocking(SOON, "the edit behind the link is applied", || {
        let status = hosts.status_of(16)?;
        ensure!(status["spec_revision"] == 8 && status["converged"] == true, "{status:#}");
        Ok::<_, anyhow::Error>(())
    })
}

/// Host 16 still has the file of revision 2.
fn an_old_copy_is_brought_up_to_date_by_a_command(
    hosts: &Hosts,
    flags: &dyn Fn(u32) -> String,
) -> Result<()> {
    let file = hosts.own_spec(16).display().to_string();
    let agent = format!("{}:2378", hosts.host(16));
    let output =
        hosts.run(&["member", "move", "n16", "--zone", "b", "--file", &file, "--agent", &agent])?;
    ensure!(
        output.code == 0 && output.err.contains(&phrases::agent::spec_file_behind(2, 8)),
        "{output:?}"
    );
    ensure!(output.out.contains("-snapshot-count = 6000\n+snapshot-count = 5700"), "{output:?}");
    let status = hosts.status_of(15)?;
    ensure!(status["spec_revision"] == 9, "{status:#}");
    assert_eq!(hosts.variable(&status, "n17", "ETCD_SNAPSHOT_COUNT")?, "5700");
    let written = std::fs::read_to_string(&file)?;
    assert_eq!(hosts.run(&["spec", "--agent", &agent])?.out, written);
    // An unapplied edit of the newest revision is reported, and applied too.
    let file = hosts.own_spec(97).display().to_string();
    let edited = |text: &str| File::create(&file)?.write_all(format!("# mine\n{text}").as_bytes());
    let verb = ["member", "move", "n16", "--zone", "c", "--dry-run", "--file", &file];
    edited(&written)?;
    let output = hosts.run(&verb)?;
    ensure!(output.code == 0 && output.err.contains("+# mine"), "{output:?}");
    // An edit of an older revision is rejected.
    hosts.write_own_spec(97, &flags(6000))?;
    edited(&std::fs::read_to_string(&file)?)?;
    let output = hosts.run(&verb)?;
    ensure!(output.code == 5 && output.err.contains(phrases::agent::STALE_SPEC_FILE), "{output:?}");
    of_two_edits_at_once_none_undoes_the_other(hosts)
}

/// Two operators concurrently edit their own copies of the active spec.
fn of_two_edits_at_once_none_undoes_the_other(hosts: &Hosts) -> Result<()> {
    for round in 0..3 {
        let newest = hosts.run(&["spec"])?.out;
        let running = [15, 16].map(|number| -> Result<_> {
            let (file, zone) = (hosts.own_spec(80 + number), format!("{round}-{number}"));
            File::create(&file)?.write_all(newest.as_bytes())?;
            let (node, file) = (format!("n{number}"), file.display().to_string());
            let verb = ["member", "move", &node, "--zone", &zone, "--file", &file];
            Ok((zone.clone(), hosts.run_in_background(&verb)))
        });
        for edit in running {
            let (zone, running) = edit?;
            let output = joined(running)?;
            let text = hosts.run(&["spec"])?.out;
            let is_in_force = text.contains(&format!("zone = \"{zone}\""));
            ensure!(is_in_force == (output.code != 5), "{zone}: {output:?}\n{text}");
            ensure!(
                output.code != 5 || output.err.contains(phrases::change::EDIT_REVERTED),
                "{output:?}"
            );
        }
    }
    Ok(())
}
