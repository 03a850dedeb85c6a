//! Encryption with age: the private keys from a key file, and the public keys that files are
//! encrypted to.
#![expect(
    deprecated,
    reason = "X25519 keys are the only ones that the `age` of most distributions reads"
)]

use std::{
    fmt,
    io::{self, ErrorKind, Read, Write},
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use age::{
    DecryptError, Decryptor, Encryptor, Identity, Recipient, pq, secrecy::ExposeSecret as _, x25519,
};
use disk::{Disk, Open};

use crate::{manifest::Manifest, snapshot::damaged};

/// The suffix of an encrypted file.
pub(crate) const ENCRYPTED: &str = ".age";
/// The error kind for a file that no key can decrypt. Such a file is not damaged.
pub(crate) const NO_KEY: ErrorKind = ErrorKind::InvalidInput;
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Enough to show an X25519 key in full. A post-quantum key has about 2,000 characters.
const LETTERS_SHOWN: usize = 62;
const KEY_START: &str = "AGE-SECRET-KEY-";
/// The length of either kind of private key after its last hyphen.
const KEY_LETTERS: usize = 59;

/// The keys for encrypting and decrypting backups. The default keyring is empty and does not
/// encrypt.
#[derive(Clone, Default)]
pub struct Keyring {
    identities: Vec<Arc<dyn Identity + Send + Sync>>,
    /// The public keys of `identities`.
    own: Vec<String>,
    recipients: Vec<String>,
    /// Why the key file, or one of its keys, could not be loaded.
    fault: Option<String>,
}

/// A key file that cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[error("key file {}: {fault}", file.display())]
pub struct KeyFileError {
    file: PathBuf,
    fault: KeyFileFault,
}

/// Never includes the file's content.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyFileFault {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("it is larger than 1 MiB")]
    TooLarge,
    #[error("line {0} is not an age private key (AGE-SECRET-KEY-…)")]
    NotAKey(usize),
    #[error(
        "no line is an age private key (AGE-SECRET-KEY-…); use the file that has it, not the public key (age1…)"
    )]
    Empty,
    #[error("a private key in the file is incomplete or mistyped; copy it again")]
    Damaged,
    #[error("it is a pipe, which can be read only once; save the key to a file with mode 0600")]
    Pipe,
}

/// A file is encrypted only to keys that the keyring lacks.
#[derive(Debug, thiserror::Error)]
#[error("it needs the private key for {}; {cause}", recipients.join(" or "))]
pub struct MissingKey {
    recipients: Vec<String>,
    cause: String,
}

/// Generates a key. Returns the key file content, in the format of `age-keygen`, and the public
/// key.
#[must_use]
pub fn generate_key() -> (String, String) {
    let identity = x25519::Identity::generate();
    let public = identity.to_public().to_string();
    (format!("# public key: {public}\n{}\n", identity.to_string().expose_secret()), public)
}

/// Like [`generate_key`], but the key can be used together with these public keys.
#[must_use]
pub fn generate_key_like(others: &[String]) -> (String, String) {
    if !others.iter().any(|key| is_post_quantum(key)) {
        return generate_key();
    }
    let identity = pq::Identity::generate();
    let public = identity.to_public().to_string();
    (format!("# public key: {public}\n{}\n", identity.to_string().expose_secret()), public)
}

/// Whether a public key is post-quantum. age does not encrypt one file to both kinds of key.
#[must_use]
pub fn is_post_quantum(public: &str) -> bool {
    public.starts_with("age1pq1")
}

impl Keyring {
    /// Loads the hosts' key file, which must have age's format. Files are
    /// encrypted to its last key and to `recipients`.
    pub fn load(disk: &dyn Disk, file: &Path, recipients: &[String]) -> Result<Self, KeyFileError> {
        let mut keyring = Self::read(disk, file, Self::parse)?;
        keyring.recipients.extend_from_slice(recipients);
        keyring.recipients.sort_unstable();
        keyring.recipients.dedup();
        Ok(keyring)
    }

    /// Loads the keys from anywhere in a file, such as a note from a password manager.
    pub fn find(disk: &dyn Disk, file: &Path) -> Result<Self, KeyFileError> {
        Self::read(disk, file, Self::search)
    }

    fn read(
        disk: &dyn Disk,
        file: &Path,
        parse: fn(&str) -> Result<Self, KeyFileFault>,
    ) -> Result<Self, KeyFileError> {
        let read = || {
            if file.metadata().is_ok_and(|it| it.file_type().is_fifo()) {
                return Err(KeyFileFault::Pipe);
            }
            if disk.open(file, Open::Read)?.len()? > FILE_BYTES_MAX {
                return Err(KeyFileFault::TooLarge);
            }
            parse(&io::read_to_string(disk::decoded(&*disk::read(disk, file)?))?)
        };
        let is_key = file.to_string_lossy().contains(KEY_START);
        let name =
            if is_key { Path::new("(a private key was given instead of a path)") } else { file };
        read().map_err(|fault| KeyFileError { file: name.to_owned(), fault })
    }

    /// Loads a key file for decryption. A load error is reported only when a key is needed.
    #[must_use]
    pub fn for_reading(disk: &dyn Disk, file: &Path) -> Self {
        Self::find(disk, file).unwrap_or_else(|error| Self::lacking(error.to_string()))
    }

    /// An empty keyring, which reports `fault` when a key is needed.
    #[must_use]
    pub fn lacking(fault: String) -> Self {
        Self { fault: Some(fault), ..Self::default() }
    }

    /// Also decrypts with the keys of `other`, and reports its fault instead.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.identities.extend(other.identities);
        self.own.extend(other.own);
        Self { fault: other.fault, ..self }
    }

    /// A keyring that encrypts to these public keys, and decrypts nothing.
    #[must_use]
    pub fn for_recipients(recipients: &[String]) -> Self {
        let mut recipients = recipients.to_vec();
        recipients.sort_unstable();
        recipients.dedup();
        Self { recipients, ..Self::default() }
    }

    /// The public keys whose private keys this keyring has.
    #[must_use]
    pub fn public_keys(&self) -> &[String] {
        &self.own
    }

    /// Returns `plain` as an age file.
    ///
    /// # Errors
    /// A recipient is invalid, or there is none.
    pub fn encrypt_bytes(&self, plain: &[u8]) -> io::Result<Vec<u8>> {
        if !self.encrypts() {
            return Err(io::Error::new(NO_KEY, "there is no public key to encrypt to"));
        }
        let mut file = Vec::new();
        self.encrypt(&mut file, |to| to.write_all(plain))?;
        Ok(file)
    }

    /// Decrypts an age file.
    ///
    /// # Errors
    /// `InvalidInput` if no key fits, and `InvalidData` if the file is damaged.
    pub fn decrypt_bytes(&self, file: &[u8]) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        match self.decrypt(Box::new(file)).and_then(|mut from| from.read_to_end(&mut plain)) {
            Ok(_) => Ok(plain),
            Err(error) if error.kind() == NO_KEY => Err(error),
            Err(error) => Err(damaged(error.to_string())),
        }
    }

    pub(crate) fn parse(text: &str) -> Result<Self, KeyFileFault> {
        let mut keyring = Self::default();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if !keyring.add(line) && !line.is_empty() && !line.starts_with('#') {
                return Err(KeyFileFault::NotAKey(number));
            }
        }
        if keyring.own.is_empty() {
            return Err(KeyFileFault::Empty);
        }
        Ok(keyring)
    }

    /// Ignores everything but letters and digits, which undoes wrapping and quoting. A key's
    /// checksum rules out a wrong match.
    fn search(text: &str) -> Result<Self, KeyFileFault> {
        let breaks = ["\\n", "\\r", "<br>", "<br/>", "<br />"];
        let mut letters = breaks.into_iter().fold(text.to_owned(), |text, it| text.replace(it, ""));
        letters.retain(|it| it.is_ascii_alphanumeric());
        letters.make_ascii_uppercase();
        let mut keyring = Self::default();
        for rest in letters.split("AGESECRETKEY").skip(1) {
            let (kind, rest) = rest.strip_prefix("PQ").map_or(("", rest), |rest| ("PQ-", rest));
            let key = format!("{KEY_START}{kind}{}", rest.get(..KEY_LETTERS).unwrap_or(rest));
            if !keyring.add(&key) && rest.starts_with('1') {
                keyring.fault = Some(KeyFileFault::Damaged.to_string());
            }
        }
        if keyring.own.is_empty() {
            return Err(if keyring.fault.is_some() {
                KeyFileFault::Damaged
            } else {
                KeyFileFault::Empty
            });
        }
        // A key that was commented out decrypts, but does not encrypt.
        if let Ok(exact) = Self::parse(text) {
            keyring.recipients = exact.recipients;
        }
        Ok(keyring)
    }

    /// Adds a private key as the one that encrypts. Returns whether it is valid.
    fn add(&mut self, key: &str) -> bool {
        if let Ok(identity) = key.parse::<x25519::Identity>() {
            self.recipients = vec![identity.to_public().to_string()];
            self.identities.push(Arc::new(identity));
        } else if let Ok(identity) = key.parse::<pq::Identity>() {
            self.recipients = vec![identity.to_public().to_string()];
            self.identities.push(Arc::new(identity));
        } else {
            return false;
        }
        self.own.extend_from_slice(&self.recipients);
        true
    }

    /// The public keys that files are encrypted to, sorted.
    #[must_use]
    pub fn recipients(&self) -> &[String] {
        &self.recipients
    }

    pub(crate) const fn encrypts(&self) -> bool {
        !self.recipients.is_empty()
    }

    /// Checks that all recipients are valid keys and can be used together.
    pub fn check(&self) -> io::Result<()> {
        self.encrypt(&mut io::sink(), |_| Ok(()))
    }

    /// Checks that this keyring can decrypt a file encrypted to `recipients`.
    pub fn opens(&self, recipients: &[String]) -> Result<(), MissingKey> {
        if recipients.is_empty() || recipients.iter().any(|it| self.own.contains(it)) {
            return Ok(());
        }
        let recipients = recipients.iter().map(|key| shown(key)).collect();
        Err(MissingKey { recipients, cause: self.lack().to_owned() })
    }

    /// Returns a warning for the first of these backups that this keyring cannot decrypt.
    pub fn missing_key<'a>(&self, kept: impl IntoIterator<Item = &'a Manifest>) -> Option<String> {
        kept.into_iter().find_map(|Manifest { id, recipients, .. }| {
            let why = self.opens(recipients).err()?;
            Some(format!("cannot decrypt backup {id}: {why}. Keep earlier keys in the key file, above the new one"))
        })
    }

    fn lack(&self) -> &str {
        match &self.fault {
            Some(fault) => fault,
            None if self.own.is_empty() => "no key file was given, or it cannot be read",
            None => "the key file does not contain that key",
        }
    }

    /// Runs `write` on `to`, encrypting the output if there are recipients.
    pub(crate) fn encrypt(
        &self,
        to: &mut dyn Write,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        if !self.encrypts() {
            return write(to);
        }
        let all: Vec<_> =
            self.recipients.iter().map(|it| recipient(it)).collect::<Result<_, _>>()?;
        let encryptor = Encryptor::with_recipients(all.iter().map(|it| &**it));
        // age hides the kind and the message of an error that occurs while it writes the header.
        let buffered = io::BufWriter::new(to);
        let mut writer = encryptor.map_err(io::Error::other)?.wrap_output(buffered)?;
        write(&mut writer)?;
        writer.finish()?.into_inner().map(drop).map_err(io::IntoInnerError::into_error)
    }

    /// Decrypts a file. A flipped bit in the header can look like a missing key.
    pub(crate) fn decrypt<'a>(&self, from: Box<dyn Read + 'a>) -> io::Result<Box<dyn Read + 'a>> {
        let identities = self.identities.iter().map(|it| -> &dyn Identity { &**it });
        match Decryptor::new(from).and_then(|it| it.decrypt(identities)) {
            Ok(reader) => Ok(Box::new(reader)),
            Err(DecryptError::Io(error)) => Err(error),
            Err(DecryptError::NoMatchingKeys) => Err(io::Error::new(NO_KEY, self.lack())),
            Err(error) => Err(damaged(error.to_string())),
        }
    }
}

fn recipient(key: &str) -> io::Result<Box<dyn Recipient>> {
    match (key.parse::<x25519::Recipient>(), key.parse::<pq::Recipient>()) {
        (Ok(recipient), _) => Ok(Box::new(recipient)),
        (_, Ok(recipient)) => Ok(Box::new(recipient)),
        _ => Err(io::Error::other(format!(
            "{} is not an age public key; check that it was copied in full",
            shown(key)
        ))),
    }
}

fn shown(key: &str) -> String {
    key.chars().take(LETTERS_SHOWN).collect()
}

impl PartialEq for Keyring {
    fn eq(&self, other: &Self) -> bool {
        (&self.own, &self.recipients) == (&other.own, &other.recipients)
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.own).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(from: &Keyring, to: &Keyring) -> io::Result<String> {
        let mut file = Vec::new();
        from.encrypt(&mut file, |to| to.write_all(b"text"))?;
        io::read_to_string(to.decrypt(Box::new(&*file))?)
    }

    #[test]
    fn the_last_key_encrypts_and_every_key_decrypts() {
        let (old, _) = generate_key();
        let new = pq::Identity::generate().to_string();
        let both = format!("{old}\n {}", new.expose_secret()).replace('\n', "\r\n");
        let (old, both) = (Keyring::parse(&old).unwrap(), Keyring::parse(&both).unwrap());
        assert_eq!(sent(&old, &both).unwrap(), "text");
        assert_eq!(sent(&both, &both).unwrap(), "text");
        assert_eq!(sent(&both, &old).unwrap_err().kind(), NO_KEY);
        assert!(both.opens(old.recipients()).is_ok() && old.opens(both.recipients()).is_err());
    }

    #[test]
    fn an_error_while_writing_the_header_keeps_its_kind() {
        let keyring = Keyring::parse(&generate_key().0).unwrap();
        let mut full: &mut [u8] = &mut [0; 10];
        let error = keyring.encrypt(&mut full, |to| to.write_all(b"text")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WriteZero);
    }

    #[test]
    fn an_invalid_line_is_reported_by_its_number() {
        let cut = generate_key().0.replace("KEY-1", "KEY-1Q");
        assert!(matches!(Keyring::parse(&cut), Err(KeyFileFault::NotAKey(2))));
        assert!(matches!(Keyring::parse("# none\n"), Err(KeyFileFault::Empty)));
    }

    #[test]
    fn a_key_is_found_in_whatever_a_password_manager_made_of_it() {
        let quantum = pq::Identity::generate().to_string();
        for file in [generate_key().0, format!("{}\n", quantum.expose_secret())] {
            let (start, end) = file.split_at(file.len() - 20);
            for text in [
                file.replace('\n', " "),
                file.replace('\n', ""),
                format!("The age secret key of prod:\n\"{}\" and a note", file.trim()),
                format!("> {start}\r\n> {end}"),
                format!("{start}\n{end}").escape_default().to_string(),
                file.to_lowercase().replace('-', "\u{2011}"),
            ] {
                assert_eq!(Keyring::search(&text).unwrap(), Keyring::parse(&file).unwrap());
            }
            assert!(matches!(Keyring::search(start), Err(KeyFileFault::Damaged)));
        }
        let ((first, public), (second, _)) = (generate_key(), generate_key());
        assert!(matches!(Keyring::search(&public), Err(KeyFileFault::Empty)));
        let both = Keyring::search(&(first + &second.replace('\n', " "))).unwrap();
        assert_eq!(both.public_keys().len(), 2);
        assert_eq!(both.recipients(), [public]);
    }
}
