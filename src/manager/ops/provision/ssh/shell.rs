//! Runs shell scripts as root on a host, through the system's `ssh`.
//!
//! The remote command is a constant. The script, its quoted arguments and any input follow on
//! standard input, so none of them is parsed by the login shell or appears in a process list.

use std::{
    io,
    process::{ExitStatus, Output, Stdio},
    time::Duration,
};

use spec::tls::bare;
use tokio::{io::AsyncWriteExt, process::Child};

use super::sudo::{PASSWORD, PROMPT, READY, SudoError};
use crate::connect::{
    multiplex::Connection,
    openssh::{SSH_FAILED, last_lines},
};

/// Reads a length and a script of that length, and leaves the rest of the input to the script.
const LOADER: &str = r#"read -r n && eval "$(dd bs=1 count=$n 2>/dev/null)""#;
const PRELUDE: &str = "set -eu; umask 022; cd /; \
    export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Enclose a script's own output, to separate it from that of login and logout scripts.
const START: &str = "etcd-manager-output-start";
const END: &str = "etcd-manager-output-end";
/// The time limit of a script that copies no programs. It leaves time to answer a prompt of `ssh`.
pub(super) const SCRIPT_MAX: Duration = Duration::from_secs(180);
/// The time limit of a script that copies programs.
pub(super) const COPY_MAX: Duration = Duration::from_secs(900);

/// A failure to run a script on a host.
#[derive(Debug, thiserror::Error)]
pub(super) enum SshError {
    #[error("cannot run ssh: {0}. Install the OpenSSH client on this machine")]
    Spawn(io::Error),
    #[error(
        "ssh does not trust the host key. Verify the key's fingerprint, then correct or add its entry in known_hosts; `ssh {login}` shows the details\n{stderr}"
    )]
    HostKey { login: String, stderr: String },
    #[error("the SSH connection failed. Check that `ssh {login} true` works\n{stderr}")]
    Connection { login: String, stderr: String },
    #[error("user {user} cannot run commands as root\n{stderr}\n{advice}")]
    Sudo { user: String, stderr: String, advice: &'static str },
    #[error(transparent)]
    Password(#[from] SudoError),
    #[error("no result within {} s. Check the host and its network", .0.as_secs())]
    Timeout(Duration),
    #[error(
        "the login as {user} did not run the command ({status}). Pass `--ssh USER` with an account that has a shell\n{output}"
    )]
    Login { user: String, status: ExitStatus, output: String },
    #[error("a command failed on the host\n{0}")]
    Script(String),
}

/// How to log in to one host.
#[derive(Debug, Clone)]
pub(super) struct Shell {
    pub(super) user: String,
    /// The host's name in the spec.
    pub(super) host: String,
    /// Whether `ssh` may prompt, for example for a passphrase.
    pub(super) may_prompt: bool,
}

impl Shell {
    /// The last arguments of `ssh`.
    fn arguments(&self, has_password: bool) -> [String; 3] {
        let remote = if self.user == "root" {
            format!("sh -c '{LOADER}'")
        } else if has_password {
            format!("sudo -S -p {PROMPT} -- sh -c 'echo {READY} >&2; {LOADER}'")
        } else {
            format!("sudo -n -- sh -c '{LOADER}'")
        };
        ["--".to_owned(), bare(&self.host).to_owned(), remote]
    }

    /// Starts `ssh` with all three streams piped. The caller must first send a [`frame`].
    pub(super) async fn spawn(&self) -> Result<Child, SshError> {
        let password = PASSWORD.get().filter(|_| self.user != "root");
        if let Some(password) = password {
            password.check()?;
        }
        let shared = Connection::of(&self.user, bare(&self.host));
        let mut command = shared.command(self.may_prompt).await;
        command.args(self.arguments(password.is_some()));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(SshError::Spawn)?;
        let Some(password) = password else { return Ok(child) };
        let answered = password.answer(&mut child, SCRIPT_MAX).await;
        match answered {
            Ok(()) => Ok(child),
            Err(SudoError::Exited(stderr)) => {
                let output = tokio::time::timeout(SCRIPT_MAX, child.wait_with_output()).await;
                let output = output.map_err(|_elapsed| SshError::Timeout(SCRIPT_MAX))?;
                Err(self.explain(&Output { stderr, ..output.map_err(SshError::Spawn)? }))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Runs a script with `input` on its standard input, and returns its standard output.
    pub(super) async fn run(
        &self,
        script: &str,
        arguments: &[&str],
        input: &[&[u8]],
        limit: Duration,
    ) -> Result<String, SshError> {
        let output = self.output(script, arguments, input, limit).await?;
        own_output(&output).ok_or_else(|| self.explain(&output))
    }

    /// Like [`Self::run`], for output that is not text.
    pub(super) async fn read(
        &self,
        script: &str,
        arguments: &[&str],
        limit: Duration,
    ) -> Result<Vec<u8>, SshError> {
        let output = self.output(script, arguments, &[], limit).await?;
        own_bytes(&output).map(Vec::from).ok_or_else(|| self.explain(&output))
    }

    async fn output(
        &self,
        script: &str,
        arguments: &[&str],
        input: &[&[u8]],
        limit: Duration,
    ) -> Result<Output, SshError> {
        let mut child = Box::pin(self.spawn()).await?;
        let (stdin, framed) = (child.stdin.take(), frame(script, arguments));
        let send = async move {
            let mut stdin = stdin.ok_or(io::ErrorKind::BrokenPipe)?;
            stdin.write_all(framed.as_bytes()).await?;
            for part in input {
                stdin.write_all(part).await?;
            }
            io::Result::Ok(())
        };
        // If sending fails, the exit status and standard error give the cause.
        let both = async { tokio::join!(send, child.wait_with_output()).1 };
        let output = tokio::time::timeout(limit, both).await;
        let output = output.map_err(|_elapsed| SshError::Timeout(limit))?;
        output.map_err(SshError::Spawn)
    }

    /// Classifies a failed run.
    pub(super) fn explain(&self, output: &Output) -> SshError {
        let (text, lines) = (String::from_utf8_lossy(&output.stderr), last_lines(&output.stderr));
        let indented = |lines: &[String]| format!("    {}", lines.join("\n    "));
        let (stderr, status) = (indented(&lines), output.status);
        let login = format!("{}@{}", self.user, bare(&self.host));
        // sudo also warns, for example about an unresolvable host name, and then continues.
        let is_sudo = |line: &String| line.contains("sudo") && !line.contains("unable to resolve");
        match status.code() {
            Some(SSH_FAILED) if text.contains("Host key verification failed") => {
                SshError::HostKey { login, stderr }
            }
            Some(SSH_FAILED) | None => SshError::Connection { login, stderr },
            _ if self.user != "root" && lines.iter().any(is_sudo) => {
                let advice = if PASSWORD.get().is_some() {
                    "Check the password, and that sudoers lets the user run `sh` without `requiretty`"
                } else {
                    "If sudo needs a password, use a terminal or pass `--sudo-password-file FILE`. For other causes, see docs/hosts/ssh.md#sudo"
                };
                SshError::Sudo { user: self.user.clone(), stderr, advice }
            }
            _ if !String::from_utf8_lossy(&output.stdout).contains(START) => {
                let output = indented(&[last_lines(&output.stdout), lines].concat());
                SshError::Login { user: self.user.clone(), status, output }
            }
            _ if lines.is_empty() => SshError::Script(indented(&[status.to_string()])),
            _ => SshError::Script(stderr),
        }
    }
}

/// The output of a script that ran and succeeded.
fn own_output(output: &Output) -> Option<String> {
    own_bytes(output).map(|it| String::from_utf8_lossy(it).into_owned())
}

fn own_bytes(output: &Output) -> Option<&[u8]> {
    let all = output.status.success().then_some(&output.stdout)?;
    let start = all.windows(START.len()).position(|it| it == START.as_bytes())?;
    let rest = &all[start + START.len()..];
    // A script that ends with `exec` prints no end mark.
    let end = rest.windows(END.len()).rposition(|it| it == END.as_bytes());
    Some(&rest[..end.unwrap_or(rest.len())])
}

/// Encodes a script for [`LOADER`]. The braces make a truncated script a syntax error.
pub(super) fn frame(script: &str, arguments: &[&str]) -> String {
    let arguments: Vec<String> =
        arguments.iter().map(|argument| base::shell::word(argument)).collect();
    let body = format!(
        "{{ {PRELUDE}\nset -- {}\nprintf {START}\n{script}\nprintf {END}\n}}",
        arguments.join(" ")
    );
    format!("{}\n{body}", body.len())
}

/// Validates the value of `--ssh`.
pub fn user_name(text: &str) -> Result<String, String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-@".contains(letter);
    if text.is_empty() || text.starts_with('-') || !text.chars().all(is_allowed) {
        return Err("expected a user name, such as root".to_owned());
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use tokio::process::Command;

    use super::*;

    fn shell(user: &str, host: &str) -> Shell {
        Shell { user: user.to_owned(), host: host.to_owned(), may_prompt: false }
    }

    /// Runs the remote command in a local shell, as sshd would, between login and logout messages.
    async fn load(input: &str) -> Output {
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("printf 'hello\\377'; sh -c '{LOADER}' && echo bye")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::null()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
        child.wait_with_output().await.unwrap()
    }

    #[tokio::test]
    async fn arguments_and_input_reach_the_script_unchanged() {
        let words = ["a b", "it's", "$(echo x)`echo y`", "", "-n", "*", "one\ntwo", "é\\"];
        let output = load(&(frame(r#"printf '%s|' "$@"; cat"#, &words) + "input")).await;
        assert_eq!(own_output(&output).unwrap(), words.join("|") + "|input");
    }

    #[tokio::test]
    async fn a_truncated_script_does_not_run() {
        let framed = frame("echo one\necho two", &[]);
        let output = load(framed.split_once("two").unwrap().0).await;
        assert!(!output.status.success());
        assert_eq!(output.stdout, b"hello\xff");
    }

    #[test]
    fn the_host_is_never_an_option_and_only_other_users_need_sudo() {
        let [separator, host, remote] = shell("root", "[fd00::1]").arguments(true);
        assert_eq!([separator, host], ["--", "fd00::1"]);
        assert!(remote.starts_with("sh "));
        assert!(shell("ann", "a").arguments(false)[2].starts_with("sudo -n -- sh"));
        assert!(shell("ann", "a").arguments(true)[2].starts_with("sudo -S "));
        for bad in ["", "-oProxyCommand=x", "a b", "a;b"] {
            assert!(user_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_message_of_a_forced_command_is_shown() {
        for code in [0, 1, 142] {
            let (status, stdout) =
                (ExitStatus::from_raw(code << 8), b"\xff\nLog in as ann.".into());
            let output = Output { status, stdout, stderr: vec![] };
            assert_eq!(own_output(&output), None);
            assert!(shell("root", "a").explain(&output).to_string().ends_with("Log in as ann."));
        }
    }

    #[test]
    fn failures_are_classified() {
        let explain = |code: i32, stderr: &str| {
            let status = ExitStatus::from_raw(code << 8);
            shell("ann", "a").explain(&Output {
                status,
                stdout: START.into(),
                stderr: stderr.into(),
            })
        };
        assert!(matches!(explain(255, "Host key verification failed."), SshError::HostKey { .. }));
        assert!(matches!(explain(255, "No route to host"), SshError::Connection { .. }));
        assert!(matches!(explain(1, "sudo: a password is required"), SshError::Sudo { .. }));
        assert!(matches!(explain(127, "sh: sudo: not found"), SshError::Sudo { .. }));
        let warned = "sudo: unable to resolve host a\nmv: read-only file system";
        assert!(matches!(explain(1, warned), SshError::Script(_)));
    }
}
