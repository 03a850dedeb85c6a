//! An object store for the production profile, on a machine of its own.

use anyhow::Result;

use super::{Hosts, joined};
use crate::harness::{netns, s3::S3};

/// The object store's machine.
pub(crate) const BUCKET: u8 = 101;

impl Hosts {
    /// Starts the store, gives all machines its credentials, and adds `s3://one` to the spec's
    /// destinations, without applying that.
    pub(crate) fn add_bucket(&mut self) -> Result<S3> {
        self.network.add(BUCKET)?;
        let s3 = joined(self.network.on(BUCKET, || S3::start(&netns::address(BUCKET))))?;
        let file = self.install_secret(s3.credentials())?;
        self.set(&format!(
            "[backup]\nto = ['/var/backups/etcd', 's3://one']\ncredentials-file = '{file}'"
        ))?;
        // `init --backup-to` keeps the workstation's copy here.
        let copy = self.pki().join(format!("host-files{file}"));
        std::fs::create_dir_all(copy.with_file_name(""))?;
        std::fs::copy(s3.credentials(), copy)?;
        Ok(s3)
    }
}
