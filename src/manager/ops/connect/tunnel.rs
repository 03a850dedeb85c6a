//! Reaches agents through SSH, for example behind a jump host. Each connection has its own `ssh -W`,
//! so no local port is opened. TLS still runs from end to end.

use std::{
    collections::BTreeMap,
    io,
    process::Stdio,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use agent::connection::Dialer;
use futures::{FutureExt as _, future::BoxFuture};
use spec::tls::bare;
use tls::{ClientSettings, ClientTls, TlsIo};
use tokio::{
    net::UnixStream,
    process::{Child, Command},
    time::timeout,
};

use super::{
    context::{self, host_of},
    multiplex::Connection,
    openssh::{self, SSH_FAILED},
};

/// Timeout for the SSH login and the TLS handshake.
pub(super) const OPEN_MAX: Duration = Duration::from_secs(20);
/// How long `ssh` may take to exit once its connection is closed.
const EXIT_MAX: Duration = Duration::from_secs(2);

/// The routes that this command has chosen, by host. They take precedence over the contexts.
static USERS: Mutex<BTreeMap<String, Option<String>>> = Mutex::new(BTreeMap::new());

/// Makes this process reach the agent at `HOST:PORT` through SSH as `user`, or else directly.
pub fn route(address: &str, user: Option<&str>) {
    let mut users = USERS.lock().unwrap_or_else(PoisonError::into_inner);
    users.insert(host_of(address).to_owned(), user.map(str::to_owned));
}

/// The SSH user, if the agent at `HOST:PORT` is reached through SSH.
pub(crate) fn user(address: &str) -> Option<String> {
    let host = host_of(address);
    let chosen = USERS.lock().unwrap_or_else(PoisonError::into_inner).get(host).cloned();
    chosen.unwrap_or_else(|| context::load().ok()?.first(|it| it.lists(host))?.ssh.clone())
}

/// A dialer for the command line, which follows the routes of this module.
pub fn dialer(settings: ClientSettings) -> Dialer {
    Dialer::new(settings).with_tunnel(open)
}

/// Connects and performs the TLS handshake. Returns `None` if the agent is reached directly. A
/// failure to reach the port has the kind `HostUnreachable`.
pub(crate) fn open(
    tls: &ClientTls,
    address: &str,
) -> Option<BoxFuture<'static, io::Result<TlsIo>>> {
    let (user, tls, address) = (user(address)?, tls.clone(), address.to_owned());
    Some(async move { connect(&tls, &user, &address).await }.boxed())
}

async fn connect(tls: &ClientTls, user: &str, address: &str) -> io::Result<TlsIo> {
    let shared = Connection::of(user, bare(host_of(address)));
    // Several tunnels open at once, so none may prompt.
    let command = shared.command(false).await;
    let opened = timeout(OPEN_MAX, async {
        let _opening = shared.opening.lock().await;
        let (stream, ssh) = spawn(command, address)?;
        io::Result::Ok((tls.connect_unix(host_of(address), stream).await, ssh))
    });
    let late = || unreachable(&format!("no answer within {OPEN_MAX:?}"));
    let (connected, ssh) = Box::pin(opened).await.map_err(|_elapsed| late())??;
    match connected {
        Ok(io) => {
            tokio::spawn(ssh.wait_with_output());
            Ok(io)
        }
        Err(error) => Err(match failure(ssh, EXIT_MAX).await {
            // A shared connection does not pass on the cause.
            Some(text) if text.contains("refused by peer") => {
                unreachable("the agent's port is closed, or sshd does not allow TCP forwarding")
            }
            Some(text) => unreachable(&text),
            None => error,
        }),
    }
}

/// Fails if `ssh` reports that it cannot log in or may not forward. Nothing needs to listen yet.
pub(crate) async fn check(user: &str, address: &str) -> io::Result<()> {
    // The shared connection would hide both a prompt and the cause of a refusal.
    let (stream, ssh) = spawn(openssh::command(user, false), address)?;
    drop(stream);
    // With `ControlMaster`, a closed port gets the second text, which names no cause.
    let is_closed =
        |text: &str| text.contains("connect failed") || text.contains("refused by peer");
    let cause = failure(ssh, OPEN_MAX).await.filter(|it| !is_closed(it));
    cause.map_or(Ok(()), |cause| Err(unreachable(&cause)))
}

fn spawn(mut command: Command, address: &str) -> io::Result<(UnixStream, Child)> {
    command.args(["-o", "LogLevel=INFO", "-W", address, "--", bare(host_of(address))]);
    // Ctrl-C is for this program. `ssh` exits when its input is closed.
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let mut ssh = command.spawn().map_err(|it| unreachable(&format!("cannot run ssh: {it}")))?;
    let pipes = ssh.stdin.take().zip(ssh.stdout.take());
    let (mut input, mut output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    // If `ssh` had the socket itself, it would not pass on the end of the agent's stream.
    let (ours, theirs) = UnixStream::pair()?;
    let (mut sent, mut received) = theirs.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut sent, &mut input).await });
    tokio::spawn(async move { tokio::io::copy(&mut output, &mut received).await });
    Ok((ours, ssh))
}

/// The message of `ssh`, if it fails within `limit`.
async fn failure(ssh: Child, limit: Duration) -> Option<String> {
    let output = timeout(limit, ssh.wait_with_output()).await.ok()?.ok()?;
    let has_failed = output.status.code() == Some(SSH_FAILED);
    has_failed.then(|| openssh::last_lines(&output.stderr).join("; "))
}

fn unreachable(cause: &str) -> io::Error {
    io::Error::new(io::ErrorKind::HostUnreachable, format!("unreachable through SSH: {cause}"))
}
