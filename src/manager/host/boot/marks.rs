//! Distinguishes the manager's init scripts, units and drop-ins from those of another etcd, which
//! may mention the manager in a comment or a path.

use std::{io::ErrorKind, path::Path};

/// Each file that any release has written has a line that starts with one of these.
const HEADERS: [&str; 6] = [
    "Documentation=man:etcd-manager(1)",
    "# processname: etcd-manager",
    "# Written by etcd-manager:",
    "# Emptied by etcd-manager,",
    "# Added by `etcd-manager join`",
    // A drop-in that release e3bad29 emptied.
    "# etcd-manager has put its own unit",
];

/// Whether a script, unit or drop-in was written by the manager, or starts its agent.
#[must_use]
pub fn is_own_service_file(text: &str) -> bool {
    text.lines().any(|line| {
        // A semicolon starts a comment in a unit.
        let code = line.split(['#', ';']).next().unwrap_or_default();
        // systemd generates a unit with this setting from the manager's script.
        let pid_file = code.strip_prefix("PIDFile=").and_then(|path| path.rsplit('/').next());
        HEADERS.iter().any(|header| line.starts_with(header))
            || pid_file.is_some_and(|name| name.starts_with("etcd-manager"))
            || (code.starts_with("DAEMON=") && code.ends_with("/etcd-manager"))
            || code.contains("/etcd-manager agent")
            || code.contains("etcd-manager agent --")
    })
}

/// Whether a script or unit exists and belongs to another installation. The manager writes no
/// oversized one.
#[must_use]
pub fn is_foreign_service_file(file: &Path) -> bool {
    disk::read_small(file).map_or_else(
        |error| error.kind() == ErrorKind::FileTooLarge,
        |text| !is_own_service_file(&String::from_utf8_lossy(&text)),
    )
}

/// Whether a file such as `/etc/default/etcd` holds the agent's options.
#[must_use]
pub fn is_own_options_file(text: &str) -> bool {
    let headers = ["# Options for this host's agent", "# Options of this host's agent"];
    let options = ["--file ", "--file=", "--config ", "--config="];
    text.lines().any(|line| {
        let code = line.split('#').next().unwrap_or_default();
        headers.iter().any(|header| line.starts_with(header))
            || (code.contains("etcd-manager") && options.iter().any(|it| code.contains(it)))
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Whether the pattern of a function in the packages' script matches the text.
    #[expect(clippy::disallowed_methods, reason = "the script uses grep")]
    fn script_matches(function: &str, text: &str) -> bool {
        let script = include_str!("../../../../scripts/package/service");
        let (_, body) = script.split_once(&format!("\n{function}() {{")).unwrap();
        let pattern = body.split('\'').nth(1).unwrap();
        let grep = ["-c", r#"printf %s "$1" | grep -Eq "$0""#, pattern, text];
        Command::new("sh").args(grep).status().unwrap().success()
    }

    fn check_service_file(text: &str, is_own: bool) {
        assert_eq!(is_own_service_file(text), is_own, "{text}");
        assert_eq!(script_matches("is_foreign", text), is_own, "{text}");
    }

    fn check_options_file(text: &str, is_own: bool) {
        assert_eq!(is_own_options_file(text), is_own, "{text}");
        assert_eq!(script_matches("has_foreign_options", text), is_own, "{text}");
    }

    #[test]
    fn packaged_files_and_handwritten_ones_that_start_the_agent_are_recognised() {
        for text in [
            include_str!("../../../../sysvinit/etcd"),
            include_str!("../../../../systemd/etcd.service"),
            include_str!("../../../../systemd/etcd-manager.service"),
        ] {
            check_service_file(&text.replace("/usr/bin/etcd-manager", "/opt/em"), true);
        }
        for text in [
            "ExecStart=/opt/em/etcd-manager agent $ARGS\n",
            "exec etcd-manager agent --auto\n",
            "DAEMON=/usr/local/bin/etcd-manager\n",
        ] {
            check_service_file(text, true);
        }
        assert!(is_own_service_file("[Service]\nPIDFile=/var/run/etcd-manager-events.pid\n"));
        for text in [
            include_str!("../../../../config/etcd.default"),
            "# Options of this host's agent (etcd-manager-agent(1)).\n",
            "DAEMON_ARGS='--config /etc/etcd-manager/a.toml'\n",
        ] {
            check_options_file(text, true);
        }
    }

    #[test]
    fn mentioning_the_manager_does_not_make_a_file_its_own() {
        for text in [
            "# Later, use /usr/bin/etcd-manager agent\nexec etcd\n",
            "; Later, use /usr/bin/etcd-manager agent\n",
            "Description=Our etcd (not run by the etcd-manager agent)\n",
            "ExecStart=/home/ops/etcd-manager/etcd\nPIDFile=/run/etcd-manager/etcd.pid\n",
            "ExecStartPost=/usr/local/bin/etcd-manager-notify\nExecStop=/usr/bin/etcd-manager status\n",
            "[Unit]\nConflicts=etcd-manager.service\n",
        ] {
            check_service_file(text, false);
        }
        assert!(is_foreign_service_file("/dev/zero".as_ref()));
        for text in [
            "# Before migrating, read etcd-manager-agent(1).\nDAEMON_ARGS=--name=a\n",
            "DAEMON_ARGS='--config-file /srv/etcd-manager/etcd.yml'\n",
        ] {
            check_options_file(text, false);
        }
    }
}
