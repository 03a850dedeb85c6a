//! Issues what a host or a person carries, and issues again what ends soon. What is there stays, unless it is to be renewed.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use spec::tls::{HOSTS_DIR, bare};
use tls::{
    Certificate, CertificateFiles, Role,
    authority::{self, Authority, LEAF_LIFE, Purpose, Request},
};

use crate::pki::folder::{Holder, IssueRequest, PEOPLE, PkiError, Store, leaf};

/// Names that every host has for itself.
const LOOPBACK: [&str; 3] = ["127.0.0.1", "::1", "localhost"];
/// The etcd user that may do everything, by which the manager changes members where auth is on.
const ROOT: &str = "root";

/// What became of one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IssueResult {
    /// It was not there.
    Made,
    /// It was there and is good.
    Kept,
    /// It was there and was replaced.
    Renewed,
}

/// One certificate of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IssuedFile {
    /// The certificate; its key lies beside it.
    pub file: PathBuf,
    /// What was done.
    pub result: IssueResult,
}

impl Store {
    /// Issues all certificates of one host or person. May be run again at any time.
    ///
    /// # Errors
    /// There is no authority, a name is none, or what is there lacks a name (then nothing was issued).
    pub(crate) fn issue(&self, asked: &IssueRequest) -> Result<Vec<IssuedFile>, PkiError> {
        let name = bare(&asked.name);
        check_name(name)?;
        let authority = self.signing_authority()?;
        let kind = if asked.holder == Holder::Host { HOSTS_DIR } else { PEOPLE };
        let folder = format!("{kind}/{name}");
        let path = self.dir.join(&folder);
        let person = self.dir.join(PEOPLE).join(name);
        if asked.holder == Holder::Host && !self.exists(&path)? && self.exists(&person)? {
            return Err(PkiError::Refused(format!(
                "{name} already has a user certificate ({}); pass --for operator, reader or client",
                person.display()
            )));
        }
        let wanted = requests(asked, name);
        for (stem, request) in &wanted {
            self.check_kept(&path.join(format!("{stem}.pem")), request, asked)?;
        }
        let made = self.disk.create_dir_all(&path);
        made.map_err(|source| PkiError::Disk { path: path.clone(), source })?;
        let mut done = Vec::new();
        for (stem, request) in wanted {
            done.push(self.issue_one(&authority, &folder, stem, request, asked.renew)?);
        }
        self.put_if_other(&path.join(spec::tls::BUNDLE_FILE), &self.trusted()?)?;
        Ok(done)
    }

    /// Nothing is issued if one of those that stay is not what was asked for.
    fn check_kept(
        &self,
        file: &Path,
        request: &Request,
        asked: &IssueRequest,
    ) -> Result<(), PkiError> {
        if asked.renew || !self.exists(file)? {
            return Ok(());
        }
        let certificate = leaf(file)?;
        let names = certificate.names();
        let lacking = request.hosts.iter().find(|host| !names.contains(host));
        let (lacks, what) = match lacking {
            Some(host) => (true, format!("is not valid for {host}")),
            None => (
                purpose_of(&certificate, &stem_of(file)) != request.purpose,
                format!("is of a different kind ({})", certificate.subject),
            ),
        };
        if !lacks {
            return Ok(());
        }
        Err(PkiError::Refused(format!(
            "{} already exists and {what}; pass --renew to reissue it with a new key",
            file.display()
        )))
    }

    fn issue_one(
        &self,
        authority: &Authority,
        folder: &str,
        stem: &str,
        mut request: Request,
        renew: bool,
    ) -> Result<IssuedFile, PkiError> {
        let (file, key) = pair(&self.dir.join(folder), stem);
        let is_there = self.exists(&file)?;
        if is_there && !renew && self.exists(&key)? {
            return Ok(IssuedFile { file, result: IssueResult::Kept });
        }
        if is_there && !renew {
            return Err(PkiError::Refused(format!(
                "{} exists but its key is missing; pass --renew to reissue both",
                file.display()
            )));
        }
        if is_there {
            for host in leaf(&file)?.names() {
                if !request.hosts.contains(&host) {
                    request.hosts.push(host);
                }
            }
        } else if self.exists(&key)? {
            // Left by a run that was cut off, or somebody's: never overwritten.
            let label = format!("{}-{stem}-key", folder.replace('/', "-"));
            self.put_away(&format!("{folder}/{stem}-key.pem"), &label)?;
        }
        authority.issue(&request, self.now)?.save(&*self.disk, &file, &key)?;
        Ok(IssuedFile {
            file,
            result: if is_there { IssueResult::Renewed } else { IssueResult::Made },
        })
    }

    /// The certificates that have expired or will soon, and those without their key, as a run that was cut off leaves them.
    ///
    /// # Errors
    /// One of all files cannot be read.
    pub(crate) fn expiring(&self) -> Result<Vec<PathBuf>, PkiError> {
        let mut due = Vec::new();
        for folder in self.carried()? {
            for file in self.leaves(&folder)? {
                let is_due = leaf(&file)?.is_near_expiry(self.now);
                let (certificate, key) = pair(&folder, &stem_of(&file));
                if is_due || !tls::is_pair(&CertificateFiles { certificate, key }) {
                    due.push(file);
                }
            }
        }
        Ok(due)
    }

    /// Issues one again, as it was. `life` is its own from now on, or stays what it was.
    ///
    /// # Errors
    /// There is no authority, or a file cannot be read or written.
    pub(crate) fn renew(
        &self,
        file: &Path,
        life: Option<Duration>,
    ) -> Result<IssuedFile, PkiError> {
        self.issue_again(&self.signing_authority()?, file, life)?;
        Ok(IssuedFile { file: file.to_owned(), result: IssueResult::Renewed })
    }

    /// A new pair in the place of one, for the same holder and names.
    pub(crate) fn issue_again(
        &self,
        authority: &Authority,
        file: &Path,
        life: Option<Duration>,
    ) -> Result<(), PkiError> {
        let (certificate, stem) = (leaf(file)?, stem_of(file));
        let before = certificate.not_after.duration_since(certificate.not_before);
        let before = before.unwrap_or_default().saturating_sub(authority::BACKDATED);
        let request = Request {
            common_name: certificate.common_name.clone(),
            hosts: certificate.names(),
            purpose: purpose_of(&certificate, &stem),
            life: life.unwrap_or(before),
        };
        let (file, key) = pair(file.parent().unwrap_or(&self.dir), &stem);
        authority.issue(&request, self.now)?.save(&*self.disk, &file, &key)?;
        Ok(())
    }

    /// The folders of these files, each once.
    pub(crate) fn folders_of(&self, files: &[IssuedFile]) -> BTreeSet<CarriedFolder> {
        let folder = |issued: &IssuedFile| {
            let path = issued.file.parent()?.to_owned();
            let name = path.file_name()?.to_string_lossy().into_owned();
            let is_host = path.parent() == Some(&self.dir.join(HOSTS_DIR));
            Some(CarriedFolder { path, name, is_host })
        };
        files.iter().filter_map(folder).collect()
    }

    /// That the authority itself ends before what it signs now, and what to do.
    ///
    /// # Errors
    /// There is none, or it cannot be read.
    pub(crate) fn authority_warning(&self) -> Result<Option<String>, PkiError> {
        let file = self.authority_file();
        let authority = leaf(&file)?;
        let days = authority.days_left(self.now);
        Ok((authority.not_after < self.now + LEAF_LIFE).then(|| {
            format!(
                "warning: the CA in {} expires in {days} days, which invalidates every \
                 certificate that it signed. Run `etcd-manager pki rotate trust` to start \
                 replacing it",
                file.display()
            )
        }))
    }
}

/// Certificate and key of a folder.
pub(crate) fn pair(folder: &Path, stem: &str) -> (PathBuf, PathBuf) {
    (folder.join(format!("{stem}.pem")), folder.join(format!("{stem}-key.pem")))
}

pub(crate) fn stem_of(file: &Path) -> String {
    file.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}

/// What a certificate was issued for: its role says it, or its file's name.
pub(crate) fn purpose_of(certificate: &Certificate, stem: &str) -> Purpose {
    match (certificate.role(), certificate.host(), stem) {
        (Some(Role::Agent), Some(host), _) => Purpose::Agent(host.to_owned()),
        (Some(role), ..) => Purpose::Person(role),
        (None, _, "peer") => Purpose::Peer,
        (None, _, "server") => Purpose::Server,
        (None, ..) => Purpose::Client,
    }
}

fn requests(asked: &IssueRequest, name: &str) -> Vec<(&'static str, Request)> {
    let request = |common_name: &str, hosts: &[String], purpose| Request {
        common_name: common_name.to_owned(),
        hosts: hosts.to_vec(),
        purpose,
        life: asked.life,
    };
    let person = |purpose| vec![("client", request(name, &[], purpose))];
    match asked.holder {
        Holder::Operator => person(Purpose::Person(Role::Operator)),
        Holder::Reader => person(Purpose::Person(Role::Reader)),
        Holder::Client => person(Purpose::Client),
        Holder::Host => {
            let mut hosts: Vec<String> = vec![name.to_owned()];
            let more = asked.hosts.iter().map(|host| bare(host));
            for host in more.chain(LOOPBACK) {
                if !hosts.iter().any(|known| known == host) {
                    hosts.push(host.to_owned());
                }
            }
            vec![
                ("agent", request(name, &hosts, Purpose::Agent(name.to_owned()))),
                ("server", request(name, &hosts, Purpose::Server)),
                ("peer", request(name, &hosts, Purpose::Peer)),
                ("client", request(ROOT, &[], Purpose::Client)),
            ]
        }
    }
}

/// It becomes a folder's name and part of a certificate.
fn check_name(name: &str) -> Result<(), PkiError> {
    let legal = name.starts_with(|c: char| c.is_ascii_alphanumeric() || c == ':')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || ['.', '_', '-', ':'].contains(&c))
        && name.len() <= 253;
    if legal {
        return Ok(());
    }
    Err(PkiError::Refused(format!(
        "invalid name {name:?}: use a host from the spec, or letters, digits, `.`, `_` and `-`"
    )))
}

/// A folder that belongs on another machine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CarriedFolder {
    /// Where it is here.
    pub path: PathBuf,
    /// The host or person.
    pub name: String,
    /// Which of both.
    pub is_host: bool,
}
