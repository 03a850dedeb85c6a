//! Builds the command line of the system's `ssh`, and extracts messages from its output.

use tokio::process::Command;

/// Bound the wait for a host that is unreachable or drops out. None affects authentication.
const OPTIONS: [&str; 4] = [
    "ConnectTimeout=15",
    "ServerAliveInterval=5",
    "ServerAliveCountMax=3",
    "ClearAllForwardings=yes",
];
/// The exit status of `ssh` when it fails itself.
pub(crate) const SSH_FAILED: i32 = 255;
const LINES_MAX: usize = 8;

/// The command without its destination.
pub(crate) fn command(user: &str, may_prompt: bool) -> Command {
    let mut command = Command::new("ssh");
    command.args(OPTIONS.into_iter().flat_map(|option| ["-o", option]));
    command.args(["-T", "-l", user]).kill_on_drop(true);
    if !may_prompt {
        command.args(["-o", "BatchMode=yes"]);
        // The `ssh` for a jump host inherits the environment, but not BatchMode.
        command.env("SSH_ASKPASS_REQUIRE", "force").env("SSH_ASKPASS", "false");
    }
    command
}

/// The last lines that are not empty, without control characters.
pub(crate) fn last_lines(output: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(output);
    let lines = text.lines().map(|line| line.replace(char::is_control, ""));
    let mut lines: Vec<String> = lines.filter(|line| !line.is_empty()).collect();
    lines.split_off(lines.len().saturating_sub(LINES_MAX))
}
