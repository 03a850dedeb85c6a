#!/bin/bash
# Tests that the package works as installed, under systemd: the service chooses its mode, a node runs as etcd with
# managed TLS, a node can lock its memory, and the backup timer works.
#
# Usage, as root: defaults.sh ROOT PACKAGE
#
# ROOT is a Debian root file system with systemd (docs/internals/testing.md) and is not modified.
set -u
root=$(realpath "$1") package=$(realpath "$2")
kind=${package##*.}
. "$(dirname "$0")/container.sh"
etc=/etc/etcd-manager

listens() { [ -n "$(inside ss -Hltn "sport = :$1")" ]; }

boot
install "$package"
{ grep -q 'etcd-manager init' "$work/said" && grep -q 'etcd-manager join' "$work/said"; } || failed "the hint lacks init or join"

if [ "$kind" = rpm ]; then
    # As on RHEL 9 without chkconfig. An upgrade removes the init script that an earlier package created.
    run rm /lib/systemd/systemd-sysv-install
    run rpm -U --nodeps --replacepkgs "/pkg/${package##*/}"
    run test ! -e /etc/rc.d/init.d/etcd
    run systemctl enable etcd
fi

# An unconfigured package does not make a workstation a host.
as_user() { inside setpriv --reuid nobody --regid nogroup --clear-groups env -C /tmp HOME=/tmp XDG_CONFIG_HOME=/tmp etcd-manager "$@" >"$work/said" 2>&1; }
as_user status; ! grep -q 'permission denied' "$work/said" || failed "the package hides the user's contexts"

# A container cannot raise its limit on locked memory if this machine withholds CAP_SYS_RESOURCE. Then only root can
# lock memory.
locker=etcd
inside sh -c 'ulimit -l unlimited' 2>/dev/null || { locker=root; echo "NOT TESTED: locking memory as etcd, because the limit cannot be raised here"; }
[ "$(inside systemctl show -p LimitMEMLOCK --value etcd-manager)" = infinity ] || failed "the unit limits locked memory"
# The manual's way for a hook to leave the sandbox.
mkdir "$work/root$etc/hooks"
sed -n '/^#!\/bin\/sh/,/^```/{/```/!p}' "$here/../../docs/hosts/service.md" >"$work/root$etc/hooks/before"
printf '#!/bin/sh\necho "$ETCD_MANAGER_CLUSTER" >/etc/hooked\n' >"$work/root/usr/local/sbin/my-hook"
run chmod +x $etc/hooks/before /usr/local/sbin/my-hook
cat >"$work/root$etc/cluster.toml" <<END
[cluster]
name = "single"
dir = "/var/lib/etcd-manager/single"
[hooks]
before = "$etc/hooks/before"
[defaults]
user = "$locker"
[defaults.flags]
experimental-memory-mlock = true
[[node]]
name = "n1"
host = "127.0.0.1"
END
expect 0 start
run etcd-manager apply $etc/cluster.toml
as_user status; mentions 'sudo /usr/bin/etcd-manager'
! listens 2378 || failed "the agent is in multi-host mode, although agent.toml names no host"
run grep -x single /etc/hooked
locked=$(inside awk '$1 == "VmLck:" { print $2 }' "/proc/$(nodes)/status")
[ "${locked:-0}" -gt 8192 ] || failed "the node has locked ${locked:-0} KiB, which is within the default limit"
echo "ok: cluster.toml alone selects single-machine mode; a node of $locker locks $locked KiB"

! inside systemctl --quiet is-enabled etcd-manager-backup.timer || failed "the package enables the backup timer"
backups=/var/lib/etcd-manager-backup/backups
echo "BACKUP_ARGS=--endpoints http://127.0.0.1:2379 --to $backups --keep-last 2" >"$work/root$etc/backup.env"
# A test restore needs more free space than the container has.
mount -o remount,size=4g "$work"
run systemctl start etcd-manager-backup.service
run etcd-manager backup verify --from $backups --max-age 1h
back_up() {
    echo "BACKUP_ARGS=--endpoints http://127.0.0.1:2379 $*" >"$work/root$etc/backup.env"
    inside systemctl reset-failed
    inside systemctl start etcd-manager-backup.service >"$work/said" 2>&1
}
logged() { inside journalctl -u etcd-manager-backup --grep "$1"; }
! back_up --to /var/tmp/backups || failed "the service accepts its private directory"
! back_up --to /var/backups/etcd || failed "the service leaves its sandbox"
seen "the backup service explains its sandbox" logged DynamicUser=no
run install -m 600 -o nobody /etc/hosts /etc/token
include="--to $backups --include /etc/token --recipient $(inside etcd-manager backup keygen /root/backup.key 2>/dev/null)"
! back_up "$include" || failed "the service reads another user's file by default"
mkdir "$work/root/etc/systemd/system/etcd-manager-backup.service.d"
for setting in AmbientCapabilities=CAP_DAC_READ_SEARCH User=root; do
    printf '[Service]\n%s\n' $setting >"$work/root/etc/systemd/system/etcd-manager-backup.service.d/read.conf"
    run systemctl daemon-reload
    back_up "$include" || failed "the service cannot read a key with $setting"
done
run systemctl enable --now etcd-manager-backup.timer
echo "ok: the backup service stores a verified backup"
expect 0 stop; none || failed "a node is left after stop"

# Follow the hint. `join` refuses a machine that has a cluster of its own.
rm "$work/root$etc/cluster.toml"
operator=(env -C /root HOME=/root XDG_CONFIG_HOME=/root/.config etcd-manager)
run "${operator[@]}" init secure 127.0.0.1 --no-auth
run etcd-manager join --token-file /root/pki/tokens/127.0.0.1.token
! grep -qs DAEMON_ARGS "$work/root$etc/service.conf" || failed "join had to override the service's options"
listens 2378 || failed "the agent is in single-machine mode, although agent.toml names a host"
run "${operator[@]}" apply
[ "$(inside ps -o user= -p "$(nodes)")" = etcd ] || failed "the node does not run as etcd"
inside grep -qz '^ETCD_CERT_FILE=' "/proc/$(nodes)/environ" || failed "the node does not use TLS"
for key in $etc/pki/hosts/127.0.0.1/{agent,issuer}-key.pem; do
    run test -f "$key"
    ! inside setpriv --reuid etcd --regid etcd --clear-groups test -r "$key" || failed "etcd can read $key"
done
echo "ok: \`host\` in agent.toml selects multi-host mode; a node runs as etcd with managed TLS"
remove; none || failed "a node is left after the removal"
! inside systemctl --quiet is-active etcd-manager-backup.timer || failed "the backup timer runs after the removal"
run test ! -L /etc/systemd/system/timers.target.wants/etcd-manager-backup.timer
run test -d $backups
echo "passed: defaults $kind"
