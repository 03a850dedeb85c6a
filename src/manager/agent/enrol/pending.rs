//! The files of an unfinished enrolment, in the agent's state directory. The agent is in enrolment
//! mode exactly while the token is stored there.

use std::{
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use disk::Disk;
use supervise::dirs::make_private;

use crate::enrol::token::Token;

const TOKEN: &str = "token";

/// The directory of a host's unfinished enrolment.
#[derive(Debug, Clone)]
pub struct Pending {
    pub(crate) dir: PathBuf,
}

impl Pending {
    #[must_use]
    pub fn of(state_dir: &Path) -> Self {
        Self { dir: state_dir.join("enrolment") }
    }

    /// Whether a token is stored, even a damaged one.
    pub fn exists(&self, disk: &dyn Disk) -> io::Result<bool> {
        disk.exists(&self.dir.join(TOKEN))
    }

    /// Reads the stored token.
    pub fn token(&self, disk: &dyn Disk) -> io::Result<Token> {
        Token::parse(&disk::read(disk, &self.dir.join(TOKEN))?).map_err(io::Error::other)
    }

    /// Stores a token, replacing an earlier one. A waiting agent uses it without a restart.
    pub fn store(&self, disk: &dyn Disk, token: &Token) -> io::Result<()> {
        make_private(disk, &self.dir)?;
        disk::replace(disk, &self.ca_file(), token.ca.as_bytes())?;
        disk::replace(disk, &self.dir.join(TOKEN), token.text().as_bytes())
    }

    /// Describes what the host is waiting for, with the next step.
    #[must_use]
    pub fn describe(&self, disk: &dyn Disk, now: SystemTime) -> String {
        let token = match self.token(disk) {
            Ok(token) => token,
            Err(error) => {
                return format!(
                    "cannot read the join token in {}: {error}; run `etcd-manager join` again",
                    self.dir.display()
                );
            }
        };
        let Token { host, cluster, .. } = &token;
        let expiry = tls::shown_time(token.expires_at());
        let waiting = format!("{host} is waiting to be enrolled in cluster {cluster}");
        if now > token.expires_at() {
            return format!(
                "{waiting}, but its token expired at {expiry}. Run `etcd-manager token {host}` on \
                 the workstation, and `etcd-manager join` here with the new token"
            );
        }
        format!(
            "{waiting}. Before {expiry}, run `etcd-manager apply` on the workstation, or the \
             `member add`, `member move` or `restore` that this host is for"
        )
    }

    pub(crate) fn ca_file(&self) -> PathBuf {
        self.dir.join("ca.pem")
    }

    /// Ends enrolment mode. Deletes the token first, and then the temporary certificate.
    pub(crate) fn finish(&self, disk: &dyn Disk) -> io::Result<()> {
        disk.remove_file(&self.dir.join(TOKEN))?;
        for item in disk.list(&self.dir)? {
            disk.remove_file(&item.path)?;
        }
        disk.remove_empty_dir(&self.dir)
    }
}
