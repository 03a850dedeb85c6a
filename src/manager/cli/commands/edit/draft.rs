//! The temporary file of an edit, and the editor that changes it. The file's name identifies the
//! spec that it started from.

use std::{
    fs::{self, OpenOptions},
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use ops::{
    outcome::{Failure, REFUSED, USAGE},
    reporter::Reporter,
};
use tokio::process::Command;
use wire::agentpb::SpecResponse;

use crate::ui::Ui;

/// Runs the editor on the file `$1`. As in git, the variable may hold a command with arguments. `$2`
/// is the fallback.
const RUN_EDITOR: &str = r#"eval "${VISUAL:-${EDITOR:-$2}}" '"$1"'"#;

#[derive(Debug)]
pub(super) struct Draft {
    path: PathBuf,
}

impl Draft {
    /// Writes the spec to a new file that only this user can read.
    pub(super) fn create(base: &SpecResponse) -> Result<Self, Failure> {
        let (unique, ..) = uuid::Uuid::new_v4().as_fields();
        let path = std::env::temp_dir().join(format!("{}{unique:08x}.toml", prefix(base)?));
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        file.and_then(|mut file| file.write_all(base.text.as_bytes())).map_err(|error| {
            let path = path.display();
            Failure::failed(format!(
                "cannot write {path}: {error}. Set TMPDIR to another directory"
            ))
        })?;
        Ok(Self { path })
    }

    /// Opens a kept draft, provided that it started from `base`.
    pub(super) fn reopen(file: &Path, base: &SpecResponse) -> Result<Self, Failure> {
        let draft = Self { path: std::path::absolute(file)? };
        draft.read().map_err(|failure| Failure::new(USAGE, failure.text))?;
        if file.file_name().unwrap_or_default().to_string_lossy().starts_with(&prefix(base)?) {
            return Ok(draft);
        }
        let text = format!(
            "{} is not an edit of this cluster's current revision {}, so it could undo other \
             changes. Run `etcd-manager edit` and repeat your changes",
            file.display(),
            base.revision
        );
        Err(Failure::new(REFUSED, text))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Runs the editor, and returns the file's content afterwards.
    pub(super) async fn edit(&self, ui: &Ui) -> Result<String, Failure> {
        // An interactive editor would hang without a terminal.
        let fallback = if ui.can_ask() { "vi" } else { "false" };
        let mut editor = Command::new("/bin/sh");
        editor.args(["-c", RUN_EDITOR, "editor"]).arg(&self.path).arg(fallback);
        let status = editor.status().await?;
        if !status.success() {
            return Err(Failure::failed(format!(
                "the editor failed ({status}); nothing was changed. VISUAL or EDITOR selects the \
                 editor"
            )));
        }
        self.read()
    }

    pub(super) fn read(&self) -> Result<String, Failure> {
        disk::read_small_text(&self.path).map_err(|error| {
            Failure::failed(format!("cannot read {}: {error}", self.path.display()))
        })
    }

    /// A file that cannot be deleted is harmless, so that error is ignored.
    pub(super) fn delete(self) {
        drop(fs::remove_file(&self.path));
    }
}

/// The start of the name of every draft of this spec revision.
fn prefix(base: &SpecResponse) -> Result<String, Failure> {
    let loaded = spec::parse(base.source.as_ref(), &base.text)?;
    let digest = loaded.digest.get(..8).unwrap_or_default();
    Ok(format!("etcd-manager-{}-r{}-{digest}-", loaded.spec.name, base.revision))
}
