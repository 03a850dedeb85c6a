//! A real terminal on the operator's machine: a private tmux server with one shell.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::termios::{LocalFlags, tcgetattr},
    unistd::Pid,
};

use crate::harness::{
    hosts::{Hosts, OPERATOR, joined},
    skip, wait,
};

const WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Tmux {
    socket: PathBuf,
}

impl Tmux {
    /// Opens an 80x24 terminal. Its shell is dash, which does not repair the terminal's modes
    /// after a command. `em` runs `etcd-manager`.
    pub(super) fn open(hosts: &mut Hosts) -> Result<Self> {
        hosts.shows_by_variables = true;
        let socket = hosts.spec().with_file_name("tmux");
        let path = socket.to_string_lossy().into_owned();
        let start = ["-u", "-f", "/dev/null", "-S", &path, "new", "-d", "-x", "80", "-y", "24"];
        let start = [&start[..], &["env", "LC_ALL=C.UTF-8", "NO_COLOR=", "dash", "-i"]].concat();
        let started = joined(hosts.run_on(OPERATOR, "tmux".into(), &start));
        let started = started.map_err(|error| skip::unavailable(format!("tmux: {error:#}")))?;
        ensure!(started.code == 0, "{started:?}");
        let tmux = Self { socket };
        tmux.resize(80, 24)?;
        tmux.enter(&format!("alias em='{}'", hosts.manager().display()))?;
        Ok(tmux)
    }

    /// Types a command line.
    pub(super) fn enter(&self, line: &str) -> Result<()> {
        self.run(&["send-keys", "-l", line])?;
        self.press("Enter")
    }

    /// Presses a key, by its name in tmux.
    pub(super) fn press(&self, key: &str) -> Result<()> {
        self.run(&["send-keys", key]).map(drop)
    }

    pub(super) fn resize(&self, columns: u16, rows: u16) -> Result<()> {
        self.run(&["resize-window", "-x", &columns.to_string(), "-y", &rows.to_string()]).map(drop)
    }

    /// Waits until the screen has all these texts, and returns it.
    pub(super) fn shows(&self, texts: &[&str]) -> Result<String> {
        self.shows_that(&format!("{texts:?}"), |screen| texts.iter().all(|it| screen.contains(it)))
    }

    pub(super) fn shows_that(&self, name: &str, holds: impl Fn(&str) -> bool) -> Result<String> {
        wait::until_blocking(WAIT_MAX, &format!("the screen shows {name}"), || {
            let screen = self.run(&["capture-pane", "-p"])?;
            ensure!(holds(&screen), "\n{screen}");
            Ok(screen)
        })
    }

    /// Whether any cell has a foreground colour.
    pub(super) fn has_colour(&self) -> Result<bool> {
        let screen = self.run(&["capture-pane", "-p", "-e"])?;
        Ok((30..=38).any(|code| screen.contains(&format!("\x1b[{code}"))))
    }

    /// Waits for the normal screen, a visible cursor, line editing and echo.
    pub(super) fn await_restored(&self) -> Result<()> {
        wait::until_blocking(WAIT_MAX, "the terminal is restored", || {
            let modes = self.value("alternate=#{alternate_on} cursor=#{cursor_flag}")?;
            ensure!(modes == "alternate=0 cursor=1", "{modes}");
            let mut options = OpenOptions::new();
            let device = options.read(true).custom_flags(libc::O_NOCTTY);
            let flags = tcgetattr(device.open(self.value("#{pane_tty}")?)?)?.local_flags;
            ensure!(flags.contains(LocalFlags::ICANON | LocalFlags::ECHO | LocalFlags::ISIG));
            Ok(())
        })
    }

    /// The leader of the terminal's foreground process group.
    pub(super) fn foreground(&self) -> Result<Pid> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.value("#{pane_pid}")?))?;
        let group = stat.rsplit(") ").next().and_then(|fields| fields.split(' ').nth(5));
        Ok(Pid::from_raw(group.context("tpgid")?.parse()?))
    }

    fn value(&self, format: &str) -> Result<String> {
        Ok(self.run(&["display-message", "-p", format])?.trim().to_owned())
    }

    #[expect(clippy::disallowed_methods, reason = "the test drives its own terminal")]
    fn run(&self, arguments: &[&str]) -> Result<String> {
        let mut tmux = std::process::Command::new("tmux");
        let output = tmux.arg("-u").arg("-S").arg(&self.socket).args(arguments).output()?;
        ensure!(output.status.success(), "tmux {arguments:?}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }
}

impl Drop for Tmux {
    /// Hangs up the terminal.
    fn drop(&mut self) {
        drop(self.run(&["kill-server"]));
    }
}
