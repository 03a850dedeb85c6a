//! Keeps facts that were derived from files until the files' metadata changes, for callers that poll.

use std::{
    collections::BTreeMap,
    fs::{self, Metadata},
    io::ErrorKind,
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;

/// The longest time for which a change that leaves the metadata intact stays unnoticed.
const AGE_MAX: Duration = Duration::from_secs(30);
/// File times are coarse, so a file that changed more recently could change again under the same stamp.
const SETTLED_S: u64 = 2;
/// These two limits bound the memory.
const ENTRIES_MAX: usize = 32;
const FILE_BYTES_MAX: u64 = 256 << 10;

/// Facts by the paths that they were derived from. `K` holds their other inputs.
#[derive(Debug)]
pub struct FactCache<K, T>(Mutex<BTreeMap<Vec<PathBuf>, Entry<K, T>>>);

#[derive(Debug)]
struct Entry<K, T> {
    inputs: K,
    stamps: Vec<Option<Stamp>>,
    derived_at: SystemTime,
    fact: T,
}

/// Changes with a file's content, mode or owner, and with a directory's entries.
#[derive(Debug, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    mode: u32,
    bytes: u64,
    changed: (i64, i64),
}

impl<K, T> Default for FactCache<K, T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K, T> FactCache<K, T> {
    #[must_use]
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }
}

impl<K: PartialEq, T: Clone> FactCache<K, T> {
    /// Calls `derive`, unless its last result still holds. Nothing is kept while the first path is
    /// missing. The fact must not depend on the time. Blocks.
    ///
    /// # Errors
    /// The error of `derive`, which is never kept.
    pub fn get<E>(
        &self,
        paths: Vec<PathBuf>,
        inputs: K,
        now: SystemTime,
        derive: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        // Take the stamps first, so that a write during `derive` invalidates the fact.
        let Some(stamps) = stamps(&paths) else { return derive() };
        {
            let mut entries = self.0.lock();
            entries
                .retain(|_, it| now.duration_since(it.derived_at).is_ok_and(|age| age < AGE_MAX));
            let entry = entries.get(&paths);
            if let Some(entry) = entry.filter(|it| it.stamps == stamps && it.inputs == inputs) {
                return Ok(entry.fact.clone());
            }
            entries.remove(&paths);
        }
        let (fact, now_s) =
            (derive()?, now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
        let mut entries = self.0.lock();
        if entries.len() < ENTRIES_MAX
            && stamps.first().is_some_and(Option::is_some)
            && stamps.iter().flatten().all(|it| it.changed.0.unsigned_abs() + SETTLED_S < now_s)
        {
            let entry = Entry { inputs, stamps, derived_at: now, fact: fact.clone() };
            entries.insert(paths, entry);
        }
        Ok(fact)
    }
}

/// Follows symbolic links. `None` if one is dangling, a path cannot be examined, a file is too
/// large, or its metadata does not describe its content, as with a pipe.
fn stamps(paths: &[PathBuf]) -> Option<Vec<Option<Stamp>>> {
    let is_fit = |it: &Metadata| it.is_dir() || it.is_file() && it.len() <= FILE_BYTES_MAX;
    let stamp = |found: Metadata| {
        is_fit(&found).then(|| Stamp {
            device: found.dev(),
            inode: found.ino(),
            mode: found.mode(),
            bytes: found.len(),
            changed: (found.ctime(), found.ctime_nsec()),
        })
    };
    let all = paths.iter().map(|path| match fs::symlink_metadata(path) {
        Ok(found) if found.is_symlink() => stamp(fs::metadata(path).ok()?).map(Some),
        Ok(found) => stamp(found).map(Some),
        Err(error) => (error.kind() == ErrorKind::NotFound).then_some(None),
    });
    all.collect()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the files need not be durable, and have real times")]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    struct Fixture {
        dir: tempfile::TempDir,
        cache: FactCache<u8, ()>,
        inputs: u8,
        now: SystemTime,
    }

    impl Fixture {
        fn new(ahead_s: u64) -> Self {
            let now = SystemTime::now() + Duration::from_secs(ahead_s);
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("file"), "one").unwrap();
            symlink("file", dir.path().join("link")).unwrap();
            Self { dir, cache: FactCache::new(), inputs: 0, now }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.dir.path().join(name)
        }

        fn derives(&self, result: Result<(), ()>) -> bool {
            let (paths, mut has_run) = (vec![self.path("link"), self.path("optional")], false);
            let found = self.cache.get(paths, self.inputs, self.now, || {
                has_run = true;
                result
            });
            assert_eq!(found, result);
            has_run
        }
    }

    #[test]
    fn each_change_invalidates_a_fact_once() {
        let changes: [fn(&mut Fixture); 8] = [
            |it| fs::write(it.path("file"), "longer").unwrap(),
            |it| fs::set_permissions(it.path("file"), fs::Permissions::from_mode(0o500)).unwrap(),
            |it| {
                fs::rename(it.path("file"), it.path("rotated")).unwrap();
                fs::write(it.path("file"), "two").unwrap();
            },
            |it| {
                fs::write(it.path("other"), "two").unwrap();
                fs::remove_file(it.path("link")).unwrap();
                symlink("other", it.path("link")).unwrap();
            },
            |it| fs::write(it.path("optional"), "").unwrap(),
            |it| it.inputs += 1,
            |it| it.now += AGE_MAX,
            |it| it.now -= Duration::from_secs(1),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut fixture = Fixture::new(3600);
            assert_eq!([Ok(()); 2].map(|it| fixture.derives(it)), [true, false]);
            change(&mut fixture);
            assert_eq!([Ok(()); 2].map(|it| fixture.derives(it)), [true, false], "{number}");
        }
    }

    #[test]
    fn a_rewrite_within_the_granularity_of_file_times_is_seen() {
        let fixture = Fixture::new(0);
        assert_eq!([Ok(()); 2].map(|it| fixture.derives(it)), [true, true]);
        fs::write(fixture.path("file"), "two").unwrap();
        assert!(fixture.derives(Ok(())));
    }

    #[test]
    fn facts_about_pipes_are_not_kept() {
        let fixture = Fixture::new(3600);
        nix::unistd::mkfifo(&fixture.path("optional"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert_eq!([Ok(()); 2].map(|it| fixture.derives(it)), [true, true]);
    }

    #[test]
    fn errors_and_facts_about_missing_files_are_not_kept() {
        let fixture = Fixture::new(3600);
        assert_eq!([Err(()), Ok(())].map(|it| fixture.derives(it)), [true, true]);
        for name in ["file", "link"] {
            fs::remove_file(fixture.path(name)).unwrap();
            assert_eq!([Ok(()); 2].map(|it| fixture.derives(it)), [true, true], "{name}");
        }
    }
}
