//! The committed spec in parsed form, and the manager's etcd credential: the user from the spec's
//! `[auth]`, with the password from a file on this host.

use std::{os::unix::fs::MetadataExt, path::Path, sync::Arc};

use client::Credential;
use control::Control;
use parking_lot::Mutex;
use spec::{Allow, AuthSpec, ClusterSpec, agent_file::AgentFile};

use crate::error::InvalidSpec;

/// Guards against reading a large file that was named by mistake.
const PASSWORD_BYTES_MAX: u64 = 4096;
/// The entry version from which a spec without `[backup]` has backups. An older agent would store no
/// copy, so they start when all agents have it.
const DEFAULT_BACKUPS_VERSION: u32 = 21;

/// The committed spec and this host's `agent.toml`.
#[derive(Debug)]
pub struct CommittedSpec {
    control: Control,
    /// `agent.toml`; none for an embedded agent.
    file: Option<Arc<AgentFile>>,
    /// Parsed once per revision, and again when the last agent knows the default backups.
    parsed: Mutex<Option<(u64, bool, Arc<ClusterSpec>)>>,
    credentials: Credentials,
}

impl CommittedSpec {
    pub(crate) fn new(control: Control, file: Option<Arc<AgentFile>>) -> Self {
        Self { control, file, parsed: Mutex::new(None), credentials: Credentials::default() }
    }

    /// The committed spec; `None` before the first apply.
    pub(crate) fn spec(&self) -> Result<Option<Arc<ClusterSpec>>, InvalidSpec> {
        let state = self.control.state();
        let Some(desired) = &state.spec else { return Ok(None) };
        // A new agent has version 0 until it announces itself.
        let mut versions = state.group.agents.values().map(|agent| agent.entry_version);
        let is_mixed = versions.any(|it| (1..DEFAULT_BACKUPS_VERSION).contains(&it));
        let mut parsed = self.parsed.lock();
        if let Some((revision, was_mixed, spec)) = &*parsed
            && (*revision, *was_mixed) == (desired.revision, is_mixed)
        {
            return Ok(Some(spec.clone()));
        }
        let mut loaded = spec::parse(desired.source.as_ref(), &desired.text).map_err(|errors| {
            InvalidSpec { revision: desired.revision, problems: errors.to_string() }
        })?;
        loaded.spec.backup.take_if(|backup| backup.is_implied && is_mixed);
        let spec = Arc::new(loaded.spec);
        *parsed = Some((desired.revision, is_mixed, spec.clone()));
        Ok(Some(spec))
    }

    /// The rules of `agent.toml`, and the host name that refusals mention. `None` for an embedded
    /// agent.
    pub fn rules(&self) -> Option<(&Allow, &str)> {
        self.file.as_ref().map(|file| (&file.allow, file.host.as_str()))
    }

    /// `agent.toml`, if the agent has one.
    pub(crate) fn file(&self) -> Option<&AgentFile> {
        self.file.as_deref()
    }

    /// Checks that `agent.toml` allows writing backups to `dir`.
    ///
    /// # Errors
    /// The refusal of [`Allow::permits_backup`].
    pub fn permits_backup(&self, dir: &Path) -> Result<(), String> {
        let Some((allow, name)) = self.rules() else { return Ok(()) };
        allow.permits_backup(dir, name)
    }

    /// Checks that `agent.toml` allows reading a file that a spec names.
    ///
    /// # Errors
    /// The refusal of [`Allow::permits_read`].
    pub fn permits_read(&self, file: &Path) -> Result<(), String> {
        self.rules().map_or(Ok(()), |(allow, name)| allow.permits_read(file, name))
    }

    /// The manager's etcd credential under the committed spec.
    pub fn credential(&self) -> Option<Arc<Credential>> {
        let spec = self.spec().ok().flatten()?;
        self.credentials.of(spec.auth.as_ref(), self.rules())
    }
}

/// Caches the credential, so that all requests share one auth token.
#[derive(Debug, Default)]
struct Credentials(Mutex<Option<(AuthSpec, Arc<Credential>)>>);

impl Credentials {
    /// Returns the credential for `auth`. `allow` is the result of [`CommittedSpec::rules`].
    pub(crate) fn of(
        &self,
        auth: Option<&AuthSpec>,
        allow: Option<(&Allow, &str)>,
    ) -> Option<Arc<Credential>> {
        let mut kept = self.0.lock();
        let Some(auth) = auth else {
            *kept = None;
            return None;
        };
        if let Some((known, credential)) = &*kept
            && known == auth
        {
            return Some(credential.clone());
        }
        let credential = credential(auth, allow);
        *kept = Some((auth.clone(), credential.clone()));
        Some(credential)
    }
}

/// Creates an uncached credential.
pub(crate) fn credential(auth: &AuthSpec, allow: Option<(&Allow, &str)>) -> Arc<Credential> {
    let file = auth.password_file.clone();
    let allow = allow.map(|(allow, host)| (allow.clone(), host.to_owned()));
    Credential::new(auth.user.clone(), move || {
        read_password(&file, allow.as_ref().map(|(allow, host)| (allow, host.as_str())))
    })
}

/// Reads a password file, if the host's `[allow]` permits it.
pub fn read_password(file: &Path, allow: Option<(&Allow, &str)>) -> Result<String, String> {
    if let Some((allow, host)) = allow {
        allow.permits_read(file, host)?;
    }
    password(file).map_err(|error| format!("{}: {error}", file.display()))
}

/// A warning if the password in a file has a character that an editor does not show. The character
/// is never removed, because etcd and its clients may already use it.
#[must_use]
pub fn password_warning(file: &Path) -> Option<String> {
    let found = invisible(&password(file).ok()?)?;
    Some(format!("{} has {found}, which counts as part of the password", file.display()))
}

fn invisible(password: &str) -> Option<&'static str> {
    let found = password.chars().find_map(|letter| match letter {
        ' ' => None,
        '\u{feff}' => Some("a byte order mark"),
        '\n' | '\r' => Some("an extra line break"),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' => {
            Some("a zero-width character")
        }
        _ => (letter.is_control() || letter.is_whitespace()).then_some("an invisible character"),
    });
    found.or_else(|| (password.trim() != password).then_some("a leading or trailing space"))
}

/// Why a password file is not used. No message contains the password.
#[derive(Debug, thiserror::Error)]
enum PasswordError {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error("not a regular file")]
    NotAFile,
    #[error("the file is accessible to group or others (mode {mode:03o}); run `chmod 600` on it")]
    Exposed { mode: u32 },
    #[error("the file is larger than {PASSWORD_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the file is empty")]
    Empty,
}

/// Reads a password without its line ending. Refuses a file that group or others can access.
fn password(file: &Path) -> Result<String, PasswordError> {
    let found = std::fs::metadata(file)?;
    if !found.is_file() {
        return Err(PasswordError::NotAFile);
    }
    if found.mode() & 0o077 != 0 {
        return Err(PasswordError::Exposed { mode: found.mode() & 0o777 });
    }
    if found.len() > PASSWORD_BYTES_MAX {
        return Err(PasswordError::TooLarge);
    }
    let text = std::fs::read_to_string(file)?;
    let line = text.strip_suffix('\n').unwrap_or(&text);
    let line = line.strip_suffix('\r').unwrap_or(line);
    if line.is_empty() {
        return Err(PasswordError::Empty);
    }
    Ok(line.to_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the operator writes it")]
    fn a_password_is_read_without_its_newline_and_only_from_a_file_of_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("root");
        let write = |text: &str, mode: u32| {
            // Only root can overwrite a read-only file.
            std::fs::remove_file(&file).unwrap_or_default();
            std::fs::write(&file, text).unwrap();
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
        };
        assert!(matches!(password(&file), Err(PasswordError::Read(_))));
        write("se cret\n", 0o600);
        assert_eq!(password(&file).unwrap(), "se cret");
        assert_eq!(password_warning(&file), None);
        for odd in ["\u{feff}secret", "secret\n", "secret ", "secret\u{a0}1", "\u{200b}secret"] {
            write(&format!("{odd}\r\n"), 0o600);
            assert_eq!(password(&file).unwrap(), odd);
            assert!(!password_warning(&file).unwrap().contains("secret"));
        }
        write("secret", 0o400);
        assert_eq!(password(&file).unwrap(), "secret");
        write("secret", 0o640);
        let refused = password(&file).unwrap_err().to_string();
        assert!(refused.contains("640") && refused.contains("chmod 600"), "{refused}");
        assert!(!refused.contains("secret"), "{refused}");
        write("\n", 0o600);
        assert!(matches!(password(&file), Err(PasswordError::Empty)));
        assert!(matches!(password(dir.path()), Err(PasswordError::NotAFile)));
    }

    #[test]
    fn one_credential_serves_until_the_spec_names_another() {
        let credentials = Credentials::default();
        let auth = |user: &str| AuthSpec { user: user.to_owned(), password_file: "/p".into() };
        let first = credentials.of(Some(&auth("root")), None).unwrap();
        assert!(Arc::ptr_eq(&first, &credentials.of(Some(&auth("root")), None).unwrap()));
        assert!(!Arc::ptr_eq(&first, &credentials.of(Some(&auth("ann")), None).unwrap()));
        assert!(credentials.of(None, None).is_none());
    }
}
