//! Copies the programs out of a private directory, and repairs a service that runs them from one.

use std::{
    fs,
    path::{Path, PathBuf},
};

use disk::Disk;

use super::{
    location::{self, COPY},
    system::{self, Service, cannot},
};
use crate::{
    environment::installed_etcdctl,
    outcome::{Failure, REFUSED},
};

/// The service's program, and the changes that it needs.
pub(super) struct Placement {
    pub(super) service: Service,
    pub(super) program: String,
    /// The unsuitable program that the installed service has.
    replaced: Option<String>,
    copies: Vec<(PathBuf, Vec<u8>)>,
}

impl Placement {
    /// Changes nothing. `manager` is the running program.
    pub(super) fn plan(service: Service, manager: &Path) -> Result<Self, Failure> {
        let is_suitable = |path: &Path| location::is_suitable(path, service != Service::Sysvinit);
        let text = service.installed().and_then(|file| disk::read_small_text(file).ok());
        let present = text.as_deref().and_then(location::program_in);
        // Repeating `join` does not move a service that works.
        let stays =
            |path: &Path| is_suitable(path) || (path == manager && location::is_reachable(path));
        let mut plan =
            Self { service, program: COPY.to_owned(), replaced: None, copies: Vec::new() };
        if let Some(program) =
            present.filter(|it| stays(Path::new(it)) || !service.files()[0].exists())
        {
            return Ok(Self { program: program.to_owned(), ..plan });
        }
        plan.replaced = present.map(str::to_owned);
        // A handwritten service may not show its program.
        if is_suitable(manager) || (text.is_some() && present.is_none()) {
            return Ok(Self { program: system::plain(manager)?.to_owned(), ..plan });
        }
        Ok(Self { copies: copies(manager)?, ..plan })
    }

    /// Returns whether anything changed, so that the agent must restart.
    pub(super) fn apply(&self, disk: &dyn Disk) -> Result<bool, Failure> {
        for (path, bytes) in &self.copies {
            system::write_bytes(disk, path, bytes, 0o755)?;
        }
        let Some(replaced) = &self.replaced else { return Ok(!self.copies.is_empty()) };
        // The agent's own file comes last, so that an interrupted run resumes.
        for file in self.service.files().iter().rev() {
            let before = system::read(file)?.unwrap_or_default();
            let after = location::relocate(&before, replaced, &self.program);
            if after != before {
                system::write(disk, file, &after, 0o644)?;
            }
        }
        Ok(true)
    }
}

/// The files to create. Another build is never overwritten.
fn copies(manager: &Path) -> Result<Vec<(PathBuf, Vec<u8>)>, Failure> {
    let mut files = vec![
        (manager.with_file_name("etcd-node"), "/usr/local/bin/etcd-node"),
        (manager.to_owned(), COPY),
    ];
    files.extend(installed_etcdctl(manager).map(|it| (it, "/usr/local/lib/etcd-manager/etcdctl")));
    let mut missing = Vec::new();
    for (source, target) in files {
        let bytes = fs::read(&source).map_err(cannot("read", &source))?;
        match fs::read(target) {
            Ok(present) if present == bytes => {}
            Ok(_) => {
                let text = format!(
                    "the service needs a copy of {}, but {target} is another build\nRemove {target}, then run `join` again",
                    source.display()
                );
                return Err(Failure::new(REFUSED, text));
            }
            Err(_) => missing.push((PathBuf::from(target), bytes)),
        }
    }
    Ok(missing)
}
