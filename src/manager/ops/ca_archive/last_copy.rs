//! The encrypted archive as this directory last fetched or stored it. With the offline key, it stands
//! in for the agents during a rebuild, after a change of addresses, or if a certificate has expired. After
//! an offline rotation, it is the only copy of the new CA until the agents have stored that.

use std::{io, path::Path};

use base::certificates::EncryptedCa;
use disk::Disk;

use crate::{
    host_files::{read_file, write_file},
    outcome::Failure,
};

const FILE: &str = "stored-ca.json";

/// An unreadable copy counts as missing, because the next contact with the agents replaces it.
pub(super) fn read(disk: &dyn Disk, pki: &Path) -> Option<EncryptedCa> {
    serde_json::from_slice(&read_file(disk, &pki.join(FILE)).ok()??).ok()
}

pub(super) fn write(disk: &dyn Disk, pki: &Path, stored: &EncryptedCa) -> Result<(), Failure> {
    let json = serde_json::to_vec(stored).map_err(io::Error::from)?;
    Ok(write_file(disk, &pki.join(FILE), &json)?)
}
