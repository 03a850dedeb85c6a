//! The file systems of the machines of the production profile. All hosts use the same paths, and
//! none sees the files of another host or of the workstation.

use std::{
    collections::btree_map::Entry,
    fs::{self, File},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

use super::{Hosts, OPERATOR, builds::PROGRAMS};
use crate::harness::mount::{self, SmallDisk};

/// The directories that every machine has to itself. A host also has its own `/etc` and programs.
const PRIVATE: [&str; 5] = ["/run", "/srv", "/var/backups", "/var/lib", "/var/log"];
/// The directory whose hooks `join` allows.
const HOOKS: &str = "/etc/etcd-manager/hooks";

impl Hosts {
    /// The path under which the test reaches a machine's file, such as `/var/backups/etcd`.
    pub(crate) fn file(&self, number: u8, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        match path.strip_prefix("/etc") {
            Ok(rest) => self.root.path().join(format!("etc{number}")).join(rest),
            Err(_) => self.root_of(number).join(path.strip_prefix("/").unwrap_or(path)),
        }
    }

    /// A host's backup directory: that of `init`, or else `data/backups` on its own disk.
    pub(crate) fn backup_dir(&self, number: u8) -> PathBuf {
        match self.production {
            Some(_) => self.file(number, "/var/backups/etcd"),
            None => self.disk_of(number).join("backups"),
        }
    }

    fn root_of(&self, number: u8) -> PathBuf {
        self.root.path().join(format!("machine{number}"))
    }

    /// The working directory of the commands on a machine, as the test sees it.
    pub(crate) fn home(&self, number: u8) -> Result<PathBuf> {
        if number == OPERATOR || self.production.is_none() {
            return Ok(self.root.path().to_owned());
        }
        self.created(number, "/root")
    }

    fn created(&self, number: u8, dir: &str) -> Result<PathBuf> {
        let own = self.file(number, dir);
        fs::create_dir_all(&own).with_context(|| format!("create {}", own.display()))?;
        Ok(own)
    }

    /// A machine's bind mounts, as pairs of source and mount point.
    pub(super) fn production_mounts(&self, number: u8) -> Result<Vec<(PathBuf, PathBuf)>> {
        let mut mounts = Vec::new();
        for dir in PRIVATE {
            mounts.push((self.created(number, dir)?, dir.into()));
        }
        if number == OPERATOR {
            return Ok(mounts);
        }
        if self.disks.contains_key(&number) {
            // Renames and hard links work only within one mount.
            mounts.retain(|(_, path): &(_, PathBuf)| !path.starts_with("/var"));
            mounts.push((self.file(number, "/var"), "/var".into()));
        }
        mounts.push((self.own_etc(number)?, "/etc".into()));
        mounts.push((self.created(number, PROGRAMS)?, PROGRAMS.into()));
        mounts.push((self.boot_id(number), super::machines::BOOT_ID.into()));
        // The home directory hides the test's directory, so it comes last. A link keeps the agent's
        // log at the same path for the host and for the test.
        let (home, log) = (self.home(number)?, format!("agent{number}.log"));
        if !home.join(&log).exists() {
            File::options().create(true).append(true).open(self.root.path().join(&log))?;
            fs::hard_link(self.root.path().join(&log), home.join(&log))?;
        }
        mounts.push((home, self.root.path().to_owned()));
        Ok(mounts)
    }

    /// Gives a host a disk for `/var`, unless it has one.
    pub(super) fn mount_var(&mut self, number: u8, megabytes: u64) -> Result<()> {
        let var = self.file(number, "/var");
        if let Entry::Vacant(entry) = self.disks.entry(number) {
            entry.insert(SmallDisk::mount(&var, &(megabytes * 1_000_000).to_string())?);
            fs::set_permissions(var, fs::Permissions::from_mode(0o755))?;
        }
        Ok(())
    }

    /// The free space for a host's data and backups.
    pub(crate) fn free_bytes(&self, number: u8) -> Result<u64> {
        mount::free_bytes(&self.file(number, "/var"))
    }

    /// Mounts a disk on a host's data directory, and reboots the host so that it sees the disk.
    pub(crate) fn mount_data_disk(&mut self, number: u8, size: &str) -> Result<SmallDisk> {
        self.power_off(number)?;
        let disk = SmallDisk::mount(&self.data_dir(number), size)?;
        self.start_agent(number)?;
        Ok(disk)
    }

    /// Installs a shell script as a hook on every host. Returns its path there.
    /// It may write to `/srv`.
    #[expect(clippy::disallowed_methods, reason = "simulates an operator writing a hook")]
    pub(crate) fn install_hook(&self, script: &str) -> Result<String> {
        let hook = format!("{HOOKS}/hook");
        for number in self.all.clone() {
            self.created(number, HOOKS)?;
            fs::write(self.file(number, &hook), format!("#!/bin/sh\n{script}\n"))?;
            fs::set_permissions(self.file(number, &hook), fs::Permissions::from_mode(0o755))?;
            fs::set_permissions(self.file(number, "/srv"), fs::Permissions::from_mode(0o777))?;
        }
        Ok(hook)
    }

    /// Copies a file to every host, into a directory that `join` allows. Returns its path there.
    pub(crate) fn install_secret(&self, file: impl AsRef<Path>) -> Result<String> {
        let name = file.as_ref().file_name().context("a file name")?;
        let path = format!("/etc/etcd-manager/{}", name.display());
        for number in &self.all {
            fs::copy(&file, self.file(*number, &path))?;
        }
        Ok(path)
    }

    /// Powers a host off and empties all its disks. [`Hosts::join`] sets it up again.
    #[expect(clippy::disallowed_methods, reason = "simulates lost disks")]
    pub(crate) fn erase(&mut self, number: u8) -> Result<()> {
        self.power_off(number)?;
        crate::harness::logs::collect_all(&self.root_of(number));
        self.disks.remove(&number);
        fs::remove_dir_all(self.own_etc(number)?)?;
        fs::remove_dir_all(self.root_of(number)).context("erase the host")
    }
}
