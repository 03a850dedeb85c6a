//! Makes git ignore secrets, by appending rules to the `.gitignore` in their directory. A failure
//! does not stop a command, because `doctor` reports the secrets that git does not ignore.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, absolute},
};

const FILE: &str = ".gitignore";
const HEADING: &str = "# Private files of etcd-manager";
/// Not `*`, because `--dir` may name a directory that also holds the spec.
const PKI_ENTRIES: &str = ".lock archive ca ca.new enrolment host-files hosts issuers \
    next offboarding.json origin.json people rebuild.json stored-ca.json stored.json tokens";

/// Ignores the content of a PKI directory.
pub fn add_pki(dir: &Path) {
    // A clone must not get a PKI directory just for this file.
    let own = (!dir.join(FILE).exists()).then_some(FILE);
    drop(append(dir, &Vec::from_iter(PKI_ENTRIES.split(' ').chain(own)), 0o600));
}

/// Ignores a file or directory, also in a repository that is created later.
pub fn add(path: &Path) {
    if let Some((dir, name)) = path.parent().zip(path.file_name()) {
        drop(append(dir, &[&name.to_string_lossy()], 0o644));
    }
}

/// Like [`add`], but only below the working directory or in a repository.
pub fn add_if_near(path: &Path) {
    let here = std::env::current_dir().ok().filter(|here| here.parent().is_some());
    // The file need not exist yet.
    let dir = absolute(path).ok().and_then(|it| it.parent()?.canonicalize().ok());
    if here.zip(dir).is_some_and(|(here, dir)| dir.starts_with(here)) {
        add(path);
    } else {
        add_in_repository(path);
    }
}

/// Like [`add`], but only in a repository.
pub fn add_in_repository(path: &Path) {
    if is_in_repository(path) {
        add(path);
    }
}

/// In a repository, ignores those of `paths` that are below the directory of `file`. They need not
/// exist yet.
pub fn add_beside(file: &Path, paths: &[&Path]) {
    if let Some(dir) = file.parent().filter(|_| file.is_file() && is_in_repository(file)) {
        drop(append(dir, &outermost(dir, paths), 0o644));
    }
}

/// The paths below `dir`, relative to it, without those that another one contains.
fn outermost<'a>(dir: &Path, paths: &[&'a Path]) -> Vec<&'a str> {
    let mut all = Vec::from_iter(paths.iter().filter_map(|&it| it.strip_prefix(dir).ok()));
    all.retain(|it| it.file_name().is_some() && !it.starts_with(".."));
    all.sort();
    all.dedup_by(|inner, outer| inner.starts_with(*outer));
    all.into_iter().filter_map(Path::to_str).collect()
}

pub fn is_in_repository(path: &Path) -> bool {
    let dir = absolute(path).ok().and_then(|path| path.parent()?.canonicalize().ok());
    dir.is_some_and(|dir| dir.ancestors().any(|it| it.join(".git").exists()))
}

fn append(dir: &Path, names: &[&str], mode: u32) -> io::Result<()> {
    let file = dir.join(FILE);
    let present = match disk::read_small(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read?,
    };
    let text = addition(&String::from_utf8_lossy(&present), names);
    // git does not follow a link either.
    if text.is_empty() || file.is_symlink() {
        return Ok(());
    }
    fs::File::options().append(true).create(true).mode(mode).open(file)?.write_all(text.as_bytes())
}

/// The text to append to `present`, so that it ignores these entries of its directory.
fn addition(present: &str, names: &[&str]) -> String {
    let lacks = |line: &str| present.lines().all(|it| it != line);
    let mut lines = Vec::from_iter(names.iter().copied().map(rule).filter(|it| lacks(it)));
    if lines.is_empty() {
        return String::new();
    }
    if lacks(HEADING) {
        lines.insert(0, HEADING.to_owned());
    }
    let separator = if present.is_empty() || present.ends_with('\n') { "" } else { "\n" };
    format!("{separator}{}\n", lines.join("\n"))
}

fn rule(name: &str) -> String {
    let mut rule = "/".to_owned();
    for letter in name.chars() {
        if matches!(letter, '\\' | '*' | '?' | '[' | ' ') {
            rule.push('\\');
        }
        rule.push(if letter == '\n' { '?' } else { letter });
    }
    rule
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_outermost_paths_below_a_directory_get_a_rule() {
        let paths = ["/r/d/n1", "/r/d", "/r", "/r/../x", "/var/b", "/r/b/etcd"].map(Path::new);
        assert_eq!(outermost(Path::new("/r"), &paths), ["b/etcd", "d"]);
    }

    #[test]
    fn an_oversized_file_is_not_changed() {
        let (dir, bytes) = (tempfile::tempdir().unwrap(), disk::SMALL_BYTES_MAX + 1);
        let file = fs::File::create(dir.path().join(FILE)).unwrap();
        file.set_len(bytes).unwrap();
        assert_eq!(
            append(dir.path(), &["a"], 0o644).unwrap_err().kind(),
            io::ErrorKind::FileTooLarge
        );
        assert_eq!(file.metadata().unwrap().len(), bytes);
    }

    #[test]
    fn rules_are_literal_and_are_appended_once() {
        let names = ["a.key", "b [1]"];
        let text = format!("*.log{}", addition("*.log", &names));
        assert_eq!(text, format!("*.log\n{HEADING}\n/a.key\n/b\\ \\[1]\n"));
        assert_eq!(addition(&text, &names), "");
        assert_eq!(addition(&text, &["c"]), "/c\n");
    }
}
