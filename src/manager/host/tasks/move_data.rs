//! `Task::Move`: stops a node and moves its data directory or WAL directory. `storage::relocate` does the file operations.

use std::{path::Path, sync::Arc};

use control::{NodeRecord, Task};
use plan::{Fact, MoveTarget};
use spec::Relocation;
use supervise::process::data_dir_owner;

use crate::{
    archives::{Note, leave_note},
    certificates,
    host::Host,
    storage::{
        data_dir,
        relocate::{check_move, is_untouched, move_dirs},
    },
    tasks::error::TaskError,
};

/// Whether a failed move left everything in place. False if that cannot be determined.
pub(crate) fn has_moved_nothing(host: &Host, task: &Task) -> bool {
    let Task::Move { relocation, .. } = task else { return false };
    is_untouched(&*host.settings.disk, relocation).unwrap_or(false)
}

/// Checks that the move is possible, and only then stops the node and moves its data.
///
/// # Errors
/// The move is refused or fails. A partial move must be repeated.
pub(crate) async fn move_data(
    host: &Arc<Host>,
    name: &str,
    relocation: &Relocation,
    label: &str,
) -> Result<String, TaskError> {
    let disk = &*host.settings.disk;
    for (from, to) in relocation.dirs() {
        host.permits_archive(&from)?;
        host.permits_archive(&to)?;
    }
    if is_untouched(disk, relocation)? {
        match check_move(disk, relocation) {
            Fact::Known(MoveTarget::Free) => {}
            Fact::Known(MoveTarget::Taken(reason)) | Fact::Unknown(reason) => {
                return Err(TaskError::MoveTargetUnusable { reason });
            }
        }
    }
    // With unusable certificates the node could not be restarted.
    if let Some(spec) = host.spec()?
        && let Some(node) = spec.node(name)
    {
        certificates::check_certificates(&spec, node, host.settings.clock.wall())?;
    }
    if let Some(kept) = host.node(name) {
        kept.supervisor.stop().await?;
    }
    let paths = [&relocation.from, &relocation.to];
    if let Some(owner) = paths.iter().find_map(|path| data_dir_owner(&path.data_dir)) {
        return Err(TaskError::DataDirLocked { owner: owner.to_string() });
    }
    let (work, label) = (relocation.clone(), label.to_owned());
    let carried = tokio::task::spawn_blocking(move || move_dirs(&work, &label));
    let archived = carried.await??;
    for path in &archived {
        note(host, name, relocation, path);
    }
    let found = data_dir::held(disk, &relocation.to);
    let own = host.control.state().node(name).and_then(NodeRecord::member);
    if own.is_some() && found != own {
        return Err(TaskError::WrongMemberAfterMove { paths: relocation.to.clone() });
    }
    Ok(match archived.first() {
        Some(path) => {
            format!(
                "moved the data to {}; the original is archived in {}",
                relocation.to,
                path.display()
            )
        }
        None => format!("moved the data to {}", relocation.to),
    })
}

fn note(host: &Host, name: &str, relocation: &Relocation, path: &Path) {
    let note = Note {
        at_ms: base::unix_ms(host.settings.clock.wall()),
        node: name.to_owned(),
        from: relocation.from.data_dir.display().to_string(),
        reason: format!("the data was moved to {}", relocation.to),
        ..Note::default()
    };
    leave_note(&*host.settings.disk, path, note);
}
