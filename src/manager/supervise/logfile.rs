//! A node's log file: a writer that rotates by size, and a reader that follows it across rotations
//! like `tail -F`.

use std::{
    collections::VecDeque,
    fs::{File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use disk::Disk;

use crate::{
    dirs::make_private,
    record::LogFile,
    stack_trace::{is_frame, is_trace_head},
};

/// Number of lines kept in memory. etcd logs about twenty more lines after its reason for exiting.
const TAIL_LINES: usize = 60;
/// Number of bytes kept of each line.
const TAIL_LINE_BYTES: usize = 500;
/// Interval between checks for new output.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Size of one read.
const CHUNK_BYTES: usize = 64 * 1024;
const LOOK_BACK_BYTES: u64 = 16 * 1024 * 1024;
/// Number of rotations between two polls that the reader can follow without losing lines.
const ROTATED_MAX: u32 = 1000;

/// Writes a size-rotated log. A full disk loses log lines, but never stops the node.
#[derive(Debug)]
pub struct RotatingLog<'a> {
    disk: &'a dyn Disk,
    settings: LogFile,
    file: Option<File>,
    bytes: u64,
    tail: Tail,
}

/// The last lines of a stream. Go stack traces are reduced to their first line, so that they do not
/// displace the reason for the exit.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    lines: VecDeque<Vec<u8>>,
    open: Vec<u8>,
    in_trace: bool,
}

impl<'a> RotatingLog<'a> {
    /// Opens the file, creating it and its directory if necessary.
    pub fn open(disk: &'a dyn Disk, settings: LogFile) -> io::Result<Self> {
        if let Some(dir) = settings.path.parent() {
            // The parent directory may also hold the data of a node that runs as another user.
            make_private(disk, dir)?;
        }
        let mut log = Self { disk, settings, file: None, bytes: 0, tail: Tail::default() };
        log.reopen()?;
        Ok(log)
    }

    fn reopen(&mut self) -> io::Result<()> {
        let mut options = OpenOptions::new();
        let file = options.create(true).append(true).mode(0o640).open(&self.settings.path)?;
        self.bytes = file.metadata()?.len();
        self.file = Some(file);
        Ok(())
    }

    /// Appends `bytes`, rotating first if the file would exceed its limit.
    ///
    /// # Errors
    /// An I/O error. The bytes are still added to the in-memory tail.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tail.push(bytes);
        let len = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        if self.bytes > 0 && self.bytes.saturating_add(len) > self.settings.max_bytes {
            self.rotate()?;
        }
        if self.file.is_none() {
            self.reopen()?;
        }
        if let Some(file) = &mut self.file {
            file.write_all(bytes)?;
            self.bytes = self.bytes.saturating_add(len);
        }
        Ok(())
    }

    /// The last lines, oldest first.
    #[must_use]
    pub(crate) fn tail(&self) -> Vec<String> {
        self.tail.lines()
    }

    fn rotate(&mut self) -> io::Result<()> {
        self.file = None;
        let path = &self.settings.path;
        if self.settings.keep == 0 {
            self.disk.remove_file(path)?;
        }
        for age in (0..self.settings.keep).rev() {
            let from = aged(path, age);
            if self.disk.exists(&from)? {
                self.disk.rename(&from, &aged(path, age + 1))?;
            }
        }
        self.reopen()
    }
}

/// `PATH` for age 0, else `PATH.AGE`.
pub(crate) fn aged(path: &Path, age: u32) -> PathBuf {
    if age == 0 {
        return path.to_owned();
    }
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{age}"));
    name.into()
}

impl Tail {
    fn push(&mut self, bytes: &[u8]) {
        for (at, part) in bytes.split(|byte| *byte == b'\n').enumerate() {
            if at > 0 {
                self.close_line();
            }
            let capacity = TAIL_LINE_BYTES.saturating_sub(self.open.len());
            self.open.extend_from_slice(&part[..part.len().min(capacity)]);
        }
    }

    fn close_line(&mut self) {
        let line = std::mem::take(&mut self.open);
        if self.in_trace && (is_frame(&line) || is_trace_head(&line)) {
            return;
        }
        self.in_trace = is_trace_head(&line);
        if self.lines.len() == TAIL_LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }

    fn lines(&self) -> Vec<String> {
        let open = (!self.open.is_empty()).then_some(&self.open);
        let lines = self.lines.iter().chain(open);
        lines.map(|line| String::from_utf8_lossy(line).into_owned()).collect()
    }
}

/// Reads the last lines of a log and optionally follows it, across rotations.
#[derive(Debug)]
pub struct LogReader {
    path: PathBuf,
    /// Whether to wait for more output at the end of the file.
    follow: bool,
    /// The file being read; `None` until the log exists.
    file: Option<File>,
    /// Files that were rotated in after `file`, oldest first.
    newer: VecDeque<File>,
}

impl LogReader {
    /// Opens the log, positioned at its last `lines` lines. With `follow`, the file need not exist
    /// yet.
    pub fn open(path: &Path, lines: usize, follow: bool) -> io::Result<Self> {
        let mut file = match File::open(path) {
            Ok(file) => Some(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound && follow => None,
            Err(error) => return Err(error),
        };
        if let Some(file) = &mut file {
            let start = start_of_last_lines(file, lines)?;
            file.seek(SeekFrom::Start(start))?;
        }
        Ok(Self { path: path.to_owned(), follow, file, newer: VecDeque::new() })
    }

    /// Returns the next chunk, or `None` at the end of a log that is not followed. Cancel-safe.
    pub async fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            // Check before reading: a rotated file no longer grows, so the read below then drains
            // it.
            let is_over = self.file.as_ref().is_none_or(|file| is_replaced(file, &self.path));
            if let Some(file) = &mut self.file {
                let mut chunk = vec![0; CHUNK_BYTES];
                let count = file.read(&mut chunk)?;
                if count > 0 {
                    chunk.truncate(count);
                    return Ok(Some(chunk));
                }
            }
            if !self.follow {
                return Ok(None);
            }
            if is_over && self.newer.is_empty() {
                self.newer = newer(self.file.as_ref(), &self.path).into();
            }
            match self.newer.pop_front() {
                Some(next) => self.file = Some(next),
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Opens the files that are newer than `file` (all, if it is `None`), oldest first. The log may
/// have rotated several times since the last poll.
fn newer(file: Option<&File>, path: &Path) -> Vec<File> {
    let identity = |file: &File| file.metadata().map(|meta| (meta.dev(), meta.ino())).ok();
    let mut found: Vec<File> = File::open(path).into_iter().collect();
    for number in 1..=ROTATED_MAX {
        let Ok(older) = File::open(aged(path, number)) else { break };
        if file.is_some_and(|file| identity(&older) == identity(file)) {
            break;
        }
        // A rotation between two opens yields the same file under its next name.
        if found.last().is_none_or(|last| identity(last) != identity(&older)) {
            found.push(older);
        }
    }
    found.reverse();
    found
}

/// Whether `path` now names a different file.
fn is_replaced(file: &File, path: &Path) -> bool {
    match (file.metadata(), std::fs::metadata(path)) {
        (Ok(open), Ok(named)) => open.ino() != named.ino() || open.dev() != named.dev(),
        _ => false,
    }
}

/// The offset of the last `lines` lines.
fn start_of_last_lines(file: &mut File, lines: usize) -> io::Result<u64> {
    let end = file.metadata()?.len();
    if lines == 0 {
        return Ok(end);
    }
    let oldest = end.saturating_sub(LOOK_BACK_BYTES);
    let mut at = end;
    let mut left = lines;
    let mut is_end = true;
    while at > oldest {
        let start = at.saturating_sub(CHUNK_BYTES as u64).max(oldest);
        let mut chunk = vec![0; usize::try_from(at - start).unwrap_or(CHUNK_BYTES)];
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(&mut chunk)?;
        for (offset, byte) in chunk.iter().enumerate().rev() {
            if *byte == b'\n' && !std::mem::take(&mut is_end) {
                left = left.saturating_sub(1);
                if left == 0 {
                    return Ok(start + u64::try_from(offset).unwrap_or(0) + 1);
                }
            }
            is_end = false;
        }
        at = start;
    }
    Ok(oldest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path, keep: u32) -> RotatingLog<'static> {
        let path = dir.join("n.log");
        RotatingLog::open(&disk::RealDisk, LogFile { path, max_bytes: 10, keep }).unwrap()
    }

    #[test]
    fn a_new_log_directory_leaves_its_parent_traversable() {
        use std::os::unix::fs::PermissionsExt;
        let root = tempfile::tempdir().unwrap();
        open(&root.path().join("cluster/log"), 1);
        let mode =
            |name| std::fs::metadata(root.path().join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode("cluster"), mode("cluster/log")), (0o755, 0o700));
    }

    #[test]
    fn a_full_log_is_rotated_and_the_oldest_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path(), 2);
        for line in ["aaaaaaa\n", "bbbbbbb\n", "ccccccc\n", "ddddddd\n"] {
            log.append(line.as_bytes()).unwrap();
        }
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).ok();
        assert_eq!(read("n.log").as_deref(), Some("ddddddd\n"));
        assert_eq!(read("n.log.1").as_deref(), Some("ccccccc\n"));
        assert_eq!(read("n.log.2").as_deref(), Some("bbbbbbb\n"));
        assert_eq!(read("n.log.3"), None);
    }

    #[test]
    fn keeping_no_old_files_truncates_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path(), 0);
        log.append(b"aaaaaaa\n").unwrap();
        log.append(b"bbbbbbb\n").unwrap();
        assert_eq!(std::fs::read(dir.path().join("n.log")).unwrap(), b"bbbbbbb\n");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn an_existing_log_is_continued() {
        let dir = tempfile::tempdir().unwrap();
        open(dir.path(), 1).append(b"one\n").unwrap();
        open(dir.path(), 1).append(b"two\n").unwrap();
        assert_eq!(std::fs::read(dir.path().join("n.log")).unwrap(), b"one\ntwo\n");
    }

    #[test]
    fn a_stack_trace_does_not_displace_earlier_lines() {
        let mut tail = Tail::default();
        tail.push(b"panic: no such member\n\ngoroutine 8 [running]:\n");
        for _ in 0..99 {
            tail.push(b"etcd/server.(*Server).Status(0xc0, 0x1)\n\t/etcd/server.go:9 +0x3\n");
        }
        tail.push(b"created by main.start\n\t/main.go:7 +0x1\n\ngoroutine 9 [select]:\n");
        tail.push(b"main.wait(0x1)\n\t/main.go:9 +0x2\nexit status 2\n");
        let said = ["panic: no such member", "", "goroutine 8 [running]:"];
        assert_eq!(tail.lines(), [&said[..], &["exit status 2"]].concat());
    }

    #[test]
    fn the_last_lines_are_remembered_across_chunks_and_bounded() {
        let mut tail = Tail::default();
        for number in 0..99 {
            tail.push(b"li");
            tail.push(format!("ne {number}\n").as_bytes());
        }
        tail.push(&[b'x'; 2000]);
        let lines = tail.lines();
        assert_eq!(lines.len(), TAIL_LINES + 1);
        assert_eq!(lines[TAIL_LINES - 1], "line 98");
        assert_eq!(lines[TAIL_LINES].len(), TAIL_LINE_BYTES);
    }

    fn last(content: &str, lines: usize) -> String {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(content.as_bytes()).unwrap();
        let start = start_of_last_lines(&mut file, lines).unwrap();
        file.seek(SeekFrom::Start(start)).unwrap();
        io::read_to_string(file).unwrap()
    }

    #[test]
    fn the_last_lines_are_found_with_and_without_an_end_of_line() {
        assert_eq!(last("a\nb\nc\n", 2), "b\nc\n");
        assert_eq!(last("a\nb\nc", 2), "b\nc");
        assert_eq!(last("a\nb\n", 9), "a\nb\n");
        assert_eq!(last("", 5), "");
        assert_eq!(last("a\nb\n", 0), "");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test rotates a log by hand")]
    fn files_rotated_twice_between_polls_are_read_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("n1.log");
        std::fs::write(&path, "one").unwrap();
        let open = File::open(&path).unwrap();
        assert!(!is_replaced(&open, &path));
        std::fs::rename(&path, aged(&path, 2)).unwrap();
        std::fs::write(aged(&path, 1), "two").unwrap();
        std::fs::write(&path, "three").unwrap();
        assert!(is_replaced(&open, &path));
        let read: Vec<String> = newer(Some(&open), &path)
            .into_iter()
            .map(|file| io::read_to_string(file).unwrap())
            .collect();
        assert_eq!(read, ["two", "three"]);
    }

    #[test]
    fn lines_are_counted_across_chunks() {
        let line = "x".repeat(CHUNK_BYTES - 3);
        let content = format!("{line}\n{line}\nlast\n");
        assert_eq!(last(&content, 1), "last\n");
        assert_eq!(last(&content, 2), format!("{line}\nlast\n"));
        assert_eq!(last(&content, 3), content);
    }
}
