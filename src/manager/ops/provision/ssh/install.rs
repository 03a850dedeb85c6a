//! The scripts that change a host: install the programs, run `join` and restart the agent.

use super::{
    programs::Programs,
    shell::{COPY_MAX, SCRIPT_MAX, Shell, SshError},
};

/// Creates `$stage` in the directory `$1`, and removes it on exit. `store NAME BYTES SHA256` reads a
/// file into it, and `receive NAME BYTES SHA256 [ARGUMENT]` also tries to run that file.
pub(super) const STAGE: &str = r#"
stage=$1/.etcd-manager-stage.$$.$(date +%s)
mkdir -m 700 "$stage"
trap 'rm -rf "$stage"' EXIT
trap 'exit 1' HUP INT PIPE TERM
store() {
    timeout 900 head -c "$2" >"$stage/$1"
    [ "$(sha256sum <"$stage/$1")" = "$3  -" ] || { echo "the copy of $1 has a wrong checksum" >&2; exit 1; }
}
receive() {
    store "$@"
    chmod 755 "$stage/$1"
    "$stage/$1" "${4:---version}" </dev/null >/dev/null || { echo "$1 does not run on this host" >&2; exit 1; }
}"#;

/// Replaces `etcd-manager` last, so that an interrupted upgrade still reports the old version. The
/// first line removes stages that a crash left behind. etcdctl goes where the packages put it, so
/// that it never replaces upstream's.
const INSTALL: &str = r#"
find "$1" -maxdepth 1 -name '.etcd-manager-stage.*' -mmin +120 -exec rm -rf {} +
receive etcd-manager "$3" "$4"
receive etcd-node "$5" "$6"
if [ -n "${7:-}" ]; then
    receive etcdctl "$7" "$8" --help
    sync "$stage/etcdctl"
    lib=$1/../lib/etcd-manager
    mkdir -p "$lib"
    mv -f "$stage/etcdctl" "$lib/etcdctl"
    ! command -v restorecon >/dev/null || restorecon "$lib/etcdctl" || true
fi
sync "$stage/etcd-manager" "$stage/etcd-node"
if [ -e "$1/etcd-manager" ] && [ ! -e "$1/.etcd-manager-unconfirmed" ]; then
    for name in etcd-node etcd-manager; do
        [ ! -e "$1/$name" ] || [ "$1/$name" -ef "$1/$name.previous" ] || ln -f "$1/$name" "$1/$name.previous"
    done
    [ "$2" = no ] || : >"$1/.etcd-manager-unconfirmed"
fi
for name in etcd-node etcd-manager; do
    mv -f "$stage/$name" "$1/$name"
    ! command -v restorecon >/dev/null || restorecon "$1/$name" || true
done
sync "$1""#;

/// While this file exists, `*.previous` are the last programs that worked, and are not replaced.
const CONFIRM: &str = r#"rm -f "$1/.etcd-manager-unconfirmed""#;

/// Both commands leave the nodes running.
const RESTART: &str = r#"
if [ -d /run/systemd/system ]; then
    timeout 150 systemctl restart etcd-manager || { journalctl -q --no-pager -n 6 -u etcd-manager >&2; exit 1; }
    # The agents of further clusters use the same programs. Each unit has the name of its PID file.
    for file in /run/etcd-manager[-@]*.pid; do
        unit=$(basename "$file" .pid).service
        if [ -e "$file" ] && systemctl -q is-active "$unit"; then timeout 150 systemctl restart "$unit"; fi
    done
else
    service etcd restart </dev/null >&2
fi
rm -f /run/etcd-manager.restart"#;

const JOIN: &str = r#""$1/etcd-manager" join --again; rm -f /run/etcd-manager.restart"#;

/// Copies the programs into `dir`, keeping any existing ones as `*.previous`. If the host has an
/// agent, call [`confirm`] once it works with the new programs.
pub(super) async fn programs(
    shell: &Shell,
    dir: &str,
    programs: &Programs,
    has_agent: bool,
) -> Result<(), SshError> {
    let arguments = arguments(dir, programs, has_agent);
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let input: Vec<&[u8]> = programs.all().map(|program| program.bytes.as_slice()).collect();
    shell.run(&format!("{STAGE}{INSTALL}"), &arguments, &input, COPY_MAX).await.map(drop)
}

/// The arguments of [`INSTALL`].
fn arguments(dir: &str, programs: &Programs, has_agent: bool) -> Vec<String> {
    let first = [dir, if has_agent { "yes" } else { "no" }].map(str::to_owned);
    let files = programs.all().flat_map(|it| [it.bytes.len().to_string(), it.sha256.clone()]);
    first.into_iter().chain(files).collect()
}

/// Records that the installed programs work.
pub(super) async fn confirm(shell: &Shell, dir: &str) -> Result<(), SshError> {
    shell.run(CONFIRM, &[dir], &[], SCRIPT_MAX).await.map(drop)
}

pub(super) async fn restart(shell: &Shell) -> Result<(), SshError> {
    shell.run(RESTART, &[], &[], SCRIPT_MAX).await.map(drop)
}

/// Runs `join`, and returns its warnings.
pub(super) async fn join(shell: &Shell, dir: &str, token: &str) -> Result<Vec<String>, SshError> {
    let output = shell.run(JOIN, &[dir], &[token.as_bytes(), b"\n"], SCRIPT_MAX).await?;
    Ok(output.lines().filter_map(|it| it.strip_prefix("warning: ")).map(str::to_owned).collect())
}

/// The command that restores the previous programs on a host.
pub(super) fn rollback_command(dir: &str) -> String {
    format!(
        "cd {} && mv etcd-node.previous etcd-node && mv etcd-manager.previous etcd-manager && rm -f .etcd-manager-unconfirmed && if [ -d /run/systemd/system ]; then systemctl restart etcd-manager; else service etcd restart; fi",
        base::shell::word(dir)
    )
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        io::Write,
        process::{Command, Stdio},
    };

    use super::*;
    use crate::provision::ssh::programs::Program;

    fn script(body: &str) -> Program {
        Program::new(format!("#!/bin/sh\n{body}\n").into_bytes())
    }

    #[expect(clippy::disallowed_methods, reason = "the test runs the script without SSH")]
    fn install(dir: &str, programs: &Programs) {
        let mut shell = Command::new("sh");
        shell.args(["-euc", &format!("{STAGE}{INSTALL}"), "sh"]);
        shell.args(arguments(dir, programs, true)).stdin(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        for program in programs.all() {
            shell.stdin.as_mut().unwrap().write_all(&program.bytes).unwrap();
        }
        assert!(shell.wait().unwrap().success());
    }

    #[test]
    fn etcdctl_is_optional_and_stays_out_of_bin() {
        let root = tempfile::tempdir().unwrap();
        let (bin, lib) = (root.path().join("bin"), root.path().join("lib/etcd-manager"));
        fs::create_dir_all(&bin).unwrap();
        let mut programs = Programs {
            manager: script(": manager"),
            node: script(": node"),
            ..Programs::default()
        };
        install(bin.to_str().unwrap(), &programs);
        assert!(!lib.exists() && !bin.join(".etcd-manager-unconfirmed").exists());

        // Like upstream's, it has no `--version`.
        let etcdctl = programs.etcdctl.insert(script("[ $1 = --help ]")).bytes.clone();
        install(bin.to_str().unwrap(), &programs);
        assert_eq!(fs::read(lib.join("etcdctl")).unwrap(), etcdctl);
        assert_eq!(fs::read(bin.join("etcd-node")).unwrap(), programs.node.bytes);
        assert!(!bin.join("etcdctl").exists() && bin.join(".etcd-manager-unconfirmed").exists());
    }
}
