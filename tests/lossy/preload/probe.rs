//! A test program that changes files in a directory and then kills itself. `durable` uses the
//! `disk` crate, whose changes must survive any cut. `careless` uses the standard library without
//! syncs.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use disk::{Disk, Open, RealDisk};
use nix::sys::signal::{Signal, raise};

fn main() -> io::Result<()> {
    let mut arguments = std::env::args_os().skip(1);
    let mut next = || arguments.next().ok_or(io::ErrorKind::InvalidInput);
    let (way, dir) = (next()?, PathBuf::from(next()?));
    if way == "durable" {
        durable(&dir)?;
    } else {
        careless(&dir)?;
    }
    raise(Signal::SIGKILL)?;
    Ok(())
}

fn durable(dir: &Path) -> io::Result<()> {
    let disk = RealDisk;
    let deep = dir.join("deep/deeper");
    disk.create_dir_all(&deep)?;
    for content in ["first", "second"] {
        disk::replace(&disk, &deep.join("replaced"), content.as_bytes())?;
    }
    disk::copy(&disk, &deep.join("replaced"), &dir.join("copied"))?;
    let file = disk.open(&dir.join("file"), Open::CreateNew)?;
    disk.sync_dir(dir)?;
    file.write_at(&[1; 4096], 0)?;
    file.set_len(1000)?;
    file.sync()?;
    disk::replace(&disk, &dir.join("removed"), b"1")?;
    disk.remove_file(&dir.join("removed"))?;
    disk::replace(&disk, &dir.join("moved"), b"1")?;
    disk.rename(&dir.join("moved"), &deep.join("moved"))?;
    disk.create_dir_all(&dir.join("old"))?;
    disk::replace(&disk, &dir.join("old/kept"), b"1")?;
    disk::archive(&disk, &dir.join("old"), &dir.join("archive"), "label")?;
    Ok(())
}

#[expect(
    clippy::disallowed_methods,
    reason = "the probe makes the calls that the product must not make"
)]
fn careless(dir: &Path) -> io::Result<()> {
    fs::write(dir.join("whole"), "new")?;
    let mut appended = File::options().append(true).open(dir.join("appended"))?;
    appended.write_all(b" and more")?;
    let file = File::options().write(true).open(dir.join("in-place"))?;
    file.write_all_at(b"new", 0)?;
    fs::rename(dir.join("from"), dir.join("to"))?;
    fs::remove_file(dir.join("removed"))?;
    fs::create_dir_all(dir.join("folder"))
}
