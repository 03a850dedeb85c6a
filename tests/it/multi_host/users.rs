//! A multi-host cluster with authentication enabled.
//!
//! Not the production profile: the manager logs in with a password.

use std::{fs::OpenOptions, io::Write, os::unix::fs::OpenOptionsExt};

use anyhow::{Result, ensure};

use super::{SOON, etcdctl, flags};
use crate::harness::{hosts::Hosts, phrases, wait};

/// A learner accepts no logins, and the agent of a new host has no token yet.
#[test]
fn a_new_host_joins_while_authentication_is_on_if_it_has_the_password() -> Result<()> {
    let mut hosts = Hosts::apart(3, 1)?;
    let auth = format!("[auth]\nuser = \"root\"\npassword-file = \"/etc/secret\"\n{}", flags(5000));
    hosts.write_spec(&auth)?;
    for number in 15..=18 {
        hosts.start_agent(number)?;
    }
    for number in 15..=17 {
        give_password(&hosts, number)?;
    }
    hosts.apply()?;
    for arguments in [
        &["user", "add", "root:secret"][..],
        &["user", "grant-role", "root", "root"],
        &["auth", "enable"],
    ] {
        etcdctl(&hosts, arguments)?;
    }
    let add = ["member", "add", "n18", "--host", "10.0.34.18"];
    wait::until_blocking(SOON, "the agents report the missing password", || {
        let output = hosts.run(&[&add[..], &["--dry-run"]].concat())?;
        let reported = &phrases::access::password_unreadable(
            "10.0.34.18",
            "root",
            "/etc/secret: No such file",
        );
        ensure!(output.out.contains(reported), "{output:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    let output = hosts.run(&add)?;
    ensure!(
        output.code == 5 && output.err.contains(phrases::change::NOTHING_WRITTEN),
        "{output:?}"
    );
    give_password(&hosts, 18)?;
    let output = hosts.run(&add)?;
    ensure!(output.code == 0, "{output:?}");
    let status = hosts.await_converged(18)?;
    ensure!(status["quorum"]["voters"] == 4 && status["quorum"]["healthy"] == 4, "{status:#}");
    Ok(())
}

fn give_password(hosts: &Hosts, number: u8) -> Result<()> {
    let file = hosts.own_etc(number)?.join("secret");
    let mut secret = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
    secret.write_all(b"secret\n")?;
    Ok(())
}
