//! Issues and renews the certificates of hosts and users. Existing certificates are kept unless
//! renewal is requested.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use spec::tls::{HOST_MARKER, HOSTS_DIR, bare};
use tls::{
    Certificate, CertificateFiles, Role,
    authority::{Authority, LEAF_LIFETIME, LOOPBACK, Purpose, Request},
    issuer::{DEFAULT_LIFETIME, ISSUER_FILE},
};

use crate::{
    issuers::has_issuer,
    store::{Holder, IssueRequest, PEOPLE, PkiError, Store, leaf},
};

/// The etcd user that the manager acts as when authentication is enabled.
const ROOT: &str = "root";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IssueResult {
    Made,
    /// A suitable certificate already existed.
    Kept,
    Renewed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedFile {
    /// The certificate file. Its key is in the same directory.
    pub file: PathBuf,
    pub result: IssueResult,
}

impl Store {
    /// Issues all certificates of one host or user. Idempotent.
    ///
    /// # Errors
    /// There is no CA, the name is invalid, or an existing certificate does not match the request.
    /// Nothing is issued in these cases.
    pub fn issue(&self, requested: &IssueRequest) -> Result<Vec<IssuedFile>, PkiError> {
        let name = bare(&requested.name);
        check_name(name, requested)?;
        // Older versions of Go take the common name for a host name.
        if requested.holder != Holder::Host
            && name.trim_end_matches('.').eq_ignore_ascii_case(HOST_MARKER)
        {
            return Err(PkiError::Refused(format!(
                "the name {name} is reserved for the hosts' certificates; choose another"
            )));
        }
        let authority = self.signing_authority()?;
        let kind = if requested.holder == Holder::Host { HOSTS_DIR } else { PEOPLE };
        let dir = format!("{kind}/{name}");
        let path = self.dir.join(&dir);
        let person = self.dir.join(PEOPLE).join(name);
        if requested.holder == Holder::Host && !self.exists(&path)? && self.exists(&person)? {
            return Err(PkiError::Refused(format!(
                "{name} already has a user certificate ({}); pass --for operator, reader or client",
                person.display()
            )));
        }
        let desired = requests(requested, name);
        for (stem, request) in &desired {
            self.check_kept(&path.join(format!("{stem}.pem")), request, requested)?;
        }
        let made = self.disk.create_dir_all(&path);
        made.map_err(|source| PkiError::Disk { path: path.clone(), source })?;
        let mut done = Vec::new();
        for (stem, request) in desired {
            done.push(self.issue_one(&authority, &dir, stem, request, requested.renew)?);
        }
        self.put_if_other(&path.join(spec::tls::BUNDLE_FILE), &self.trusted()?)?;
        Ok(done)
    }

    /// Whether this user's current certificate has the operator role.
    pub fn is_operator(&self, name: &str) -> bool {
        let file = self.dir.join(PEOPLE).join(bare(name)).join("client.pem");
        leaf(&file).is_ok_and(|certificate| certificate.role() == Some(Role::Operator))
    }

    /// Like [`Store::issue`] for a host. A host that has an issuer keeps one, and with `renewal`,
    /// the spec's lifetime, a new host gets one.
    pub fn issue_host(
        &self,
        requested: &IssueRequest,
        renewal: Option<Duration>,
    ) -> Result<Vec<IssuedFile>, PkiError> {
        let name = bare(&requested.name);
        check_name(name, requested)?;
        let dir = self.dir.join(HOSTS_DIR).join(name);
        let is_there = self.exists(&dir.join("agent.pem"))?;
        let is_person = self.exists(&self.dir.join(PEOPLE).join(name))?;
        let gets_one = renewal.is_some() && !is_person && (requested.renew || !is_there);
        if !has_issuer(&dir) && !gets_one {
            return self.issue(requested);
        }
        let file = dir.join(ISSUER_FILE);
        if is_there && !requested.renew {
            let (_, agent) = &requests(requested, name)[0];
            self.check_kept(&dir.join("agent.pem"), agent, requested)?;
            return Ok(vec![IssuedFile { file, result: IssueResult::Kept }]);
        }
        self.create_issuer(name, &requested.hosts, renewal.unwrap_or(DEFAULT_LIFETIME))?;
        let result = if is_there { IssueResult::Renewed } else { IssueResult::Made };
        Ok(vec![IssuedFile { file, result }])
    }

    /// Fails if an existing certificate would be kept but does not match the request.
    fn check_kept(
        &self,
        file: &Path,
        request: &Request,
        requested: &IssueRequest,
    ) -> Result<(), PkiError> {
        if requested.renew || !self.exists(file)? {
            return Ok(());
        }
        let certificate = leaf(file)?;
        let names = certificate.names();
        let lacking = request.hosts.iter().find(|host| !names.contains(host));
        let (lacks, what) = match lacking {
            Some(host) => (true, format!("is not valid for {host}")),
            None if self.ledger()?.is_revoked(&certificate) => (true, "is revoked".to_owned()),
            None => (
                purpose_of(&certificate, &stem_of(file)) != request.purpose
                    || certificate.common_name.is_empty() != request.common_name.is_empty(),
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
        dir: &str,
        stem: &str,
        mut request: Request,
        renew: bool,
    ) -> Result<IssuedFile, PkiError> {
        let (file, key) = pair(&self.dir.join(dir), stem);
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
            // An orphaned key, perhaps from an interrupted run, is never overwritten.
            let label = format!("{}-{stem}-key", dir.replace('/', "-"));
            self.move_to_archive(&format!("{dir}/{stem}-key.pem"), &label)?;
        }
        self.sign(authority, &request, &self.dir.join(dir), stem)?;
        Ok(IssuedFile {
            file,
            result: if is_there { IssueResult::Renewed } else { IssueResult::Made },
        })
    }

    /// Whether a certificate should be renewed. An application's is due when the cluster warns about it.
    pub(crate) fn is_due(&self, file: &Path, certificate: &Certificate) -> bool {
        certificate.is_near_expiry(self.now)
            || file.starts_with(self.dir.join(PEOPLE))
                && crate::ledger::describe(certificate, "").is_due(base::unix_ms(self.now))
    }

    /// The certificates that have expired, expire soon, or do not match their key after an
    /// interrupted run.
    pub fn expiring(&self) -> Result<Vec<PathBuf>, PkiError> {
        let mut due = Vec::new();
        // Agents renew the certificates of an issuer.
        for dir in self.holder_dirs()?.into_iter().filter(|dir| !has_issuer(dir)) {
            for file in self.leaves(&dir)? {
                let is_due = self.is_due(&file, &leaf(&file)?);
                let (certificate, key) = pair(&dir, &stem_of(&file));
                if is_due || !tls::is_pair(&CertificateFiles { certificate, key }) {
                    due.push(file);
                }
            }
        }
        Ok(due)
    }

    /// Reissues a certificate with the same holder and names. Without `lifetime`, it keeps its previous
    /// validity period.
    pub fn renew(&self, file: &Path, lifetime: Option<Duration>) -> Result<IssuedFile, PkiError> {
        self.issue_again(&self.signing_authority()?, file, lifetime)?;
        Ok(IssuedFile { file: file.to_owned(), result: IssueResult::Renewed })
    }

    /// Replaces a certificate and its key, keeping the holder and names.
    pub(crate) fn issue_again(
        &self,
        authority: &Authority,
        file: &Path,
        lifetime: Option<Duration>,
    ) -> Result<(), PkiError> {
        let (certificate, stem) = (leaf(file)?, stem_of(file));
        let request = Request {
            common_name: certificate.common_name.clone(),
            hosts: certificate.names(),
            purpose: purpose_of(&certificate, &stem),
            lifetime: lifetime.unwrap_or_else(|| certificate.lifetime()),
        };
        self.sign(authority, &request, file.parent().unwrap_or(&self.dir), &stem)
    }

    /// Issues a certificate, records it, and writes it to its holder's directory.
    fn sign(
        &self,
        authority: &Authority,
        request: &Request,
        dir: &Path,
        stem: &str,
    ) -> Result<(), PkiError> {
        let issued = authority.issue(request, self.now)?;
        let holder = dir.file_name().unwrap_or_default().to_string_lossy();
        let is_host = dir.parent().is_some_and(|parent| parent.ends_with(HOSTS_DIR));
        self.record(&issued.certificate, &holder, is_host)?;
        let (file, key) = pair(dir, stem);
        Ok(issued.save(&*self.disk, &file, &key)?)
    }

    /// The distinct directories that contain these files.
    pub fn dirs_of(&self, files: &[IssuedFile]) -> BTreeSet<HolderDir> {
        let dir = |issued: &IssuedFile| {
            let path = issued.file.parent()?.to_owned();
            let name = path.file_name()?.to_string_lossy().into_owned();
            let is_host = path.parent() == Some(&self.dir.join(HOSTS_DIR));
            Some(HolderDir { path, name, is_host })
        };
        files.iter().filter_map(dir).collect()
    }

    /// A warning if the CA expires before a certificate issued now would.
    pub fn authority_warning(&self) -> Result<Option<String>, PkiError> {
        let file = self.authority_file();
        let authority = leaf(&file)?;
        let days = authority.days_left(self.now);
        // With enrolled hosts, the offline phases are refused until the CA has expired.
        let is_online = self.now <= authority.not_after && self.any_enrolled()?.is_some();
        let phase = if is_online { "" } else { " trust" };
        Ok((authority.not_after < self.now + LEAF_LIFETIME).then(|| {
            format!(
                "warning: the CA in {} expires in {days} days, which invalidates every \
                 certificate that it signed. Run `etcd-manager pki rotate{phase}` to start \
                 replacing it",
                file.display()
            )
        }))
    }
}

/// The paths of a certificate and its key.
pub fn pair(dir: &Path, stem: &str) -> (PathBuf, PathBuf) {
    (dir.join(format!("{stem}.pem")), dir.join(format!("{stem}-key.pem")))
}

pub(crate) fn stem_of(file: &Path) -> String {
    file.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}

/// Infers a certificate's purpose from its role, or else from its file name.
pub(crate) fn purpose_of(certificate: &Certificate, stem: &str) -> Purpose {
    match (certificate.role(), certificate.host(), stem) {
        (Some(Role::Agent), Some(host), _) => Purpose::Agent(host.to_owned()),
        (Some(role), ..) => Purpose::Person(role),
        (None, _, "peer") => Purpose::Peer,
        (None, _, "server") => Purpose::Server,
        (None, ..) => Purpose::Client,
    }
}

fn requests(requested: &IssueRequest, name: &str) -> Vec<(&'static str, Request)> {
    let request = |common_name: &str, hosts: &[String], purpose| Request {
        common_name: common_name.to_owned(),
        hosts: hosts.to_vec(),
        purpose,
        lifetime: requested.lifetime,
    };
    let person = |purpose| vec![("client", request(name, &[], purpose))];
    match requested.holder {
        Holder::Operator => person(Purpose::Person(Role::Operator)),
        Holder::Reader => person(Purpose::Person(Role::Reader)),
        Holder::Client => person(Purpose::Client),
        Holder::AnonymousClient => vec![("client", request("", &[], Purpose::Client))],
        Holder::Host => {
            let mut hosts: Vec<String> = vec![name.to_owned()];
            let more = requested.hosts.iter().map(|host| bare(host));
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

/// Validates a name for use as a directory name and in a certificate.
fn check_name(name: &str, requested: &IssueRequest) -> Result<(), PkiError> {
    if spec::accounts::is_holder_name(name)
        && (requested.holder != Holder::Host || !name.contains('@'))
    {
        return Ok(());
    }
    Err(PkiError::Refused(format!(
        "invalid name {name:?}: use a host from the spec, or letters, digits, `.`, `_` and `-`. A user's name may also contain `@`"
    )))
}

/// A directory that the operator must copy to a host or user.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HolderDir {
    pub path: PathBuf,
    /// The host or user.
    pub name: String,
    pub is_host: bool,
}
