//! Encrypted backups, and the safeguards against losing a key.

use std::{fs, os::unix::fs::PermissionsExt as _};

use anyhow::{Result, ensure};
use disk::RealDisk;

use super::{SOON, list, put};
use crate::harness::{manager::Managed, phrases, wait};

/// Generates a key in the spec's directory, and returns its public key.
pub(super) fn keygen(managed: &Managed, name: &str) -> Result<String> {
    let output = managed.run(&["backup", "keygen", name])?;
    ensure!(
        output.code == 0 && output.err.contains(phrases::backup::STORE_KEY_ELSEWHERE),
        "{output:?}"
    );
    ensure!(fs::metadata(managed.root().join(name))?.permissions().mode() & 0o777 == 0o600);
    Ok(output.out.trim().to_owned())
}

fn encrypted_to(managed: &Managed, key: &str) -> Result<()> {
    wait::until_blocking(SOON, "a backup for that key", || {
        let all = list(managed)?;
        ensure!(
            all.first().is_some_and(|it| it["recipients"][0] == key && it["verified_ms"].is_u64()),
            "{all:#?}"
        );
        anyhow::Ok(())
    })
}

#[test]
fn key_loss_is_reported_and_nothing_is_written_without_a_key() -> Result<()> {
    let table =
        |file: &str| format!("[backup]\nto = \"backups\"\nkeep-last = 9\nkey-file = \"{file}\"\n");
    let managed = Managed::new(1, &table("old"))?;
    let (old, new) = (keygen(&managed, "old")?, keygen(&managed, "new")?);
    managed.ended(&["backup", "keygen", "old"], 1)?;
    let output = managed.ended(&["apply"], 0)?;
    ensure!(output.contains("E-SPEC-25"), "{output}");
    encrypted_to(&managed, &old)?;
    put(&managed, 0..3)?;
    managed.write_spec(&table("new"))?;
    let output = managed.ended(&["apply"], 5)?;
    ensure!(output.contains(&old), "{output}");
    managed.write_spec(&table("old"))?;

    let file = managed.root().join("old");
    let keys = [fs::read(&file)?, fs::read(managed.root().join("new"))?];
    disk::replace(&RealDisk, &file, &keys[1])?;
    encrypted_to(&managed, &new)?;
    let notes = managed.status()?["notes"].to_string();
    ensure!(notes.contains(&phrases::backup::needs_private_key(&old)), "{notes}");
    disk::replace(&RealDisk, &file, &keys.concat())?;
    wait::until_blocking(SOON, "a state of before the new key", || {
        managed.ended(&["backup", "export", "out.db", "--revision", "3"], 0)
    })?;

    fs::remove_file(&file)?;
    let output = managed.ended(&["backup", "create"], 5)?;
    ensure!(output.contains(phrases::backup::KEY_FILE), "{output}");
    Ok(())
}
