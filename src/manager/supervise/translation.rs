//! Converts a node's settings to the names that its binary understands, at the moment of the start.
//!
//! Orders and run records keep the canonical names. A restart after a crash, a rollback and a binary
//! that was replaced on disk therefore all get the right names, and no digest depends on a version.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read, Write},
    os::fd::AsFd,
    path::Path,
    process::ChildStdout,
    time::Duration,
};

use base::{Clock, flags, versions::Program};
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, poll},
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use spec::Launch;

use crate::child::{self, Account};

/// Timeout for `--version`. A binary may have to be read from a busy disk after a reboot.
const BINARY_ANSWER_MAX: Duration = Duration::from_secs(20);
/// The timeout for a wrapper script, which may not pass its arguments on and so never answer.
const SCRIPT_ANSWER_MAX: Duration = Duration::from_secs(3);
const OUTPUT_BYTES_MAX: usize = 4096;
const UNKNOWN_VERSION: &str = "etcd-manager: `--version` printed no etcd version, so this binary \
     gets its settings under the names of etcd 3.5\n";

/// Returns the launch as its binary needs it. If the version is unknown, the launch is unchanged
/// and a warning is written to `log`.
pub(crate) fn for_binary(
    mut launch: Launch,
    account: Option<&Account>,
    clock: &dyn Clock,
    mut log: &File,
) -> Launch {
    // If the binary cannot be run, the start fails next and reports why.
    let Ok(output) = version_output(&launch.binary, account, clock) else { return launch };
    match Program::from_version_output(&output) {
        Some(program) => launch.environment = program.translate_environment(&launch.environment),
        None => drop(log.write_all(UNKNOWN_VERSION.as_bytes())),
    }
    launch
}

/// Restores the canonical names in the environment of a running node.
pub(crate) fn canonical(environment: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut others = BTreeMap::new();
    let mut given = Vec::new();
    for (variable, value) in &environment {
        if let Some(name) = flags::name_of_variable(variable) {
            given.push((name, value.clone()));
        } else {
            others.insert(variable.clone(), value.clone());
        }
    }
    let pairs = given.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let Ok(settings) = flags::canonical(pairs) else { return environment };
    others
        .extend(settings.into_iter().map(|(name, value)| (flags::variable_of_name(&name), value)));
    others
}

/// Like [`child::version_text`], without an async runtime. A timeout is not an error.
fn version_output(
    binary: &Path,
    account: Option<&Account>,
    clock: &dyn Clock,
) -> io::Result<String> {
    let limit = if is_script(binary) { SCRIPT_ANSWER_MAX } else { BINARY_ANSWER_MAX };
    let mut process = child::version_command(binary, account.cloned()).spawn()?;
    let output = process.stdout.take().map(|stdout| read_within(stdout, limit, clock));
    if let Ok(group) = i32::try_from(process.id()) {
        // The child leads the group and has not been reaped, so the id cannot have been reused.
        killpg(Pid::from_raw(group), Signal::SIGKILL).unwrap_or_default();
    }
    process.wait()?;
    Ok(String::from_utf8_lossy(&output.unwrap_or_default()).into_owned())
}

fn is_script(binary: &Path) -> bool {
    let mut start = [0; 2];
    File::open(binary).and_then(|mut file| file.read_exact(&mut start)).is_ok() && start == *b"#!"
}

fn read_within(mut stdout: ChildStdout, limit: Duration, clock: &dyn Clock) -> Vec<u8> {
    let deadline = clock.now() + limit;
    let (mut output, mut chunk) = (Vec::new(), [0; 512]);
    while output.len() < OUTPUT_BYTES_MAX {
        let left = deadline.saturating_duration_since(clock.now()).as_millis();
        let millis = u16::try_from(left).unwrap_or(u16::MAX);
        let ready = poll(&mut [PollFd::new(stdout.as_fd(), PollFlags::POLLIN)], millis);
        match ready {
            Err(Errno::EINTR) => continue,
            Ok(0) | Err(_) => break,
            Ok(_) => {}
        }
        match stdout.read(&mut chunk) {
            Ok(0) | Err(_) => break,
            Ok(count) => output.extend_from_slice(&chunk[..count]),
        }
    }
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_of_a_translated_node_compares_equal_to_its_order() {
        let ordered: BTreeMap<String, String> = [
            ("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "true"),
            ("ETCD_EXPERIMENTAL_MEMORY_MLOCK", "true"),
            ("ETCD_LOG_OUTPUTS", "stderr"),
            ("ETCD_LOGGER", "zap"),
            ("GOGC", "50"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
        for version in ["3.3.15", "3.7.5"] {
            let running = Program::parse(version, false).unwrap().translate_environment(&ordered);
            assert_ne!(running, ordered, "{version}");
            assert_eq!(canonical(running), ordered, "{version}");
        }
    }
}
