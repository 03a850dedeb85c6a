//! CA rotation in three phases: trust both CAs, reissue all certificates, drop the old CA. Each
//! phase can be rerun after an interruption. The operator copies the files to the hosts between
//! phases.

use std::path::{Path, PathBuf};

use tls::authority::Authority;

use crate::{
    issue::{pair, stem_of},
    issuers::has_issuer,
    store::{AUTHORITY, NEXT, PkiError, Store, is_keyless, leaf},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationPhase {
    /// Creates a new CA and trusts it alongside the old one.
    Trust,
    /// Reissues all certificates with the new CA.
    Reissue,
    /// Stops trusting the old CA.
    Drop,
}

/// The progress of a rotation, as found on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub enum RotationState {
    #[serde(rename = "none")]
    Idle,
    /// Both CAs are trusted, and the old one signs.
    #[serde(rename = "trust")]
    Trusting,
    /// Both CAs are trusted, and the new one signs.
    #[serde(rename = "reissue")]
    Reissuing,
}

impl Store {
    /// Runs a phase and returns the files written. `distributed` is the operator's confirmation that
    /// every host has the previous phase's files.
    ///
    /// # Errors
    /// A phase that is out of order changes nothing. After any other error, run the phase again.
    pub fn rotate(
        &self,
        phase: RotationPhase,
        distributed: bool,
    ) -> Result<Vec<PathBuf>, PkiError> {
        let state = self.state()?;
        let refused = |text: &str| Err(PkiError::Refused(text.to_owned()));
        match (phase, state) {
            (RotationPhase::Trust, RotationState::Idle) => self.introduce(),
            (RotationPhase::Trust, RotationState::Trusting) => self.spread_trust(),
            (RotationPhase::Trust, RotationState::Reissuing) => refused(
                "a CA rotation is already in progress; finish it with `pki rotate reissue` and \
                 `pki rotate drop` first",
            ),
            (RotationPhase::Reissue, RotationState::Idle) => refused(
                "no CA rotation is in progress; start with `pki rotate trust`, and copy the new CA bundle to every host",
            ),
            (RotationPhase::Drop, RotationState::Trusting) => refused(
                "cannot drop the old CA: it still signs every certificate in use. Run `pki rotate reissue` first",
            ),
            // Completes an interrupted `drop`, if there was one.
            (RotationPhase::Drop, RotationState::Idle) => self.spread_trust(),
            (RotationPhase::Reissue, RotationState::Trusting) if !distributed => refused(
                "a host without the new CA bundle would reject the new certificates. Copy each \
                 directory's ca.pem to its host, then run `pki rotate reissue --distributed`",
            ),
            (RotationPhase::Drop, RotationState::Reissuing) if !distributed => refused(
                "a host that still uses an old certificate would be rejected. Copy the new \
                 certificates and keys to their hosts, then run `pki rotate drop --distributed`",
            ),
            (RotationPhase::Reissue, RotationState::Trusting) => {
                self.save_ledger_in(NEXT, &self.ledger()?)?;
                self.move_to_archive(AUTHORITY, AUTHORITY)?;
                self.rename(NEXT, AUTHORITY)?;
                self.reissue()
            }
            (RotationPhase::Reissue, RotationState::Reissuing) => self.reissue(),
            (RotationPhase::Drop, RotationState::Reissuing) => self.drop_older(),
        }
    }

    /// Refuses the offline phases if they would skip an enrolled host and so cut it off. After the
    /// CA has expired, they are the only way, and the hosts enrol again.
    pub fn check_offline_rotation(&self) -> Result<(), PkiError> {
        let Some(host) = self.any_enrolled()? else { return Ok(()) };
        if tls::authority::inspect(&self.authority_file())?.iter().any(|ca| ca.not_after < self.now)
        {
            return Ok(());
        }
        Err(PkiError::Refused(format!(
            "{host} keeps its own issuer, which the offline phases cannot replace. Run \
             `etcd-manager pki rotate` without a phase"
        )))
    }

    pub fn state(&self) -> Result<RotationState, PkiError> {
        Ok(if self.has_next()? {
            RotationState::Trusting
        } else if self.has_older()? {
            RotationState::Reissuing
        } else {
            RotationState::Idle
        })
    }

    fn has_older(&self) -> Result<bool, PkiError> {
        if is_keyless(&self.dir) {
            return Ok(tls::authority::inspect(&self.authority_file())?.len() > 1);
        }
        Ok(self.authority()?.older() > 0)
    }

    fn introduce(&self) -> Result<Vec<PathBuf>, PkiError> {
        let current = leaf(&self.dir.join(AUTHORITY).join(spec::tls::BUNDLE_FILE))?;
        let name = current.common_name.split(" CA ").next().unwrap_or("etcd").to_owned();
        let mut name = self.authority_name(&name);
        // The names of the two CAs must differ, and their timestamps have whole seconds.
        if current.common_name.starts_with(&name) {
            name = format!("{}+", current.common_name);
        }
        let next = self.authority()?.succeed(&name, self.now)?;
        self.record_authority(next.certificate())?;
        next.save(&*self.disk, &self.dir.join(NEXT))?;
        self.spread_trust()
    }

    /// Reissues every certificate that the current CA has not signed.
    fn reissue(&self) -> Result<Vec<PathBuf>, PkiError> {
        let authority = self.authority()?;
        let mut written = Vec::new();
        for dir in self.holder_dirs()? {
            if has_issuer(&dir) {
                if self.rotate_issuer(&dir)? {
                    written.extend(self.leaves(&dir)?);
                }
                continue;
            }
            for file in self.leaves(&dir)? {
                if !self.is_good(&authority, &dir, &file)? {
                    self.issue_again(&authority, &file, None)?;
                    written.push(file);
                }
            }
        }
        written.extend(self.spread_trust()?);
        Ok(written)
    }

    /// Whether a certificate is signed by the current CA and matches its key. An interrupted
    /// reissue can leave a new key with an old certificate.
    fn is_good(&self, authority: &Authority, dir: &Path, file: &Path) -> Result<bool, PkiError> {
        let (certificate, key) = pair(dir, &stem_of(file));
        if !tls::is_signed_by(&certificate, authority.certificate(), self.now)? {
            return Ok(false);
        }
        Ok(tls::is_pair(&tls::CertificateFiles { certificate, key }))
    }

    fn drop_older(&self) -> Result<Vec<PathBuf>, PkiError> {
        let mut authority = self.authority()?;
        for dir in self.holder_dirs()? {
            for file in self.leaves(&dir)? {
                if !self.is_good(&authority, &dir, &file)? {
                    return Err(PkiError::Refused(format!(
                        "{} is not signed by the new CA. Run `pki rotate reissue` again and copy \
                         the changed files before dropping the old CA",
                        file.display()
                    )));
                }
            }
        }
        authority.drop_older();
        let bundle = self.dir.join(AUTHORITY).join(spec::tls::BUNDLE_FILE);
        // Only the bundle changes, not the key.
        self.put_if_other(&bundle, &authority.bundle())?;
        self.spread_trust()
    }
}
