//! The report of `backup verify --from` for backups that do not suffice for a rebuild.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{SOON, list, put, verified_with};
use crate::harness::{
    ctl,
    manager::Managed,
    oracle::{self, Version},
    phrases::backup::WITHOUT_KIT,
    wait,
};

#[test]
fn soak_a_drill_restores_the_deltas_and_lists_every_problem() -> Result<()> {
    let managed =
        Managed::new(1, "[backup]\nto = 'backups'\nkey-file = 'own.key'\ndelta-every = '1s'\n")?;
    for key in ["own.key", "other.key"] {
        managed.ended(&["backup", "keygen", key], 0)?;
    }
    managed.ended(&["apply"], 0)?;
    put(&managed, 0..3)?;
    ctl::ok(Version::V35, &managed.endpoints(), &["compaction", "--physical", "3"])?;
    managed.ended(&["backup", "create"], 0)?;
    let backup = verified_with(&managed, 3)?;
    let dir = Path::new(backup["folder"].as_str().context("a directory")?);
    let kit = dir.join("rebuild.json.age");
    put(&managed, 2..5)?;
    wait::until_blocking(SOON, "the deltas and the kit are stored", || {
        ensure!(list(&managed)?[0]["reaches_revision"] == 7 && kit.exists());
        anyhow::Ok(())
    })?;
    managed.ended(&["stop", "--with-agent"], 0)?;
    let drill = |options: &[&str], code, problems: &[&str]| -> Result<Value> {
        let command =
            ["backup", "verify", "--output", "json", "--from", "backups", "--offline-key"];
        let said = managed.run(&[&command, options].concat())?;
        let report: Value = serde_json::from_str(&said.out).with_context(|| format!("{said:?}"))?;
        let found = report["problems"].as_array().context("problems")?;
        ensure!(said.code == code && found.len() == problems.len(), "{said:?}");
        ensure!(
            found.iter().zip(problems).all(|(it, text)| it.to_string().contains(text)),
            "{said:?}"
        );
        Ok(report)
    };
    let report = drill(&["own.key"], 1, &["no CA"])?;
    let restored = &report["restored"];
    ensure!(restored["revision"] == 7 && restored["backup_keys"] == 3, "{report:#}");
    ensure!(restored["hash_compared"] == true && report["passed"] == false, "{report:#}");
    drill(&["other.key"], 2, &["other.key"])?;
    drill(&["/dev/null"], 2, &["regular"])?;
    disk::replace(&disk::RealDisk, &kit, b"damage")?;
    ensure!(drill(&["own.key"], 1, &["rebuild.json.age", "no CA"])?["kit"].is_object());
    fs::remove_file(&kit)?;
    drill(&["own.key"], 1, &["no CA"])?;
    for file in fs::read_dir(dir.join("kits"))? {
        fs::remove_file(file?.path())?;
    }
    // The time of a delta is rounded up to a second.
    wait::until_blocking(SOON, "the data is too old", || {
        drill(&["own.key", "--max-age", "1ms"], 1, &[WITHOUT_KIT, "--max-age"])
    })?;
    for file in fs::read_dir(dir)? {
        let path = file?.path();
        if path.to_string_lossy().ends_with(".db.zst.age") {
            let length = usize::try_from(fs::metadata(&path)?.len())?;
            disk::replace(&disk::RealDisk, &path, &vec![0; length])?;
        }
    }
    ensure!(drill(&["own.key"], 1, &[WITHOUT_KIT, "backup"])?["restored"].is_null());
    Ok(())
}

#[test]
fn a_backup_that_the_user_may_not_read_is_not_taken_for_a_damaged_one() -> Result<()> {
    let managed = Managed::new(1, "[backup]\nto = 'backups'\nkey-file = 'own.key'\n")?;
    managed.ended(&["backup", "keygen", "own.key"], 0)?;
    managed.ended(&["apply"], 0)?;
    verified_with(&managed, 0)?;
    put(&managed, 0..3)?;
    managed.ended(&["backup", "create"], 0)?;
    let latest = verified_with(&managed, 3)?;
    managed.ended(&["stop", "--with-agent"], 0)?;
    let manifest = format!("{}.json", latest["id"].as_str().context("an ID")?);
    let dir = Path::new(latest["folder"].as_str().context("a directory")?);
    fs::set_permissions(dir.join(&manifest), fs::Permissions::from_mode(0o000))?;
    let manager = oracle::manager().display().to_string();
    // Without its capabilities, root is subject to file modes too.
    let limit = if nix::unistd::geteuid().is_root() { "--bounding-set=-all" } else { "--nnp" };
    for verb in ["list", "verify"] {
        let command = [limit, "--inh-caps=-all", &manager, "backup", verb];
        let command = [&command[..], &["--from", "backups", "--offline-key", "own.key"]].concat();
        let said = managed.run_program("setpriv".as_ref(), &command, &[])?;
        let text = said.out + &said.err;
        ensure!(said.code == 1 && text.contains(&manifest), "{text}");
        ensure!(!text.to_lowercase().contains("damaged"), "{text}");
    }
    Ok(())
}
