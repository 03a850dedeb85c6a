//! Collects the logs of a test's processes before its directories are deleted.
//!
//! Each log is checked for panics, and copied to `$ATTEMPT_DIR`. `tests/runner` keeps that directory
//! if the attempt fails.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{note, panics};

/// Collects every log file below `directory`, including rotated ones. Call this after the processes
/// have exited.
#[expect(clippy::filetype_is_file, reason = "a log may be a link to a device, which never ends")]
pub(crate) fn collect_all(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let (path, Ok(kind)) = (entry.path(), entry.file_type()) else { continue };
        if kind.is_dir() {
            collect_all(&path);
        } else if kind.is_file() && is_log(&entry.file_name().to_string_lossy()) {
            collect(&path, &fs::read(&path).unwrap_or_default());
        }
    }
}

pub(crate) fn collect(path: &Path, content: &[u8]) {
    panics::check_output(&path.display().to_string(), &String::from_utf8_lossy(content));
    let Some(directory) = std::env::var_os("ATTEMPT_DIR").map(PathBuf::from) else { return };
    // Temporary directories have hidden names.
    let name = path.display().to_string().replace("/.", "/").replace('/', "_");
    let copy = directory.join(name.trim_start_matches('_'));
    if let Err(error) = append(&copy, content) {
        note(&format!("cannot write {}: {error}", copy.display()));
    }
}

/// A restarted process or an erased host uses the same path again.
fn append(file: &Path, content: &[u8]) -> std::io::Result<()> {
    std::io::Write::write_all(
        &mut fs::File::options().create(true).append(true).open(file)?,
        content,
    )
}

/// An agent that a command starts has its standard error in `agent.err`.
fn is_log(name: &str) -> bool {
    [".log", ".err"].iter().any(|extension| name.contains(extension))
}
