//! Uses file leases to avoid reading a file that another process is still writing.

use std::{fs::File, io, os::fd::AsRawFd, path::Path};

use nix::{errno::Errno, libc};

/// Sets the signal that announces a lease break (`fcntl(2)`). The default, SIGIO, would terminate
/// the process.
const F_SETSIG: libc::c_int = 10;

/// Opens a file for reading, provided that no process has it open for writing. New writers block
/// until the file is dropped. There is no such protection on file systems without leases, such as
/// NFS, or for another user's file unless this process is root.
///
/// # Errors
/// `WouldBlock` if the file is open for writing, or another I/O error.
pub fn open_unwritten(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    // SIGURG is ignored unless it is handled.
    let leased = fcntl(&file, F_SETSIG, libc::SIGURG)
        .and_then(|()| fcntl(&file, libc::F_SETLEASE, libc::F_RDLCK));
    match leased {
        Err(Errno::EAGAIN) => Err(io::ErrorKind::WouldBlock.into()),
        Ok(()) | Err(_) => Ok(file),
    }
}

#[expect(unsafe_code, reason = "nix does not know leases")]
fn fcntl(file: &File, command: libc::c_int, argument: libc::c_int) -> Result<(), Errno> {
    // SAFETY: the descriptor is open, and both commands take a number.
    let done = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
    Errno::result(done).map(drop)
}

#[cfg(test)]
mod tests {
    use std::{
        io::Write,
        sync::mpsc::{RecvTimeoutError, channel},
        time::Duration,
    };

    use super::*;

    #[test]
    fn a_file_opens_only_without_writers_and_blocks_new_ones() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cluster.toml");
        let mut writer = File::create(&path).unwrap();
        writer.write_all(b"half").unwrap();
        assert_eq!(open_unwritten(&path).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        drop(writer);
        let held = open_unwritten(&path).unwrap();
        let (opened_in, opened) = channel();
        let other = std::thread::spawn(move || {
            opened_in.send(File::create(&path).map(drop)).unwrap();
        });
        let waits = opened.recv_timeout(Duration::from_millis(50));
        assert_eq!(waits.unwrap_err(), RecvTimeoutError::Timeout);
        drop(held);
        opened.recv_timeout(Duration::from_secs(30)).unwrap().unwrap();
        other.join().unwrap();
    }
}
