//! Reads, parses and validates a spec file, reporting all errors at once.

use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use crate::{
    cluster::ClusterSpec,
    diagnostic::{Code, Diagnostic, Report, SpecErrors, unreadable},
    raw, sections,
};

/// A larger file is assumed not to be a spec.
const SPEC_BYTES_MAX: u64 = 1024 * 1024;

/// A valid spec with its source text and warnings.
#[derive(Debug, Clone)]
pub struct Loaded {
    pub spec: ClusterSpec,
    pub warnings: Vec<Diagnostic>,
    pub text: String,
    /// Hexadecimal SHA-256 of the content.
    pub digest: String,
}

/// Loads a spec file.
///
/// # Errors
/// Every error in the file.
pub fn load(path: &Path) -> Result<Loaded, SpecErrors> {
    let (source, text) = read(path)?;
    parse_as(draft_report(path, &text), &source, &text)
}

/// Reads the agent's state directory from a spec file. Other errors are ignored, so that they
/// cannot hide a running cluster.
///
/// # Errors
/// The file is unreadable, is not TOML, or has no valid cluster name or token.
pub fn state_dir(path: &Path) -> Result<PathBuf, SpecErrors> {
    load_despite_errors(path).map(|spec| spec.agent.state_dir)
}

/// Loads as much of a spec as possible. Use the result only to find the agents.
///
/// # Errors
/// As [`state_dir`].
pub fn load_despite_errors(path: &Path) -> Result<ClusterSpec, SpecErrors> {
    let (source, text) = read(path)?;
    let mut report = Report::new(path, &text);
    let raw = raw::read(&text, &mut report);
    match sections::build(&raw, &source, &mut report) {
        Some(spec) if !raw.broken => Ok(spec),
        _ => Err(SpecErrors { diagnostics: report.finish() }),
    }
}

fn read(path: &Path) -> Result<(PathBuf, String), SpecErrors> {
    read_file(
        path,
        "pass the path of a readable cluster.toml, or create one with `etcd-manager init`",
    )
}

/// Returns the file's absolute path and its text.
pub(crate) fn read_file(path: &Path, remedy: &str) -> Result<(PathBuf, String), SpecErrors> {
    let refuse = |reason: String| unreadable(path, reason, remedy.to_owned());
    let source = std::path::absolute(path)
        .and_then(|path| with_real_dir(&path))
        .map_err(|error| refuse(error.to_string()))?;
    let bytes = std::fs::File::open(&source)
        .and_then(|file| disk::read_limited(file, SPEC_BYTES_MAX))
        .map_err(|error| refuse(error.to_string()))?;
    let text = String::from_utf8(bytes).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        refuse(format!("not UTF-8 text: invalid byte at offset {at}"))
    })?;
    Ok((source, text))
}

/// Parses the text of a spec. Relative paths are resolved against the directory of `source`, which
/// need not exist. Accepts every spec that an earlier build may have stored.
///
/// # Errors
/// Every error in the text.
pub fn parse(source: &Path, text: &str) -> Result<Loaded, SpecErrors> {
    parse_as(Report::new(source, text), source, text)
}

/// Like [`parse`], for a spec that is yet to be applied. As [`load`] does, it also rejects settings
/// that cannot take effect.
///
/// # Errors
/// Every error in the text.
pub fn parse_draft(source: &Path, text: &str) -> Result<Loaded, SpecErrors> {
    parse_as(draft_report(source, text), source, text)
}

fn draft_report<'a>(shown: &Path, text: &'a str) -> Report<'a> {
    let mut report = Report::new(shown, text);
    report.is_draft = true;
    report
}

fn parse_as(mut report: Report<'_>, source: &Path, text: &str) -> Result<Loaded, SpecErrors> {
    let raw = raw::read(text, &mut report);
    let spec = sections::build(&raw, source, &mut report);
    match spec {
        Some(spec) if !report.has_errors() => Ok(Loaded {
            spec,
            warnings: report.finish(),
            text: text.to_owned(),
            digest: digest(text),
        }),
        _ => {
            assert!(report.has_errors(), "a spec is refused for a reason ({})", Code::Syntax);
            Err(SpecErrors { diagnostics: report.finish() })
        }
    }
}

/// Resolves links in the file's directory, so that relative paths do not depend on how the file was
/// named.
fn with_real_dir(path: &Path) -> std::io::Result<PathBuf> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(std::io::Error::other("not a file"));
    };
    dir.canonicalize().map(|dir| dir.join(name))
}

fn digest(text: &str) -> String {
    base::hex(&Sha256::digest(text.as_bytes()))
}
