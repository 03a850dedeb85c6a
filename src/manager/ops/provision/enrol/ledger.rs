//! The record of each host's join tokens, in the PKI directory.

use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use agent::enrol::{Secret, Token, protocol::Application};
use disk::Disk;
use pki::store::is_keyless;
use serde::{Deserialize, Serialize};
use spec::{ClusterSpec, tls::bare};

use crate::{
    connect::{self, HeldSpec, context, options::TlsOptions},
    outcome::Failure,
};

const RECORDS: &str = "enrolment";
const TOKENS: &str = "tokens";
const VERSION: u32 = 1;

/// The tokens that were created for one host.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    version: u32,
    /// Whether the host has ever been enrolled.
    pub was_enrolled: bool,
    /// The serial number of the issuer with which the host was last seen.
    pub issuer: Option<String>,
    open: Vec<OpenToken>,
    /// The IDs of the tokens that an enrolment made useless.
    used: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OpenToken {
    secret: Secret,
    expires: u64,
    replaces: Option<String>,
}

/// The reason why a host's application is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("it joined with the token of another host")]
    OtherHost,
    #[error("its token has already been used")]
    Used,
    #[error("its token has expired")]
    Expired,
    #[error("its token was not created in this PKI directory")]
    Unknown,
    #[error("it cannot prove that it holds its token")]
    BadProof,
}

impl Record {
    pub fn add(&mut self, token: &Token) {
        let Token { secret, expires, replaces, .. } = token.clone();
        self.open.push(OpenToken { secret, expires, replaces });
    }

    /// Whether an open token was created to replace this issuer.
    pub fn replaces(&self, issuer: &String) -> bool {
        self.open.iter().any(|open| open.replaces.as_ref() == Some(issuer))
    }

    pub(crate) fn has_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Whether the host can still enrol with this token.
    pub fn is_usable(&self, token: &Token, now: SystemTime) -> bool {
        now <= token.expires_at() && self.open.iter().any(|open| open.secret == token.secret)
    }

    /// Decides whether the applicant at the address of `host` gets that host's certificate.
    pub fn verify(
        &self,
        host: &str,
        application: &Application,
        now: SystemTime,
    ) -> Result<(), Rejection> {
        if application.host != host {
            return Err(Rejection::OtherHost);
        }
        if self.used.contains(&application.token) {
            return Err(Rejection::Used);
        }
        let open = self.open.iter().find(|open| open.secret.id() == application.token);
        let open = open.ok_or(Rejection::Unknown)?;
        if !open.secret.accepts(host, &application.request, &application.proof) {
            return Err(Rejection::BadProof);
        }
        if now.duration_since(UNIX_EPOCH).is_ok_and(|it| it > Duration::from_secs(open.expires)) {
            return Err(Rejection::Expired);
        }
        Ok(())
    }

    /// Records that the host is enrolled, and forgets the secrets of all its tokens.
    pub(crate) fn close(&mut self) {
        self.was_enrolled = true;
        self.used.extend(self.open.drain(..).map(|open| open.secret.id()));
    }
}

pub(crate) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// The records in one PKI directory. Writers hold that directory's lock.
#[derive(Debug, Clone)]
pub struct Ledger {
    pub pki: PathBuf,
}

impl Ledger {
    /// Finds the cluster's PKI directory. Returns `None` if the CA is not on this machine.
    pub fn find(spec: &ClusterSpec) -> Result<Option<Self>, Failure> {
        let has_ca = |pki: &PathBuf| pki.join("ca").is_dir();

        if spec.pki.is_none() {
            return Ok(Self::of_agents(spec));
        }
        let of_context =
            context::for_cluster(&HeldSpec::of(spec, 0))?.and_then(|context| context.pki);
        let candidates = [of_context, Some(spec.source.with_file_name("pki")), spec.pki.clone()];
        let found = candidates.into_iter().flatten().filter(has_ca).map(|pki| Self { pki });
        Ok(found.min_by_key(|ledger| !ledger.is_in_use()))
    }

    /// The directory of a CA that secures only the agents, as `adopt --ssh` creates it.
    pub(super) fn of_agents(spec: &ClusterSpec) -> Option<Self> {
        let context = connect::context_of(spec, &TlsOptions::default()).ok()??;
        // A colleague's context does not name the directory that `--offline-key` fills.
        let fetched = Some(spec.source.with_file_name("pki")).filter(|it| is_keyless(it));
        let ledger = Self { pki: context.pki.or(fetched)? };
        let has_ca = ledger.pki.join("ca").is_dir();
        (spec.pki.is_none() && has_ca && ledger.is_in_use()).then_some(ledger)
    }

    /// Whether any token was ever created in this directory.
    pub(crate) fn is_in_use(&self) -> bool {
        self.pki.join(RECORDS).is_dir()
    }

    /// Reads a host's record. Returns `None` if it never had a token.
    pub fn read(&self, disk: &dyn Disk, host: &str) -> Result<Option<Record>, Failure> {
        let file = self.record_file(host);
        let bytes = match disk::read(disk, &file) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => {
                return Err(Failure::failed(format!("cannot read {}: {error}", file.display())));
            }
        };
        // The parser's message could quote a secret.
        let record = serde_json::from_slice::<Record>(&bytes).ok();
        let unusable = || {
            Failure::failed(format!(
                "{} is damaged or was written by a newer etcd-manager. Remove it; if {host} is \
                 not enrolled yet, then run `etcd-manager token {host}`",
                file.display()
            ))
        };
        record.filter(|record| record.version == VERSION).ok_or_else(unusable).map(Some)
    }

    pub fn update(
        &self,
        disk: &dyn Disk,
        host: &str,
        change: impl FnOnce(&mut Record),
    ) -> Result<(), Failure> {
        let mut record = self.read(disk, host)?.unwrap_or_default();
        change(&mut record);
        record.version = VERSION;
        let json = serde_json::to_vec_pretty(&record).map_err(io::Error::other)?;
        write(disk, &self.record_file(host), &json)
    }

    /// The file that holds the host's latest token.
    pub fn token_file(&self, host: &str) -> PathBuf {
        self.pki.join(TOKENS).join(format!("{}.token", bare(host)))
    }

    /// The token in the host's token file, if the host can still enrol with it.
    pub fn usable_token(&self, disk: &dyn Disk, host: &str, now: SystemTime) -> Option<Token> {
        let token = Token::parse(&disk::read(disk, &self.token_file(host)).ok()?).ok()?;
        self.read(disk, host).ok()??.is_usable(&token, now).then_some(token)
    }

    pub fn save_token(&self, disk: &dyn Disk, token: &Token) -> Result<(), Failure> {
        write(disk, &self.token_file(&token.host), format!("{}\n", token.text()).as_bytes())
    }

    fn record_file(&self, host: &str) -> PathBuf {
        self.pki.join(RECORDS).join(format!("{}.json", bare(host)))
    }
}

fn write(disk: &dyn Disk, file: &Path, content: &[u8]) -> Result<(), Failure> {
    let made = file.parent().map_or(Ok(()), |dir| disk.create_dir_all(dir));
    made.and_then(|()| disk::replace(disk, file, content))
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))
}

#[cfg(test)]
mod tests {

    use super::*;

    fn application(secret: &Secret) -> Application {
        let (host, request) = ("a".to_owned(), "key".to_owned());
        Application { token: secret.id(), proof: secret.prove(&host, &request), host, request }
    }

    #[test]
    fn only_an_open_unexpired_token_enrols_its_host_and_key() {
        let (first, second) = (Secret::generate(), Secret::generate());
        let open = [&first, &second].map(|it| OpenToken {
            secret: it.clone(),
            expires: 100,
            replaces: None,
        });
        let mut record = Record { open: open.into(), ..Record::default() };
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        assert_eq!(record.verify("a", &application(&first), at(100)), Ok(()));
        assert_eq!(record.verify("a", &application(&second), at(100)), Ok(()));
        assert_eq!(record.verify("a", &application(&first), at(101)), Err(Rejection::Expired));
        assert_eq!(record.verify("b", &application(&first), at(1)), Err(Rejection::OtherHost));
        let unknown = application(&Secret::generate());
        assert_eq!(record.verify("a", &unknown, at(1)), Err(Rejection::Unknown));
        let other_key = Application { request: "other key".to_owned(), ..application(&first) };
        assert_eq!(record.verify("a", &other_key, at(1)), Err(Rejection::BadProof));
        record.close();
        assert!(record.was_enrolled && !record.has_open());
        assert_eq!(record.verify("a", &application(&first), at(1)), Err(Rejection::Used));
        assert_eq!(record.verify("a", &application(&second), at(1)), Err(Rejection::Used));
    }
}
