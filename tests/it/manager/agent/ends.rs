//! When a node exits unexpectedly, `apply` and `status` report the cause, the remedy and its last
//! log message.

use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::SOON;
use crate::harness::{ctl::Said, manager::Managed, mount::SmallDisk, phrases, skip, wait};

#[expect(clippy::disallowed_methods, reason = "the test writes its program")]
fn program(managed: &Managed, script: &str) -> Result<String> {
    let path = managed.root().join("program");
    std::fs::write(&path, format!("#!/bin/sh\n{script}\n"))?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
    Ok(path.display().to_string())
}

/// The output of `apply`, and the member's status, for a node that fails to start.
fn failed_apply(managed: &Managed, cause: &str) -> Result<(Said, Value)> {
    let output = managed.run(&["apply", "cluster.toml", "--timeout", "5s"])?;
    assert_eq!(output.code, 1, "{output:?}");
    let member = wait::until_blocking(SOON, "the cause is known", || {
        let member = managed.status()?["members"][0].clone();
        ensure!(member["last_exit"]["cause"] == cause, "{member}");
        Ok::<_, anyhow::Error>(member)
    })?;
    Ok((output, member))
}

#[test]
fn exit_code_is_shown_with_the_last_log_message() -> Result<()> {
    let managed = Managed::new(1, "")?;
    let binary = program(&managed, "echo 'out of cheese' >&2\nexit 3")?;
    managed.write_spec(&format!(
        "[defaults]\nbinary = \"{binary}\"\n[supervise]\nbackoff-min = \"50ms\"\nready-timeout = \"4s\"\n"
    ))?;
    let (output, _) = failed_apply(&managed, "failed")?;
    for words in [phrases::health::exit_code(3).as_str(), "out of cheese"] {
        ensure!(output.err.contains(words), "{words} in {output:?}");
    }
    let looping = wait::until_blocking(SOON, "a crash loop is reported", || {
        let member = managed.status()?["members"][0].clone();
        ensure!(member["state"] == "crash-loop", "{member}");
        Ok::<_, anyhow::Error>(member)
    })?;
    ensure!(looping["reason"].to_string().contains("out of cheese"), "{looping}");
    let table = managed.run(&["status", "--wide"])?;
    for words in ["crash-loop", &phrases::health::exit_code(3), "out of cheese"] {
        ensure!(table.out.contains(words), "{words} in {table:?}");
    }
    Ok(())
}

#[test]
fn a_full_disk_is_named_as_such() -> Result<()> {
    skip::unless_root()?;
    let spec = "[supervise]\nbackoff-min = \"50ms\"\nready-timeout = \"4s\"\n";
    let managed = Managed::new(1, spec)?;
    let _disk = SmallDisk::mount(&managed.root().join("data").join("n1"), "256k")?;
    let (output, member) = failed_apply(&managed, "disk-full")?;
    ensure!(output.err.contains(phrases::storage::DISK_FULL), "{output:?}");
    ensure!(
        member["last_exit"]["remedy"].to_string().contains(phrases::storage::FREE_DISK_SPACE),
        "{member}"
    );
    Ok(())
}

#[test]
fn a_port_in_use_is_reported_once_with_its_remedy() -> Result<()> {
    let managed = Managed::new(1, "[supervise]\nready-timeout = \"4s\"\n")?;
    let port = managed.ports[0].0.number();
    let _listener = std::net::TcpListener::bind(("127.0.0.1", port))?;
    let (output, member) = failed_apply(&managed, "port-in-use")?;
    let remedy = member["last_exit"]["remedy"].as_str().context("a remedy")?;
    for text in [output.err, managed.ended(&["status"], 0)?] {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(text.matches(&format!("port {port}")).count(), 1, "{text}");
        assert_eq!(text.to_lowercase().matches(remedy).count(), 1, "{text}");
    }
    Ok(())
}

#[test]
fn a_signal_from_outside_is_named() -> Result<()> {
    let managed = Managed::new(1, "")?;
    let binary = program(&managed, "kill -SEGV $$")?;
    managed.write_spec(&format!(
        "[defaults]\nbinary = \"{binary}\"\n[supervise]\nbackoff-min = \"50ms\"\nready-timeout = \"4s\"\n"
    ))?;
    let (output, _) = failed_apply(&managed, "killed")?;
    ensure!(output.err.contains("SIGSEGV"), "{output:?}");
    Ok(())
}

#[test]
fn flag_rejected_by_the_node_is_reported_as_bad_configuration() -> Result<()> {
    let managed = Managed::new(
        1,
        "[defaults.flags]\ntls-min-version = \"TLS1.3\"\ntls-max-version = \"TLS1.2\"\n",
    )?;
    let (output, _) = failed_apply(&managed, "bad-configuration")?;
    let status = managed.run(&["status", "--wide"])?.out;
    for reported in [format!("{}{}", output.out, output.err), status] {
        ensure!(
            reported.contains("greater than") && !reported.contains(phrases::health::DATA_LOST),
            "{reported}"
        );
    }
    Ok(())
}
