//! Reserves free loopback ports against other test processes.

use std::{
    fs::{self, File},
    net::TcpListener,
    path::PathBuf,
    process,
};

use anyhow::{Context, Result, bail};

/// Below Linux's ephemeral range (32768 and up), so that no client connection can occupy one.
const FIRST: u16 = 20_000;
const COUNT: u16 = 12_000;

/// A port that is reserved until dropped.
#[derive(Debug)]
pub(crate) struct Port {
    number: u16,
    _lock: File,
}

impl Port {
    /// Reserves a free port.
    ///
    /// # Errors
    /// If the whole range is in use.
    pub(crate) fn take() -> Result<Self> {
        // Another user could not write to the directory.
        let dir = PathBuf::from(format!("/tmp/etcd-manager-test-ports-{}", nix::unistd::getuid()));
        fs::create_dir_all(&dir)?;
        let start = u16::try_from(process::id() % u32::from(COUNT))?;
        for step in 0..COUNT {
            let number = FIRST + (start.wrapping_mul(7) % COUNT + step) % COUNT;
            let lock = File::create(dir.join(number.to_string()))?;
            if lock.try_lock().is_ok() && TcpListener::bind(("127.0.0.1", number)).is_ok() {
                return Ok(Self { number, _lock: lock });
            }
        }
        bail!("no free port at or above {FIRST}")
    }

    /// Reserves `count` free ports.
    pub(crate) fn take_many(count: usize) -> Result<Vec<Self>> {
        (0..count).map(|_| Self::take().context("take a port")).collect()
    }

    pub(crate) fn number(&self) -> u16 {
        self.number
    }

    /// `http://127.0.0.1:PORT`.
    pub(crate) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.number)
    }
}
