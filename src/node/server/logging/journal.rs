//! The `systemd/journal` output. Sends each line to journald in its native protocol
//! (systemd.io/JOURNAL_NATIVE_PROTOCOL), with the same fields as etcd.

use std::{
    io::{self, Write},
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
};

use tracing::Level;

pub(super) const SOCKET: &str = "/run/systemd/journal/socket";

/// A connection to journald.
#[derive(Debug)]
pub(super) struct Journal {
    socket: UnixDatagram,
    path: PathBuf,
    identifier: String,
}

impl Journal {
    /// Fails if journald is not listening.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(path)?;
        let program = std::env::args_os().next().map_or_default(PathBuf::from);
        let name = program.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Self { socket, path: path.to_owned(), identifier: name })
    }

    /// Sends a line, reconnecting once in case journald restarted. Falls back to stderr, as etcd
    /// does.
    pub(super) fn write(&mut self, level: Level, file: &str, line: &[u8]) -> io::Result<()> {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let package = file.rsplit_once('/').map_or(".", |(directory, _)| directory);
        let message = self.message(priority(level), package, line);
        if self.socket.send(&message).is_ok() {
            return Ok(());
        }
        let again = self.socket.connect(&self.path).and_then(|()| self.socket.send(&message));
        if again.is_ok() {
            return Ok(());
        }
        let mut error = io::stderr().lock();
        error.write_all(line)?;
        error.write_all(b"\n")
    }

    fn message(&self, priority: u8, package: &str, line: &[u8]) -> Vec<u8> {
        let mut message = format!(
            "PRIORITY={priority}\nPACKAGE={package}\nSYSLOG_IDENTIFIER={}\nMESSAGE",
            self.identifier
        )
        .into_bytes();
        // The binary field format: newline, length, value, newline.
        message.push(b'\n');
        message.extend(u64::try_from(line.len()).unwrap_or(u64::MAX).to_le_bytes());
        message.extend(line);
        message.push(b'\n');
        message
    }
}

/// Returns the syslog priority of a level.
const fn priority(level: Level) -> u8 {
    match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        Level::DEBUG | Level::TRACE => 7,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_message_with_its_priority_and_a_new_journald_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        assert!(Journal::open(&path).is_err(), "there is no listener");
        let journald = UnixDatagram::bind(&path).unwrap();
        let mut journal = Journal::open(&path).unwrap();
        journal.write(Level::WARN, "server/raft.rs", b"{\"msg\":\"a\"}\n").unwrap();
        let mut bytes = [0; 512];
        let count = journald.recv(&mut bytes).unwrap();
        let text = String::from_utf8_lossy(&bytes[..count]).into_owned();
        assert!(text.starts_with("PRIORITY=4\nPACKAGE=server\nSYSLOG_IDENTIFIER="), "{text:?}");
        assert!(text.ends_with("\nMESSAGE\n\u{b}\0\0\0\0\0\0\0{\"msg\":\"a\"}\n"), "{text:?}");
        drop(journald);
        nix::unistd::unlink(&path).unwrap();
        let journald = UnixDatagram::bind(&path).unwrap();
        journal.write(Level::ERROR, "main.rs", b"b\n").unwrap();
        let count = journald.recv(&mut bytes).unwrap();
        assert!(bytes[..count].starts_with(b"PRIORITY=3\nPACKAGE=.\n"));
    }
}
