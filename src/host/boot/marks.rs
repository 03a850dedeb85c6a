//! Distinguishes the manager's init scripts, units and drop-ins from those of another etcd, which
//! may mention the manager in a comment or a path.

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
        let code = without_comment(line);
        // systemd generates a unit with this setting from the manager's script.
        let pid_file = code.strip_prefix("PIDFile=").and_then(|path| path.rsplit('/').next());
        HEADERS.iter().any(|header| line.starts_with(header))
            || pid_file.is_some_and(|name| name.starts_with("etcd-manager"))
            || (code.starts_with("DAEMON=") && code.ends_with("/etcd-manager"))
            || code.contains("etcd-manager agent")
    })
}

/// Whether a file such as `/etc/default/etcd` holds the agent's options.
#[must_use]
pub fn is_own_options_file(text: &str) -> bool {
    let names_settings = |code: &str| {
        let options = ["--file ", "--file=", "--config ", "--config="];
        code.contains("etcd-manager") && options.iter().any(|option| code.contains(option))
    };
    text.contains("etcd-manager-agent(1)") || text.lines().map(without_comment).any(names_settings)
}

fn without_comment(line: &str) -> &str {
    line.split_once('#').map_or(line, |(code, _)| code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packaged_files_and_handwritten_ones_that_start_the_agent_are_recognised() {
        for text in [
            include_str!("../../../sysvinit/etcd"),
            include_str!("../../../systemd/etcd.service"),
            include_str!("../../../systemd/etcd-manager.service"),
        ] {
            assert!(is_own_service_file(&text.replace("/usr/bin/etcd-manager", "/opt/em")));
        }
        for text in [
            "[Service]\nPIDFile=/var/run/etcd-manager-events.pid\n",
            "ExecStart=/opt/em/etcd-manager agent --auto\n",
            "DAEMON=/usr/local/bin/etcd-manager\n",
        ] {
            assert!(is_own_service_file(text), "{text}");
        }
        assert!(is_own_options_file(include_str!("../../../config/etcd.default")));
        assert!(is_own_options_file("DAEMON_ARGS='--config /etc/etcd-manager/a.toml'\n"));
    }

    #[test]
    fn mentioning_the_manager_does_not_make_a_file_its_own() {
        for text in [
            "# Later, use /usr/bin/etcd-manager agent\nexec etcd\n",
            "ExecStart=/home/ops/etcd-manager/etcd\nPIDFile=/run/etcd-manager/etcd.pid\n",
            "ExecStartPost=/usr/local/bin/etcd-manager-notify\nExecStop=/usr/bin/etcd-manager status\n",
            "[Unit]\nConflicts=etcd-manager.service\n",
        ] {
            assert!(!is_own_service_file(text), "{text}");
        }
        assert!(!is_own_options_file("# Until etcd-manager takes over.\nDAEMON_ARGS=--name=a\n"));
        assert!(!is_own_options_file("DAEMON_ARGS='--config-file /srv/etcd-manager/etcd.yml'\n"));
    }
}
