//! The scripts that change a host: install the programs, run `join` and restart the agent.

use super::{
    programs::Programs,
    session::{COPY_MAX, SCRIPT_MAX, Session, SshError, quote},
};

/// Creates `$stage` in the directory `$1`, and defines `receive NAME BYTES SHA256`, which stores a
/// program there. The stage is removed on exit.
pub(super) const STAGE: &str = r#"
stage=$1/.etcd-manager-stage.$$.$(date +%s)
mkdir -m 700 "$stage"
trap 'rm -rf "$stage"' EXIT
trap 'exit 1' HUP INT PIPE TERM
receive() {
    timeout 900 head -c "$2" >"$stage/$1"
    [ "$(sha256sum <"$stage/$1")" = "$3  -" ] || { echo "the copy of $1 has a wrong checksum" >&2; exit 1; }
    chmod 755 "$stage/$1"
    "$stage/$1" --version </dev/null >/dev/null || { echo "$1 does not run on this host" >&2; exit 1; }
}"#;

/// Replaces `etcd-manager` last, so that an interrupted upgrade still reports the old version. The
/// first line removes stages that a crash left behind.
const INSTALL: &str = r#"
find "$1" -maxdepth 1 -name '.etcd-manager-stage.*' -mmin +120 -exec rm -rf {} +
receive etcd-manager "$2" "$3"
receive etcd-node "$4" "$5"
sync "$stage/etcd-manager" "$stage/etcd-node"
if [ -e "$1/etcd-manager" ] && [ ! -e "$1/.etcd-manager-unconfirmed" ]; then
    for name in etcd-node etcd-manager; do
        [ ! -e "$1/$name" ] || [ "$1/$name" -ef "$1/$name.previous" ] || ln -f "$1/$name" "$1/$name.previous"
    done
    [ "$6" = no ] || : >"$1/.etcd-manager-unconfirmed"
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
else
    service etcd restart </dev/null >&2
fi"#;

const JOIN: &str = r#"exec "$1/etcd-manager" join --again"#;

/// Copies the programs into `dir`, keeping any existing ones as `*.previous`. If the host has an
/// agent, call [`confirm`] once it works with the new programs.
pub(super) async fn programs(
    session: &Session,
    dir: &str,
    programs: &Programs,
    has_agent: bool,
) -> Result<(), SshError> {
    let Programs { manager, node, .. } = programs;
    let sizes = [manager, node].map(|program| program.bytes.len().to_string());
    let has_agent = if has_agent { "yes" } else { "no" };
    let arguments = [dir, &sizes[0], &manager.sha256, &sizes[1], &node.sha256, has_agent];
    let script = format!("{STAGE}{INSTALL}");
    session.run(&script, &arguments, &[&manager.bytes, &node.bytes], COPY_MAX).await.map(drop)
}

/// Records that the installed programs work.
pub(super) async fn confirm(session: &Session, dir: &str) -> Result<(), SshError> {
    session.run(CONFIRM, &[dir], &[], SCRIPT_MAX).await.map(drop)
}

pub(super) async fn restart(session: &Session) -> Result<(), SshError> {
    session.run(RESTART, &[], &[], SCRIPT_MAX).await.map(drop)
}

pub(super) async fn join(session: &Session, dir: &str, token: &str) -> Result<(), SshError> {
    session.run(JOIN, &[dir], &[token.as_bytes(), b"\n"], SCRIPT_MAX).await.map(drop)
}

/// The command that restores the previous programs on a host.
pub(super) fn rollback_command(dir: &str) -> String {
    format!(
        "cd {} && mv etcd-node.previous etcd-node && mv etcd-manager.previous etcd-manager && rm -f .etcd-manager-unconfirmed && service etcd restart",
        quote(dir)
    )
}
