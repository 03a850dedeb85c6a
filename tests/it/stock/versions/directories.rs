//! Stock etcd is not started on a WAL directory that it cannot create, or would replace.

use std::{
    fs,
    os::unix::fs::{PermissionsExt, chown, symlink},
    path::Path,
};

use anyhow::{Context, Result, ensure};

use crate::harness::{
    manager::Managed,
    oracle::{self, Kind},
    skip,
};

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn an_unusable_wal_directory_is_refused_before_the_start() -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(1, "")?;
    let at = |path: &str| managed.root().join(path);
    // The user may have no access to the cache, and temporary directories are private.
    fs::copy(oracle::server(Kind::Real34)?, at("etcd"))?;
    fs::set_permissions(managed.root(), fs::Permissions::from_mode(0o755))?;
    fs::create_dir_all(at("fast/wal"))?;
    fs::set_permissions(at("fast"), fs::Permissions::from_mode(0o755))?;
    symlink(at("fast/wal"), at("link"))?;
    let apply = |wal_dir: &Path, code| {
        managed.write_spec("[defaults]\nbinary = \"./etcd\"\nuser = \"nobody\"")?;
        let spec = fs::read_to_string(managed.spec())?;
        fs::write(managed.spec(), format!("{spec}wal-dir = \"{}\"\n", wal_dir.display()))?;
        managed.ended(&["apply", "cluster.toml"], code)
    };

    for (wal_dir, named) in [("link", "link"), ("fast/wal", "fast,")] {
        let refusal = apply(&at(wal_dir), 5)?;
        ensure!(refusal.contains(&at(named).display().to_string()), "{refusal}");
    }
    ensure!(at("link").is_symlink() && !at("data/n1").exists());

    let nobody = nix::unistd::User::from_name("nobody")?.context("user `nobody`")?;
    chown(at("fast"), Some(nobody.uid.as_raw()), None)?;
    apply(&at("fast/wal"), 0)?;
    ensure!(at("fast/wal/0000000000000000-0000000000000000.wal").exists());
    Ok(())
}
