//! Reads the server from one of upstream's release tarballs.

use std::{
    io::{self, Read},
    path::Path,
};

use backup::BINARY_BYTES_MAX;
use base::versions::Version;
use flate2::read::GzDecoder;

/// Whether a file's content is compressed as a release is.
#[must_use]
pub fn is_tarball(content: &[u8]) -> bool {
    content.starts_with(&[0x1f, 0x8b])
}

/// Reads only `etcd-vVERSION-linux-ARCH/etcd`, and writes nothing.
pub fn unpack(tarball: &[u8]) -> io::Result<(Vec<u8>, Version)> {
    let mut archive = tar::Archive::new(GzDecoder::new(tarball));
    let mut found = None;
    for entry in archive.entries()? {
        let mut entry = entry?;
        let version = version_in(&entry.path()?);
        if let Some(version) = version.filter(|_| entry.size() <= BINARY_BYTES_MAX) {
            let mut bytes = Vec::new();
            entry.read_to_end(&mut bytes)?;
            found = Some((bytes, version));
        }
    }
    // gzip's checksum is at the end.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    found.ok_or_else(|| {
        io::Error::other("it has no etcd-vVERSION-linux-ARCH/etcd. Pass a release for Linux, or its unpacked `etcd`")
    })
}

fn version_in(entry: &Path) -> Option<Version> {
    let dir = entry.parent().filter(|_| entry.ends_with("etcd"))?.file_name()?.to_str()?;
    Version::parse(dir.strip_prefix("etcd-v")?.split_once("-linux-")?.0)
}

#[cfg(test)]
mod tests {
    use flate2::{Compression, write::GzEncoder};

    use super::*;

    fn tarball(dir: &str) -> Vec<u8> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        for name in ["README.md", "etcd", "etcdctl"] {
            let mut header = tar::Header::new_gnu();
            header.set_size(name.len() as u64);
            archive.append_data(&mut header, format!("{dir}/{name}"), name.as_bytes()).unwrap();
        }
        archive.into_inner().unwrap().finish().unwrap()
    }

    #[test]
    fn only_the_server_is_read_from_an_intact_tarball() {
        let whole = tarball("etcd-v3.6.18-linux-arm64");
        assert_eq!(unpack(&whole).unwrap(), (b"etcd".to_vec(), Version::parse("3.6.18").unwrap()));
        assert!(unpack(&whole[..whole.len() - 5]).is_err());
        assert!(unpack(&tarball("etcd-v3.6.18-darwin-arm64")).is_err());
    }
}
