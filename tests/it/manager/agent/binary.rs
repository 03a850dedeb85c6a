//! When a node's binary is replaced, `plan` reports it and `apply` restarts the nodes one at a
//! time.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use anyhow::{Result, ensure};

use super::{apply, member_pids};
use crate::harness::{
    manager::Managed,
    oracle::{self, Kind},
    phrases,
};

/// Installs a program like a package manager: writes a new file and renames it over the old one.
#[expect(clippy::disallowed_methods, reason = "the operator upgrades a program")]
fn install(program: &Path, path: &Path) -> Result<()> {
    let draft = path.with_extension("new");
    fs::copy(program, &draft)?;
    fs::rename(draft, path)?;
    Ok(())
}

#[test]
fn a_replaced_binary_is_rolled_out_by_the_next_apply() -> Result<()> {
    for (first, second) in [(Kind::Ours, Kind::Ours), (Kind::Real34, Kind::Real35)] {
        let location = tempfile::Builder::new().prefix("em-bin-").tempdir()?;
        let path = location.path().join("etcd");
        install(&oracle::server(first)?, &path)?;
        let managed = Managed::new(3, &format!("[defaults]\nbinary = \"{}\"\n", path.display()))?;
        apply(&managed)?;
        let before = member_pids(&managed.status()?);
        apply(&managed)?;
        assert_eq!(before, member_pids(&managed.status()?), "the same file is no change");
        install(&oracle::server(second)?, &path)?;
        let reason = phrases::change::binary_replaced(path.display());
        let plan = managed.run(&["plan", "cluster.toml"])?;
        ensure!(plan.code == 0 && plan.out.matches(&reason).count() >= 3, "{plan:?}");
        let status = managed.status()?;
        assert_eq!(status["converged"], false, "{status}");
        assert_eq!(before, member_pids(&status), "nothing is restarted without an apply");
        apply(&managed)?;
        let status = managed.status()?;
        let after = member_pids(&status);
        ensure!(before.iter().all(|pid| !after.contains(pid)), "{before:?} {after:?}");
        if second == Kind::Real35 {
            assert_eq!(
                status["members"][0]["version"],
                oracle::Version::V35.number(),
                "it runs the new one"
            );
        }
        let plan = managed.run(&["plan", "cluster.toml"])?;
        ensure!(!plan.out.contains(phrases::change::BINARY_REPLACED), "done: {plan:?}");
    }
    Ok(())
}

#[test]
fn binary_is_accepted_once_it_is_executable() -> Result<()> {
    let location = tempfile::Builder::new().prefix("em-bin-").tempdir()?;
    let path = location.path().join("etcd");
    let managed = Managed::new(1, "")?;
    apply(&managed)?;
    install(&oracle::server(Kind::Ours)?, &path)?;
    let mode = |mode| fs::set_permissions(&path, fs::Permissions::from_mode(mode));
    mode(0o644)?;
    managed.write_spec(&format!("[defaults]\nbinary = \"{}\"\n", path.display()))?;
    let refused = managed.ended(&["apply", "cluster.toml"], 5)?;
    ensure!(refused.contains("Permission denied"), "{refused}");
    mode(0o755)?;
    let plan = managed.ended(&["plan", "cluster.toml"], 0)?;
    ensure!(!plan.contains("Permission denied"), "{plan}");
    Ok(())
}
