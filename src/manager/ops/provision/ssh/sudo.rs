//! Answers sudo's password prompt on a host.
//!
//! The password is sent only after the prompt, so it never becomes the input of a command, which sudo
//! may log. The script is sent only once the shell runs, so sudo never tries its lines as passwords.

use std::{
    io,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::Child,
    time::timeout,
};

/// sudo prints this on standard error when it needs the password.
pub(super) const PROMPT: &str = "etcd-manager-password:";
/// The root shell prints this line on standard error when it starts.
pub(super) const READY: &str = "etcd-manager-ready";

/// Returns the password, or `None` if the operator gives none.
pub type Source = Box<dyn Fn() -> Option<String> + Send + Sync>;

pub(super) static PASSWORD: OnceLock<Password> = OnceLock::new();

/// Sets the source of this process's password. It is called once, when a host first asks.
pub fn use_password(source: Source) {
    PASSWORD.get_or_init(|| Password::new(source));
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SudoError {
    #[error(
        "sudo rejected the password\nCheck it before you try again, because failures may lock the account"
    )]
    Rejected,
    #[error("sudo needs a password, but none was entered")]
    Missing,
    #[error("skipped, because there is no valid sudo password")]
    Skipped,
    #[error("neither sudo nor a shell answered\nCheck that `sudo true` works on the host")]
    Timeout,
    /// Holds the standard error of `ssh`.
    #[error("ssh exited before sudo ran the command")]
    Exited(Vec<u8>),
}

pub(super) struct Password {
    source: Source,
    text: OnceLock<Option<String>>,
    has_failed: AtomicBool,
}

impl Password {
    fn new(source: Source) -> Self {
        Self { source, text: OnceLock::new(), has_failed: AtomicBool::new(false) }
    }

    /// Fails after one host has. The hosts may share an account that locks after a few attempts.
    pub(super) fn check(&self) -> Result<(), SudoError> {
        if self.has_failed.load(Ordering::Relaxed) { Err(SudoError::Skipped) } else { Ok(()) }
    }

    fn fail(&self, error: SudoError) -> SudoError {
        self.has_failed.store(true, Ordering::Relaxed);
        error
    }

    /// Waits until the root shell runs. The time that the operator takes does not count.
    pub(super) async fn answer(&self, ssh: &mut Child, limit: Duration) -> Result<(), SudoError> {
        if !is_prompted(ssh, limit).await? {
            return Ok(());
        }
        let text = self.text.get_or_init(&self.source).as_ref();
        let line = format!("{}\n", text.ok_or_else(|| self.fail(SudoError::Missing))?);
        if let Some(input) = &mut ssh.stdin {
            // If sending fails, standard error gives the cause.
            drop(input.write_all(line.as_bytes()).await);
        }
        match is_prompted(ssh, limit).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(self.fail(SudoError::Rejected)),
            // With `passwd_tries=1`, sudo exits instead of asking again.
            Err(error) => Err(self.fail(error)),
        }
    }
}

/// Reads standard error up to [`PROMPT`] or [`READY`], and no further.
async fn is_prompted(ssh: &mut Child, limit: Duration) -> Result<bool, SudoError> {
    let (mut seen, ready) = (Vec::new(), format!("{READY}\n"));
    let read = async {
        let errors = ssh.stderr.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        while !seen.ends_with(PROMPT.as_bytes()) && !seen.ends_with(ready.as_bytes()) {
            seen.push(errors.read_u8().await?);
        }
        io::Result::Ok(())
    };
    let result = timeout(limit, read).await;
    match result {
        Ok(Ok(())) => Ok(seen.ends_with(PROMPT.as_bytes())),
        Ok(Err(_)) => Err(SudoError::Exited(seen)),
        Err(_elapsed) => Err(SudoError::Timeout),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use tokio::process::Command;

    use super::*;

    /// Runs `sudo` as the remote side, and returns the input that it left unread.
    async fn unread(password: &Password, sudo: &str) -> Result<Vec<u8>, SudoError> {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("{sudo}; echo {READY} >&2; cat")).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        password.answer(&mut child, Duration::from_secs(60)).await?;
        Ok(child.wait_with_output().await.unwrap().stdout)
    }

    #[tokio::test]
    async fn the_password_is_sent_only_on_request_and_until_it_is_rejected() {
        let asked = AtomicBool::new(false);
        let once = move || (!asked.swap(true, Ordering::Relaxed)).then(|| "a $b".to_owned());
        let password = Password::new(Box::new(once));
        let asks = |right: &str| {
            format!("until printf {PROMPT} >&2; read -r p; [ \"$p\" = '{right}' ]; do :; done")
        };
        assert!(matches!(unread(&password, "exit 255").await, Err(SudoError::Exited(_))));
        assert!(password.text.get().is_none());
        for sudo in [asks("a $b"), "echo banner >&2".to_owned(), asks("a $b")] {
            assert!(unread(&password, &sudo).await.unwrap().is_empty());
        }
        assert!(password.check().is_ok());
        assert!(matches!(unread(&password, &asks("other")).await, Err(SudoError::Rejected)));
        assert!(password.check().is_err());
    }
}
