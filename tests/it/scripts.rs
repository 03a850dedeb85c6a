//! The scripts that run the tests.

use std::process::Command;

use anyhow::{Result, ensure};

#[test]
#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn the_soak_script_selects_orders_and_stops_tests() -> Result<()> {
    let root = env!("CARGO_MANIFEST_DIR");
    let directory = tempfile::tempdir()?;
    let output = Command::new("bash")
        .arg(format!("{root}/tests/it/scripts/soak.sh"))
        .arg(root)
        .arg(directory.path())
        .output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn soak_the_simulators_find_planted_faults() -> Result<()> {
    let output =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/plant-faults.py")).output()?;
    let [found, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    ensure!(output.status.success(), "{found}{errors}");
    Ok(())
}
