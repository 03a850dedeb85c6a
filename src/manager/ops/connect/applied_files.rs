//! Remembers the content with which each spec file on this machine was last applied. If that content is
//! still the applied revision, the file's differences are edits, even if they lead back to an earlier
//! revision. The path alone proves nothing, because other machines have files at the same path.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use disk::{Disk, RealDisk};
use nix::unistd::Uid;
use spec::Loaded;
use wire::agentpb::SpecResponse;

use super::context;

/// A CI machine may use a new path for each job.
const FILES_MAX: usize = 200;

/// A revision and the digest of its text.
type Revision<'a> = (u64, &'a str);

/// Whether the file of `loaded` has had the content of the applied revision.
#[must_use]
pub fn was_applied_last(loaded: &Loaded, applied: &SpecResponse) -> bool {
    digest(applied).is_some_and(|it| has(&read(), &loaded.spec.source, (applied.revision, &it)))
}

/// Records that `loaded` is about to replace `applied`, if its file has that content. Errors are
/// ignored: without the record, a revert only needs a confirmation.
pub fn remember(loaded: &Loaded, applied: Option<&SpecResponse>) {
    let file = &loaded.spec.source;
    let is_saved = disk::read_small_text(file).is_ok_and(|text| text == loaded.text);
    let Some(path) = path().filter(|it| is_saved && !is_foreign(it)) else { return };
    let digest = applied.and_then(digest);
    let applied = applied.map(|it| it.revision).zip(digest.as_deref());
    let text = with_entry(&read(), file, &loaded.digest, applied);
    drop(RealDisk.create_dir_all(path.parent().unwrap_or(&path)));
    drop(disk::replace(&RealDisk, &path, text.as_bytes()));
}

/// Records that `file` was updated to the applied revision.
pub fn remember_copy(file: &Path) {
    if let Ok(loaded) = spec::load(file) {
        remember(&loaded, None);
    }
}

/// Whether root would write into a user's directory, as when sudo keeps HOME. Root's files would lock
/// that user out.
pub(crate) fn is_foreign(path: &Path) -> bool {
    let existing = path.ancestors().find_map(|it| it.metadata().ok());
    Uid::effective().is_root() && existing.is_some_and(|it| it.uid() != 0)
}

fn digest(applied: &SpecResponse) -> Option<String> {
    spec::parse(applied.source.as_ref(), &applied.text).ok().map(|it| it.digest)
}

/// Each line has the digest that was sent, the revision that it was edited from, and the file. The
/// revision counts while the agents have not recorded what was sent, as after a refusal.
fn path() -> Option<PathBuf> {
    Some(context::path()?.with_extension("applied"))
}

fn read() -> String {
    path().and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default()
}

fn entry<'a>(line: &'a str, file: &Path) -> Option<(&'a str, &'a str)> {
    let (sent, rest) = line.split_once('\t')?;
    let (base, path) = rest.split_once('\t')?;
    (Path::new(path) == file).then_some((sent, base))
}

fn has(text: &str, file: &Path, (revision, digest): Revision<'_>) -> bool {
    let found = text.lines().find_map(|line| entry(line, file));
    found.is_some_and(|(sent, base)| sent == digest || base == format!("{revision} {digest}"))
}

fn with_entry(text: &str, file: &Path, sent: &str, applied: Option<Revision<'_>>) -> String {
    let base = applied.filter(|it| has(text, file, *it));
    let base = base.map_or_default(|(revision, digest)| format!("{revision} {digest}"));
    let others = text.lines().filter(|line| entry(line, file).is_none()).take(FILES_MAX - 1);
    let own = format!("{sent}\t{base}\t{}\n", file.display());
    others.fold(own, |all, line| all + line + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_current_until_another_one_is_applied() {
        let (file, other) = (Path::new("/a/c.toml"), Path::new("/b/c.toml"));
        let first = with_entry("", file, "A", None);
        assert!(has(&first, file, (1, "A")));
        assert!(!has(&first, other, (1, "A")) && !has(&first, file, (2, "colleague")));

        let second = with_entry(&first, file, "B", Some((1, "A")));
        assert!(has(&second, file, (2, "B")));
        assert!(has(&second, file, (1, "A")), "the agents refused B");
        assert!(!has(&second, file, (3, "A")), "a colleague reverted B");

        let stale = with_entry(&second, file, "C", Some((3, "colleague")));
        assert!(!has(&stale, file, (3, "colleague")), "the agents refused C");
        assert!(has(&with_entry(&stale, other, "D", None), file, (4, "C")));
    }
}
