//! Reads what is installed and running on a host, without changing anything.

use std::{collections::BTreeMap, path::Path};

use super::{
    programs::Glibc,
    shell::{SCRIPT_MAX, Shell, SshError},
};

/// Prints `survey KEY=VALUE` lines. `$1` is the path of the agent's certificate.
const SCRIPT: &str = r#"
set +e
report() { printf '\nsurvey %s=%s\n' "$1" "$2"; }
sum() { sha256sum 2>/dev/null <"$1" | cut -d ' ' -f 1; }
setting() { sed -n "s/^ *$1 *= *[\"']\([^\"']*\).*/\1/p" /etc/etcd-manager/agent.toml | sed 1q; }
exec 2>/dev/null
report uid "$(id -u)"
report machine "$(uname -m)"
report glibc "$(getconf GNU_LIBC_VERSION | cut -d ' ' -f 2)"
pid=$(sed 1q /run/etcd-manager.pid)
program=$(readlink "/proc/$pid/exe")
program=${program% (deleted)}
case $program in
    */etcd-manager | */etcd-manager.previous) dir=${program%/*}; report running "$(sum "/proc/$pid/exe")" ;;
    *) dir=/usr/local/bin; [ ! -e /usr/bin/etcd-manager ] || dir=/usr/bin ;;
esac
report dir "$dir"
if [ -e "$dir/etcd-manager" ]; then
    report manager "$(sum "$dir/etcd-manager")"
    report node "$(sum "$dir/etcd-node")"
    report version "$("$dir/etcd-manager" --version | cut -d ' ' -f 2)"
    "$dir/etcd-manager" join --help >/dev/null && report join yes
    { dpkg-query -S "$dir/etcd-manager" || rpm -qf "$dir/etcd-manager"; } >/dev/null && report package yes
    [ -e "$dir/.etcd-manager-unconfirmed" ] && report unconfirmed yes
fi
if [ -d /run/systemd/system ]; then
    report systemd yes
    systemctl cat etcd-manager.service >/dev/null && report service yes
    systemctl --quiet is-active fapolicyd && report fapolicyd yes
else
    grep -Eq '^# processname: etcd-manager|^DAEMON=.*/etcd-manager$|^[^#;]*(/etcd-manager agent|etcd-manager agent --)' /etc/init.d/etcd &&
        report service yes
fi
[ -e /run/etcd-manager.restart ] && report restart yes
report host "$(setting host)"
[ -e "$1" ] && [ ! -e "$(setting state-dir)/enrolment/token" ] && report enrolled yes
true"#;

/// The installed programs.
#[derive(Debug, Clone, Default)]
pub(super) struct Installed {
    /// The SHA-256 of `etcd-manager`.
    pub(super) manager: String,
    /// The SHA-256 of `etcd-node`. Empty if it is missing.
    pub(super) node: String,
    /// Empty if `etcd-manager` does not run.
    pub(super) version: String,
    pub(super) can_join: bool,
    pub(super) is_packaged: bool,
}

/// The state of one host.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent observations")]
pub(super) struct Survey {
    pub(super) machine: String,
    pub(super) glibc: Option<Glibc>,
    /// The directory that holds the programs, or will hold them.
    pub(super) dir: String,
    pub(super) installed: Option<Installed>,
    /// Whether an upgrade was started but never seen to work.
    pub(super) is_unconfirmed: bool,
    /// The SHA-256 of the running agent's program.
    pub(super) running: Option<String>,
    /// Whether `--copy` changes `agent.toml`, or has changed it since the agent started.
    pub(super) needs_restart: bool,
    pub(super) has_systemd: bool,
    pub(super) has_service: bool,
    pub(super) has_fapolicyd: bool,
    /// `host` in `agent.toml`.
    pub(super) configured_as: Option<String>,
    /// Whether the agent has its certificate and is not waiting for enrolment.
    pub(super) is_enrolled: bool,
}

pub(super) async fn survey(shell: &Shell, certificate: &Path) -> Result<Survey, SshError> {
    let output = shell.run(SCRIPT, &[&certificate.to_string_lossy()], &[], SCRIPT_MAX).await?;
    parse(&output).ok_or_else(|| {
        let advice = "Check that the account has a working shell, and becomes root";
        SshError::Script(format!("    the host did not report its state. {advice}"))
    })
}

fn parse(output: &str) -> Option<Survey> {
    let pairs = output.lines().filter_map(|line| line.strip_prefix("survey ")?.split_once('='));
    let values: BTreeMap<&str, &str> = pairs.filter(|(_, value)| !value.is_empty()).collect();
    let get = |key: &str| values.get(key).map(|value| value.replace(char::is_control, ""));
    get("uid").filter(|uid| uid == "0")?;
    Some(Survey {
        machine: get("machine")?,
        glibc: get("glibc").as_deref().and_then(Glibc::parse),
        dir: get("dir")?,
        installed: get("manager").map(|manager| Installed {
            manager,
            node: get("node").unwrap_or_default(),
            version: get("version").unwrap_or_default(),
            can_join: get("join").is_some(),
            is_packaged: get("package").is_some(),
        }),
        is_unconfirmed: get("unconfirmed").is_some(),
        running: get("running"),
        needs_restart: get("restart").is_some(),
        has_systemd: get("systemd").is_some(),
        has_service: get("service").is_some(),
        has_fapolicyd: get("fapolicyd").is_some(),
        configured_as: get("host"),
        is_enrolled: get("enrolled").is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_messages_are_ignored_and_root_is_required() {
        let output = "Welcome\nsurvey uid=0\nsurvey machine=aarch64\nsurvey glibc=2.17\nsurvey dir=/usr/bin\nsurvey host=\n";
        let survey = parse(output).unwrap();
        assert_eq!((survey.machine.as_str(), survey.glibc), ("aarch64", Some(Glibc(2, 17))));
        assert!(survey.installed.is_none() && survey.configured_as.is_none());
        assert!(parse(&output.replace("uid=0", "uid=1000")).is_none());
        assert!(parse("This account is currently not available.").is_none());
    }
}
