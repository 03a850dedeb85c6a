//! A log file that is rotated when it is full. The rules and names are those of lumberjack, which
//! etcd uses: `NAME-2026-01-31T23-59-59.999.EXT` in UTC, plus `.gz` if compressed.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, SystemTime},
};

use base::Clock;
use disk::{Disk, RealDisk};
use flate2::{Compression, write::GzEncoder};

use crate::config::Rotation;

const MIB: u64 = 1024 * 1024;
/// The size limit if `maxsize` is 0.
const SIZE_DEFAULT_MIB: u32 = 100;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// The current log file and its rotation rules.
#[derive(Debug)]
pub(super) struct RotatedFile {
    names: Names,
    rules: Rotation,
    clock: Arc<dyn Clock>,
    file: File,
    bytes: u64,
    bytes_max: u64,
    /// The thread that removes and compresses rotated files. At most one runs.
    tidying: Option<JoinHandle<()>>,
}

impl RotatedFile {
    pub(super) fn open(path: &Path, rules: &Rotation, clock: Arc<dyn Clock>) -> io::Result<Self> {
        let mib = match rules.size_max_mib {
            0 => SIZE_DEFAULT_MIB,
            mib => mib,
        };
        Self::open_with_limit(path, rules, clock, u64::from(mib) * MIB)
    }

    fn open_with_limit(
        path: &Path,
        rules: &Rotation,
        clock: Arc<dyn Clock>,
        bytes_max: u64,
    ) -> io::Result<Self> {
        let names = Names::of(path)?;
        let file = open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { names, rules: rules.clone(), clock, file, bytes, bytes_max, tidying: None })
    }

    /// Writes a line, rotating first if it would not fit. If rotation fails, writes to the current
    /// file.
    pub(super) fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let length = u64::try_from(line.len()).unwrap_or(u64::MAX);
        if self.bytes > 0 && self.bytes.saturating_add(length) > self.bytes_max {
            drop(self.rotate());
        }
        self.file.write_all(line)?;
        self.bytes += length;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let current = &self.names.current;
        let now = self.clock.wall();
        RealDisk.rename(current, &self.names.aside(now))?;
        // If this fails, logging continues in the renamed file.
        self.file = open(current)?;
        self.bytes = 0;
        if self.tidying.as_ref().is_some_and(|tidying| !tidying.is_finished()) {
            // The next rotation checks all files again.
            return Ok(());
        }
        let (names, rules) = (self.names.clone(), self.rules.clone());
        let tidy = thread::Builder::new().name("log-files".to_owned());
        self.tidying = tidy.spawn(move || names.tidy(&rules, now)).ok();
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

/// The naming scheme of a log file and its rotated files.
#[derive(Debug, Clone)]
struct Names {
    current: PathBuf,
    directory: PathBuf,
    /// The parts of a name before and after the timestamp.
    prefix: String,
    suffix: String,
}

impl Names {
    fn of(path: &Path) -> io::Result<Self> {
        let name = path.file_name().and_then(|name| name.to_str()).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name")
        })?;
        let at = name.rfind('.').unwrap_or(name.len());
        let (stem, suffix) = name.split_at(at);
        let directory = match path.parent() {
            Some(directory) if directory != Path::new("") => directory.to_owned(),
            _ => PathBuf::from("."),
        };
        let (prefix, suffix) = (format!("{stem}-"), suffix.to_owned());
        Ok(Self { current: path.to_owned(), directory, prefix, suffix })
    }

    /// Returns the path for a file rotated at `now`.
    fn aside(&self, now: SystemTime) -> PathBuf {
        let text = humantime::format_rfc3339_millis(now).to_string();
        let time = text.trim_end_matches('Z').replace(':', "-");
        self.directory.join(format!("{}{time}{}", self.prefix, self.suffix))
    }

    /// Returns a rotated file's time and whether it is compressed, or `None` for any other file.
    fn time_of(&self, name: &str) -> Option<(SystemTime, bool)> {
        let (plain, compressed) =
            name.strip_suffix(".gz").map_or((name, false), |plain| (plain, true));
        let time = plain.strip_prefix(&self.prefix)?.strip_suffix(&self.suffix)?;
        let (date, clock) = time.split_once('T')?;
        let text = format!("{date}T{}Z", clock.replace('-', ":"));
        Some((humantime::parse_rfc3339(&text).ok()?, compressed))
    }

    /// Lists the rotated files, newest first.
    fn all(&self) -> Vec<(SystemTime, PathBuf, bool)> {
        let Ok(items) = fs::read_dir(&self.directory) else { return Vec::new() };
        let aside = |item: io::Result<fs::DirEntry>| {
            let item = item.ok()?;
            let (time, compressed) = self.time_of(item.file_name().to_str()?)?;
            Some((time, item.path(), compressed))
        };
        let mut all: Vec<_> = items.filter_map(aside).collect();
        all.sort_by(|one, other| other.cmp(one));
        all
    }

    /// Removes files beyond the age or count limit and compresses the rest. Failures are retried at
    /// the next rotation.
    fn tidy(&self, rules: &Rotation, now: SystemTime) {
        let kept = match rules.backups_max {
            0 => usize::MAX,
            kept => usize::try_from(kept).unwrap_or(usize::MAX),
        };
        let oldest = match rules.age_max_days {
            0 => None,
            days => now.checked_sub(DAY * days),
        };
        for (at, (time, path, compressed)) in self.all().into_iter().enumerate() {
            let done = if at >= kept || oldest.is_some_and(|oldest| time < oldest) {
                RealDisk.remove_file(&path)
            } else if rules.compress && !compressed {
                compress(&path)
            } else {
                Ok(())
            };
            if let Err(error) = done {
                tracing::warn!(path = %path.display(), %error, "cannot remove or compress a rotated log file");
            }
        }
    }
}

/// Replaces a file with `PATH.gz`.
fn compress(path: &Path) -> io::Result<()> {
    let mut target = path.as_os_str().to_owned();
    target.push(".gz");
    let target = PathBuf::from(target);
    let written = (|| {
        let mut options = OpenOptions::new();
        options.create(true).write(true).truncate(true).mode(0o600);
        let mut encoder = GzEncoder::new(options.open(&target)?, Compression::default());
        io::copy(&mut File::open(path)?, &mut encoder)?;
        encoder.finish()?.sync_all()
    })();
    let source = if written.is_ok() { path } else { &target };
    RealDisk.remove_file(source)?;
    written
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use base::SystemClock;
    use flate2::read::GzDecoder;

    use super::*;

    fn names(directory: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(directory)
            .unwrap()
            .map(|item| item.unwrap().file_name().to_str().unwrap().to_owned())
            .collect();
        names.sort();
        names
    }

    fn file(directory: &Path, rules: &Rotation) -> RotatedFile {
        let path = directory.join("etcd.log");
        RotatedFile::open_with_limit(&path, rules, Arc::new(SystemClock), 100).unwrap()
    }

    fn finish(file: &mut RotatedFile) {
        if let Some(tidying) = file.tidying.take() {
            tidying.join().unwrap();
        }
    }

    #[test]
    fn a_full_file_is_rotated_and_no_line_is_lost_or_split() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = file(directory.path(), &Rotation::default());
        log.write(&[b'a'; 60]).unwrap();
        log.write(&[b'b'; 40]).unwrap();
        assert_eq!(names(directory.path()), ["etcd.log"]);
        log.write(&[b'c'; 1]).unwrap();
        finish(&mut log);
        let found = names(directory.path());
        assert_eq!(found.len(), 2, "{found:?}");
        let (time, compressed) = log.names.time_of(&found[0]).unwrap();
        assert!(!compressed && SystemClock.wall().duration_since(time).unwrap().as_secs() < 60);
        let aside = fs::read_to_string(directory.path().join(&found[0])).unwrap();
        assert_eq!(aside, "a".repeat(60) + &"b".repeat(40));
        // A restart appends to the existing file, and a line above the size limit is still written.
        drop(log);
        let mut log = file(directory.path(), &Rotation::default());
        assert_eq!(log.bytes, 1);
        log.write(&[b'd'; 300]).unwrap();
        finish(&mut log);
        assert_eq!(fs::read(directory.path().join("etcd.log")).unwrap(), [b'd'; 300]);
    }

    #[test]
    fn too_many_and_too_old_files_go_and_others_are_compressed() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in [
            "etcd-2026-01-01T00-00-00.000.log",
            "etcd-2026-01-08T00-00-00.000.log.gz",
            "etcd-2026-01-09T00-00-00.000.log",
            "etcd-2026-01-10T00-00-00.000.log",
            "etcd-2026-01-11.log",
            "other-2026-01-01T00-00-00.000.log",
        ] {
            File::create(path(name)).unwrap().write_all(name.as_bytes()).unwrap();
        }
        let rules =
            Rotation { age_max_days: 7, backups_max: 2, compress: true, ..Default::default() };
        let now = humantime::parse_rfc3339("2026-01-11T00:00:00Z").unwrap();
        Names::of(&path("etcd.log")).unwrap().tidy(&rules, now);
        assert_eq!(
            names(directory.path()),
            [
                "etcd-2026-01-09T00-00-00.000.log.gz",
                "etcd-2026-01-10T00-00-00.000.log.gz",
                "etcd-2026-01-11.log",
                "other-2026-01-01T00-00-00.000.log",
            ]
        );
        let packed = File::open(path("etcd-2026-01-09T00-00-00.000.log.gz")).unwrap();
        let mut text = String::new();
        GzDecoder::new(packed).read_to_string(&mut text).unwrap();
        assert_eq!(text, "etcd-2026-01-09T00-00-00.000.log");
    }
}
