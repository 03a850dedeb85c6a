//! `init --etcd`: reads stock etcd from local binaries or upstream's tarballs. Downloads nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use base::versions::{NodeVersion, Program, Release, Version};
use disk::Disk;
use ops::{
    outcome::{Failure, USAGE},
    provision::{
        digests::{BinaryDigest, Digests},
        ssh::{binaries, tarball},
    },
};
use supervise::child;

const VERSION_MAX: Duration = Duration::from_secs(20);

/// One version of stock etcd.
pub(super) struct Stock {
    version: Version,
    by_architecture: BTreeMap<&'static str, Vec<u8>>,
}

impl Stock {
    /// Returns `None` without files.
    pub(super) async fn read(files: &[PathBuf]) -> Result<Option<Self>, Failure> {
        let (mut versions, mut by_architecture) = (BTreeSet::new(), BTreeMap::new());
        for file in files {
            let unusable = |cause: &str| {
                Failure::new(USAGE, format!("cannot use {}: {cause}", file.display()))
            };
            let (bytes, version) = read_file(file).await.map_err(|it| unusable(&it.to_string()))?;
            let architecture = binaries::architecture(&bytes).ok_or_else(|| {
                unusable("it holds no etcd for 64-bit Linux. Pass the `etcd` of a release, or its .tar.gz")
            })?;
            if by_architecture.insert(architecture, bytes).is_some() {
                return Err(unusable(&format!(
                    "another file is for {architecture} too. Pass only one"
                )));
            }
            versions.insert(version);
        }
        let Some(version) = versions.pop_first() else { return Ok(None) };
        let text = if let Some(other) = versions.first() {
            format!("--etcd names both etcd {version} and {other}. Pass files of one version")
        } else if version.release != Release::V3_4 && NodeVersion::of(version.release).is_none() {
            format!("cannot create a cluster with etcd {version}. Pass a release from 3.4 to 3.7")
        } else {
            return Ok(Some(Self { version, by_architecture }));
        };
        Err(Failure::new(USAGE, text))
    }

    /// The path on the hosts. An upgrade uses another, so that it can be rolled back.
    pub(super) fn binary(&self) -> String {
        format!("/opt/etcd/{}/bin/etcd", self.version)
    }

    /// The spec's lines for `etcd-version`, which has no value for 3.4.
    pub(super) fn version_lines(&self) -> String {
        NodeVersion::of(self.version.release).map_or_else(String::new, |version| {
            format!("# The minor version of `binary`. Change both by one minor version at a time.\netcd-version = \"{version}\"\n")
        })
    }

    /// Keeps the copies in `pki`, and their digests next to it. Returns each file with its purpose.
    pub(super) fn store(
        self,
        pki: &Path,
        disk: &dyn Disk,
    ) -> Result<Vec<(PathBuf, &'static str)>, Failure> {
        let (path, mut files) = (PathBuf::from(self.binary()), Vec::new());
        let mut digests = Digests::beside(pki, disk)?;
        for (name, bytes) in self.by_architecture {
            let (architecture, sha256) = (name.to_owned(), backup::binary_digest(&bytes));
            digests.record([BinaryDigest { path: path.clone(), architecture, sha256 }], disk)?;
            let file = binaries::store(disk, pki, &path, name, bytes)?;
            files.push((file, "etcd, which --ssh copies to the hosts"));
        }
        files.push((digests.file, "its digest; keep it with the spec"));
        Ok(files)
    }
}

async fn read_file(file: &Path) -> io::Result<(Vec<u8>, Version)> {
    let metadata = fs::metadata(file)?;
    if !metadata.is_file() || metadata.len() > backup::BINARY_BYTES_MAX {
        return Err(io::Error::other("it is not a regular file of at most 512 MiB"));
    }
    let bytes = fs::read(file)?;
    if tarball::is_tarball(&bytes) {
        return tarball::unpack(&bytes);
    }
    let mut output = String::new();
    if binaries::architecture(&bytes).is_some() {
        let asked = child::version_text(&std::path::absolute(file)?, None, VERSION_MAX).await;
        output = asked.unwrap_or_default();
    }
    match Program::from_version_output(&output) {
        Some(program) if program.is_ours => Err(io::Error::other("it is etcd-node. Omit --etcd")),
        Some(program) => Ok((bytes, program.version)),
        None => Err(io::Error::other(
            "it does not run as etcd on this machine. Pass an executable `etcd`, or a release's .tar.gz",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spec_names_the_stock_binary_and_its_version() {
        for (version, key) in [("3.4.23", None), ("3.6.18", Some(Release::v3(6)))] {
            let stock =
                Stock { version: Version::parse(version).unwrap(), by_architecture: [].into() };
            let text = super::super::spec_text("prod", &["10.0.0.1".to_owned()], Some(&stock));
            let spec = spec::parse(Path::new("/w/cluster.toml"), &text).unwrap().spec;
            assert_eq!(spec.etcd_version.map(NodeVersion::release), key);
            assert_eq!(spec.nodes[0].binary, spec::Binary::Path(stock.binary().into()));
        }
    }
}
