//! The progress of `offboard`, in the PKI directory. Only this directory can finish the run, because
//! it has the new credentials.

pub mod old_store;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use disk::Disk;
use host::problem::{Problem, ProblemCode};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use spec::ClusterSpec;

use crate::{
    host_files::{HostFiles, read_file, write_file},
    outcome::{Failure, USAGE},
    provision::{enrol::tokens::shown, workstation::pki_of},
};

const FILE: &str = "offboarding.json";
const VERSION: u32 = 1;

/// The stages in their order. No secret is created before the access has ended, and none is stored
/// before the keys that encrypt it are replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    AwaitAccess,
    CreateKey,
    AwaitKey,
    ReplaceKeys,
    ReplaceStoreCredentials,
    Reissue,
    AwaitClients,
    Retire,
    BackUp,
    Drill,
    Finished,
}

impl Stage {
    #[must_use]
    pub const fn next(self) -> Self {
        match self {
            Self::AwaitAccess => Self::CreateKey,
            Self::CreateKey => Self::AwaitKey,
            Self::AwaitKey => Self::ReplaceKeys,
            Self::ReplaceKeys => Self::ReplaceStoreCredentials,
            Self::ReplaceStoreCredentials => Self::Reissue,
            Self::Reissue => Self::AwaitClients,
            Self::AwaitClients => Self::Retire,
            Self::Retire => Self::BackUp,
            Self::BackUp => Self::Drill,
            Self::Drill | Self::Finished => Self::Finished,
        }
    }

    /// The stage after the operator has confirmed `done`. A repeated confirmation changes nothing.
    pub fn confirm(self, done: Self) -> Result<Self, Failure> {
        if done > self {
            let text = "the run has not reached that step, so nothing was changed\nRun the command without --done to see the next one";
            return Err(Failure::new(USAGE, text));
        }
        Ok(if done == self { self.next() } else { self })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Offboarding {
    version: u32,
    /// The person who leaves. `None` if only the secrets are replaced.
    pub name: Option<String>,
    pub stage: Stage,
    /// The file of the new offline key, and its public key.
    pub key: Option<(PathBuf, String)>,
    /// The fingerprints of the CAs to replace.
    pub authorities: Vec<String>,
    /// The users whose generated passwords are replaced.
    pub users: Vec<String>,
    /// Why the old store credentials could not be tested.
    pub untested: Option<String>,
    /// The digest of each password file that the operator must change, by its path on the hosts.
    passwords: BTreeMap<PathBuf, String>,
}

impl Offboarding {
    pub const fn new(name: Option<String>) -> Self {
        Self {
            version: VERSION,
            name,
            stage: Stage::AwaitAccess,
            key: None,
            authorities: Vec::new(),
            users: Vec::new(),
            untested: None,
            passwords: BTreeMap::new(),
        }
    }

    pub fn read(pki: &Path, disk: &dyn Disk) -> Result<Option<Self>, Failure> {
        let file = pki.join(FILE);
        let Some(json) = read_file(disk, &file)? else { return Ok(None) };
        let record = serde_json::from_slice::<Self>(&json).ok().filter(|it| it.version == VERSION);
        record.map(Some).ok_or_else(|| {
            Failure::failed(format!(
                "{} is damaged or was written by a newer etcd-manager. Delete it to start `offboard` again",
                shown(&file)
            ))
        })
    }

    /// Removes the record of a finished run.
    pub fn save(&self, pki: &Path, disk: &dyn Disk) -> Result<(), Failure> {
        if self.stage == Stage::Finished {
            return Ok(disk.remove_file(&pki.join(FILE))?);
        }
        let json = serde_json::to_vec_pretty(self).map_err(io::Error::from)?;
        Ok(write_file(disk, &pki.join(FILE), &json)?)
    }

    /// The command without options.
    pub fn command(&self) -> String {
        let name = self.name.as_deref().map(|it| format!(" {}", base::shell::word(it)));
        format!("etcd-manager offboard{}", name.unwrap_or_default())
    }

    pub fn note_passwords(&mut self, spec: &ClusterSpec, pki: &Path, disk: &dyn Disk) {
        let files = spec.password_files().into_values();
        self.passwords =
            files.filter_map(|it| Some((it.clone(), digest(it, spec, pki, disk)?))).collect();
    }

    /// Whether this machine's copy of a password file is known to have its old content.
    pub fn has_old_password(
        &self,
        file: &Path,
        spec: &ClusterSpec,
        pki: &Path,
        disk: &dyn Disk,
    ) -> bool {
        self.passwords
            .get(file)
            .is_some_and(|old| Some(old) == digest(file, spec, pki, disk).as_ref())
    }
}

fn digest(file: &Path, spec: &ClusterSpec, pki: &Path, disk: &dyn Disk) -> Option<String> {
    let content = read_file(disk, &HostFiles::of(pki).source(spec, file)).ok()??;
    Some(base::hex(&Sha256::digest(content)))
}

/// The warning of `status` about an unfinished run in the directory of this spec file.
pub fn problem(file: &Path, disk: &dyn Disk) -> Option<Problem> {
    // A pipe cannot be read a second time.
    let spec = spec::load_despite_errors(Some(file).filter(|it| it.is_file())?).ok()?;
    let record = Offboarding::read(&pki_of(&spec).ok()?, disk).ok()??;
    let whose = record.name.as_ref().map_or_default(|name| format!(" of {name}"));
    let what = if record.stage > Stage::BackUp {
        "no drill has tested the new secrets"
    } else {
        "old secrets still work"
    };
    let text = format!("the offboarding{whose} is unfinished, so {what}");
    let advice = format!("Run `{}` to see the next step", record.command());
    Some(Problem::of_cluster(ProblemCode::OffboardingUnfinished, text).advising(advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_a_release_is_read() {
        let golden =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/compat/testdata/f80feda");
        let record = Offboarding::read(&golden, &disk::RealDisk).unwrap().unwrap();
        assert_eq!((record.name.as_deref(), record.stage), (Some("former"), Stage::AwaitAccess));
    }

    #[test]
    fn only_the_awaited_step_can_be_confirmed() {
        assert_eq!(Stage::AwaitAccess.confirm(Stage::AwaitAccess), Ok(Stage::CreateKey));
        assert_eq!(Stage::AwaitClients.confirm(Stage::AwaitKey), Ok(Stage::AwaitClients));
        for early in [Stage::AwaitAccess, Stage::CreateKey] {
            assert_eq!(early.confirm(Stage::AwaitKey).unwrap_err().code, USAGE);
        }
    }
}
