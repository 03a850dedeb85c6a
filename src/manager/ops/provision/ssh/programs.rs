//! The programs on this machine that can be copied to hosts: their checksums, their architecture
//! and the glibc that they need.

use std::{fmt, fs, path::Path};

use sha2::{Digest, Sha256};

use crate::{environment::installed_etcdctl, outcome::Failure};

/// `e_machine` values, and their names in `uname -m`.
pub(super) const MACHINES: [(usize, &str); 4] =
    [(62, "x86_64"), (183, "aarch64"), (21, "ppc64le"), (243, "riscv64")];
/// The type of the ELF section that lists the required symbol versions.
const SHT_GNU_VERNEED: usize = 0x6fff_fffe;
const VER_FLG_WEAK: usize = 2;

/// A glibc version: major and minor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Glibc(pub(super) u32, pub(super) u32);

impl Glibc {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('.');
        Some(Self(parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
    }
}

impl fmt::Display for Glibc {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.0, self.1)
    }
}

/// The content of a file to copy.
#[derive(Default)]
pub(super) struct Program {
    pub(super) bytes: Vec<u8>,
    /// In hexadecimal.
    pub(super) sha256: String,
}

impl Program {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self { sha256: base::hex(&Sha256::digest(&bytes)), bytes }
    }
}

/// The programs of one installation.
#[derive(Default)]
pub(super) struct Programs {
    pub(super) machine: &'static str,
    /// `None` for static programs.
    pub(super) glibc: Option<Glibc>,
    pub(super) manager: Program,
    pub(super) node: Program,
    /// Hosts work without it.
    pub(super) etcdctl: Option<Program>,
}

impl Programs {
    /// Reads the given `etcd-manager` and the programs that are installed with it.
    pub(super) fn read(manager: &Path) -> Result<Self, Failure> {
        let dir = manager.parent().unwrap_or(manager);
        let (node, node_machine, node_glibc) = read(&dir.join("etcd-node"))?;
        let etcdctl = installed_etcdctl(manager).and_then(|file| read(&file).ok());
        let (manager, machine, glibc) = read(manager)?;
        if machine != node_machine {
            return Err(Failure::failed(format!(
                "{}: etcd-manager is built for {machine}, but etcd-node for {node_machine}. Use both programs from one build",
                dir.display()
            )));
        }
        let glibc = glibc.max(node_glibc);
        let etcdctl = etcdctl
            .filter(|(program, its_machine, its_glibc)| {
                *its_machine == machine && *its_glibc <= glibc && is_ours(&program.bytes)
            })
            .map(|(program, ..)| program);
        Ok(Self { machine, glibc, manager, node, etcdctl })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.all().map(|program| program.bytes.len() as u64).sum()
    }

    /// `etcd-manager`, `etcd-node` and, if there is one, `etcdctl`.
    pub(super) fn all(&self) -> impl Iterator<Item = &Program> {
        [&self.manager, &self.node].into_iter().chain(&self.etcdctl)
    }
}

/// Upstream's etcdctl may be in the same directory. Only ours mentions the manager, in its help.
fn is_ours(etcdctl: &[u8]) -> bool {
    const NAME: &[u8] = b"etcd-manager";
    etcdctl.windows(NAME.len()).any(|window| window == NAME)
}

fn read(file: &Path) -> Result<(Program, &'static str, Option<Glibc>), Failure> {
    let failure = |cause: &dyn fmt::Display| {
        Failure::failed(format!(
            "cannot use {}: {cause}. Pass `--programs DIR` with a directory that contains etcd-manager and etcd-node",
            file.display()
        ))
    };
    let bytes = fs::read(file).map_err(|error| failure(&error))?;
    let machine = machine(&bytes).ok_or_else(|| failure(&"not a 64-bit Linux program"))?;
    let glibc = required_glibc(&bytes);
    Ok((Program::new(bytes), machine, glibc))
}

/// Reads a little-endian integer of `width` bytes at `base + offset`.
fn field(elf: &[u8], base: usize, offset: usize, width: usize) -> Option<usize> {
    let bytes = elf.get(base..)?.get(offset..)?.get(..width)?;
    Some(bytes.iter().rev().fold(0, |value, byte| (value << 8) | usize::from(*byte)))
}

pub(super) fn machine(elf: &[u8]) -> Option<&'static str> {
    let number = field(elf, 0, 18, 2).filter(|_| elf.starts_with(b"\x7fELF\x02\x01"))?;
    MACHINES.iter().find(|(known, _)| *known == number).map(|(_, name)| *name)
}

/// The newest `GLIBC_x.y` symbol version that the dynamic loader will require.
fn required_glibc(elf: &[u8]) -> Option<Glibc> {
    let (table, size, count) =
        (field(elf, 0, 40, 8)?, field(elf, 0, 58, 2)?, field(elf, 0, 60, 2)?);
    let header = |index: usize| table.saturating_add(index * size);
    let needs = (0..count).map(header).find(|at| field(elf, *at, 4, 4) == Some(SHT_GNU_VERNEED))?;
    let strings = elf.get(field(elf, header(field(elf, needs, 40, 4)?), 24, 8)?..)?;
    let (mut library, mut newest) = (field(elf, needs, 24, 8)?, None);
    for _ in 0..field(elf, needs, 44, 4)?.min(usize::from(u8::MAX)) {
        let mut version = library.checked_add(field(elf, library, 8, 4)?)?;
        for _ in 0..field(elf, library, 2, 2)? {
            let name =
                strings.get(field(elf, version, 8, 4)?..)?.split(|byte| *byte == 0).next()?;
            if field(elf, version, 4, 2)? & VER_FLG_WEAK == 0 {
                let number = str::from_utf8(name).ok()?.strip_prefix("GLIBC_");
                newest = newest.max(number.and_then(Glibc::parse));
            }
            version += field(elf, version, 12, 4)?;
        }
        library += field(elf, library, 12, 4)?;
    }
    newest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_architecture_and_glibc_are_read_from_an_executable() {
        let elf = fs::read("/bin/sh").unwrap();
        assert_eq!(machine(&elf), Some(std::env::consts::ARCH));
        let needed = required_glibc(&elf).unwrap();
        let name = format!("GLIBC_{needed}");
        assert!(elf.windows(name.len()).any(|window| window == name.as_bytes()));
        assert!(needed > Glibc(2, 3), "{needed} is not the newest version");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test creates an installation")]
    fn only_our_etcdctl_is_copied() {
        let (dir, elf) = (tempfile::tempdir().unwrap(), fs::read("/bin/sh").unwrap());
        let count = || Programs::read(&dir.path().join("bin/etcd-manager")).unwrap().all().count();
        let add = |file: &str, ending: &[u8]| {
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, [&elf[..], ending].concat()).unwrap();
        };
        add("bin/etcd-manager", b"");
        add("bin/etcd-node", b"");
        assert_eq!(count(), 2);
        add("bin/etcdctl", b"upstream");
        assert_eq!(count(), 2);
        add("lib/etcd-manager/etcdctl", b"etcd-manager");
        assert_eq!(count(), 3);
    }

    #[test]
    fn scripts_and_truncated_executables_are_not_misread() {
        assert_eq!(machine(b"#!/bin/sh\necho this is a script\n"), None);
        let elf = fs::read("/bin/sh").unwrap();
        for length in [0, 20, 64, elf.len() / 2] {
            assert_eq!(required_glibc(&elf[..length]), None);
        }
    }
}
