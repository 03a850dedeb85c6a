//! Empty machines for enrolment: each has its own `/etc`, `/run` and directories under `/var`, no
//! user `etcd` and no service.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::harness::{
    ctl::Said,
    hosts::{Hosts, OPERATOR, joined},
    manager, netns, wait,
};

const PRIVATE: [&str; 4] = ["/run", "/var/lib", "/var/log", "/var/backups"];

pub(super) struct Site {
    pub(super) hosts: Hosts,
    /// Holds the programs, the machines' files and the operator's directory, `work`.
    pub(super) root: PathBuf,
}

impl Site {
    /// Creates the hosts 15, 16 and so on.
    pub(super) fn new(count: u8) -> Result<Self> {
        let hosts = Hosts::apart(count, 0)?;
        let root = hosts.spec().parent().context("a directory")?.to_owned();
        fs::set_permissions(&root, Permissions::from_mode(0o755))?;
        fs::create_dir_all(root.join("work"))?;
        // The user `etcd` can run these copies, and `Hosts` kills what runs from its directory.
        for name in ["etcd-manager", "etcd-node"] {
            let (from, to) = (hosts.manager().with_file_name(name), root.join(name));
            if fs::hard_link(from.canonicalize()?, &to).is_err() {
                fs::copy(&from, &to)?;
            }
        }
        Ok(Self { hosts, root })
    }

    /// A machine's file, seen from outside.
    pub(super) fn file(&self, machine: u8, path: &str) -> PathBuf {
        match path.strip_prefix("/etc/") {
            Some(rest) => self.root.join(format!("etc{machine}/{rest}")),
            None => self.root.join(format!("machine{machine}{path}")),
        }
    }

    /// Runs a shell command on a machine, in the operator's directory.
    #[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
    pub(super) fn run(&self, machine: u8, script: &str) -> Result<Said> {
        let mut mounts = vec![(self.hosts.own_etc(machine)?, "/etc")];
        for path in PRIVATE.into_iter().filter(|path| Path::new(path).exists()) {
            fs::create_dir_all(self.file(machine, path))?;
            mounts.push((self.file(machine, path), path));
        }
        let (root, script) = (self.root.clone(), script.to_owned());
        joined(self.hosts.network.on(machine, move || {
            let mounts = mounts.iter().map(|(own, path)| (own.as_path(), Path::new(path)));
            netns::with_own(&mounts.collect::<Vec<_>>())?;
            let output = Command::new("/bin/sh")
                .args(["-c", &script])
                .env_clear()
                .env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", root.display()))
                .env("HOME", root.join(format!("home{machine}")))
                .current_dir(root.join("work"))
                .output()?;
            Ok(output.into())
        }))
    }

    /// Runs a command that must exit with `code`.
    pub(super) fn expect(&self, code: i32, machine: u8, script: &str) -> Result<Said> {
        let printed = self.run(machine, script)?;
        let log = fs::read_to_string(self.file(machine, "/var/log/etcd-manager.log"));
        ensure!(
            printed.code == code,
            "{script} on {machine}: {printed:#?}\n{}",
            log.unwrap_or_default()
        );
        Ok(printed)
    }

    /// Runs `init` for these hosts. The spec gets no ballast, which would fill the test's disk.
    pub(super) fn init(&self, hosts: &str) -> Result<()> {
        self.expect(0, OPERATOR, &format!("etcd-manager init prod {hosts} --no-auth"))?;
        self.expect(0, OPERATOR, "sed -i 's/^auto = true/&\\nballast = 0/' cluster.toml").map(drop)
    }

    /// Runs `join` on a host with its token file.
    pub(super) fn join(&self, code: i32, machine: u8) -> Result<Said> {
        let token = format!("pki/tokens/{}.token", netns::address(machine));
        self.expect(code, machine, &format!("etcd-manager join --token-file {token}"))
    }

    /// Stops a host and gives it empty disks.
    #[expect(clippy::disallowed_methods, reason = "the test exchanges the disks")]
    pub(super) fn reinstall(&self, machine: u8) -> Result<()> {
        self.expect(0, machine, "/etc/init.d/etcd stop")?;
        for name in [format!("etc{machine}"), format!("machine{machine}")] {
            let old = tempfile::tempdir_in(&self.root)?.keep();
            fs::rename(self.root.join(&name), old.join(name))?;
        }
        Ok(())
    }

    /// Whether the command line of any of the site's processes contains this text.
    pub(super) fn shows_in_process_list(&self, text: &str) -> Result<bool> {
        let all = manager::processes_of(&[self.root.display().to_string()])?;
        Ok(all.iter().any(|(_, line)| line.contains(text)))
    }

    /// Waits until `status` reports a converged cluster with this many healthy voters.
    pub(super) fn await_healthy(&self, voters: u8) -> Result<()> {
        wait::until_blocking(crate::multi_host::SOON, "all voters are healthy", || {
            let printed = self.run(OPERATOR, "etcd-manager status --output json")?;
            let status: serde_json::Value =
                serde_json::from_str(&printed.out).context(printed.err)?;
            ensure!(
                status["converged"] == true && status["quorum"]["healthy"] == voters,
                "{status:#}"
            );
            Ok::<_, anyhow::Error>(())
        })
    }
}
