//! Removes files with decrypted data after this process has been killed.

use std::{
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    path::Path,
    process::{Child, Command, Stdio},
};

use disk::Disk;

/// A line of input makes it keep the files.
const SCRIPT: &str = r#"read -r line || exec rm -rf -- "$0"*"#;

/// A shell that removes every path with a certain start once its standard input closes, as it does
/// when this is dropped or the process dies.
pub(crate) struct Cleaner(Child);

impl Cleaner {
    /// `None` if there is no shell, as in some containers.
    #[expect(clippy::disallowed_methods, reason = "a shell that outlives this process")]
    pub(crate) fn start(path: &Path) -> Option<Self> {
        if crate::workstation::is_replaced() {
            return None;
        }
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SCRIPT]).arg(path);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // A signal to the command's process group must not reach it.
        shell.env_clear().env("PATH", "/usr/bin:/bin").process_group(0).spawn().ok().map(Self)
    }

    /// Leaves the files to another owner.
    pub(crate) fn dismiss(mut self) -> io::Result<()> {
        self.0.stdin.as_mut().map_or(Ok(()), |input| input.write_all(b"\n"))
    }
}

impl Drop for Cleaner {
    fn drop(&mut self) {
        // This closes its standard input first.
        drop(self.0.wait());
    }
}

/// Has `write` create a file or directory under a temporary name, and then renames it to `path`. An
/// error or a kill leaves nothing behind.
///
/// # Errors
/// `AlreadyExists` if `path` exists, or the error of `write`.
pub fn write_new(
    disk: &dyn Disk,
    path: &Path,
    write: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let require_new = || match path.symlink_metadata() {
        Ok(_) => Err(io::Error::from(io::ErrorKind::AlreadyExists)),
        Err(_) => Ok(()),
    };
    require_new()?;
    // The cleaner removes every path with this start, so no other file may have it.
    let draft = path.with_added_extension(format!("part-{}", uuid::Uuid::new_v4().simple()));
    if draft == path {
        return Err(io::ErrorKind::InvalidFilename.into());
    }
    let _cleaner = Cleaner::start(&draft);
    write(&draft)?;
    require_new()?;
    disk.rename(&draft, path)
}

#[cfg(test)]
mod tests {
    use disk::RealDisk;

    use super::*;

    #[test]
    fn a_file_and_its_drafts_are_removed_when_the_pipe_closes() {
        let parent = tempfile::tempdir().unwrap();
        let files = ["a *.db", "a *.db.base", "a 1.db"].map(|name| parent.path().join(name));
        for file in &files {
            disk::replace(&RealDisk, file, b"").unwrap();
        }
        Cleaner::start(&files[0]).unwrap().dismiss().unwrap();
        assert_eq!(files.each_ref().map(|it| it.exists()), [true; 3]);
        drop(Cleaner::start(&files[0]).unwrap());
        assert_eq!(files.each_ref().map(|it| it.exists()), [false, false, true]);

        // The name of another file starts with this one.
        let (out, count) =
            (parent.path().join("a"), || RealDisk.list(parent.path()).unwrap().len());
        let write = |draft: &Path| disk::replace(&RealDisk, draft, b"secret");
        let fail =
            |draft: &Path| write(draft).and_then(|()| Err(io::ErrorKind::StorageFull.into()));
        write_new(&RealDisk, &out, fail).unwrap_err();
        assert_eq!(count(), 1);
        write_new(&RealDisk, &out, write).unwrap();
        assert_eq!(
            write_new(&RealDisk, &out, write).unwrap_err().kind(),
            io::ErrorKind::AlreadyExists
        );
        assert!(count() == 2 && out.exists() && files[2].exists());
    }
}
