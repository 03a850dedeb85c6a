#!/bin/bash
# Tests install, upgrade, removal and `service etcd` in a container with sysvinit as pid 1.
#
# Usage, as root: sysvinit.sh ROOT FIRST SECOND
#
# FIRST and SECOND are both .deb or both .rpm, and SECOND has the higher version. ROOT is a Debian root file system with
# sysvinit (docs/internals/testing.md) and is not modified. The container is removed on exit.
set -u
root=$(realpath "$1") first=$(realpath "$2") second=$(realpath "$3")
kind=${first##*.}
. "$(dirname "$0")/container.sh"

agent() { head -n 1 "$work/root/run/etcd-manager.pid" 2>/dev/null || inside head -n 1 /run/etcd-manager.pid; }
# mode FILE MODE OWNER
mode() { [ "$(inside stat -c '%a %U:%G' "$1")" = "$2 $3" ] || failed "$1: $(inside stat -c '%a %U:%G' "$1"), not $2 $3"; }

script=/etc/init.d/etcd
boot; echo "ok: booted, $(inside ps -o comm= -p 1) is pid 1"

install "$first"
[ ! -e "$work/root/run/etcd-manager.pid" ] || failed "started without a spec"
[ "$kind" = rpm ] || ls "$work/root/etc/rc2.d/"S??etcd "$work/root/etc/rc0.d/"K??etcd >/dev/null || failed "no links"
mode /usr/bin/etcd-manager 755 root:root; mode /usr/bin/etcd-node 755 root:root; mode $script 755 root:root
mode $options 644 root:root; mode /etc/logrotate.d/etcd-manager 644 root:root
mode /etc/etcd-manager 750 root:etcd; mode /etc/etcd-manager/agent.toml 644 root:root; mode /var/lib/etcd-manager 755 root:root
[ "$(inside getent passwd etcd | cut -d: -f6)" = /var/lib/etcd-manager ] || failed "no user"
for page in 1/etcd-manager.1 1/etcd-manager-apply.1 8/etcd-node.8; do
    ls "$work/root/usr/share/man/man$page"* >/dev/null || failed "no man page $page"
done
for page in "$here"/../../docs/{,*/,*/*/}*.md; do
    page=${page#"$here"/../../}
    [ -f "$work/root/usr/share/doc/etcd-manager/$page" ] || failed "the package lacks $page"
done
for word in $(inside etcd-manager agent --help | grep -o -e '--[a-z-]*'); do
    zcat -f "$work/root/usr/share/man/man1/etcd-manager-agent.1"* | sed 's/\\-/-/g' | grep -q -e "$word" || failed "man page lacks $word"
done
inside bash -c '. /usr/share/bash-completion/completions/etcd-manager && complete -p etcd-manager' >/dev/null || failed "no completion"
inside logrotate -d /etc/logrotate.d/etcd-manager >"$work/said" 2>&1 || failed "logrotate"
grep -q error: "$work/said" && failed "logrotate"
echo "ok: files, modes, user, man pages, manual, completions, logrotate"

expect 3 status; expect 6 start
write_spec sv
expect 7 reload; expect 0 condrestart; expect 0 try-restart; expect 0 stop; expect 2 bogus
expect 0 start; expect 0 start; expect 0 status
inside etcd-manager apply /etc/etcd-manager/cluster.toml >"$work/said" 2>&1 || failed "apply"
three || failed "expected three nodes"
[ "$(inside ps -o user= -p "$(nodes | head -n 1)")" = etcd ] || failed "not run as etcd"
before=$(nodes)
for verb in restart reload force-reload condrestart try-restart; do
    old=$(agent); expect 0 $verb
    { [ "$(agent)" != "$old" ] && same; } || failed "$verb: agent $old, $(agent)"
done
echo "ok: service etcd start, status, restart, reload, force-reload, condrestart, try-restart: same nodes"
old=$(agent); inside kill -9 "$old"
another() { [ "$(agent)" != "$old" ] && inside service etcd status; }
seen "kill -9: another agent" another; same || failed "kill -9 touched nodes"
expect 0 start; same || failed "start touched nodes"

old=$(agent); printf '# by hand\n' >>"$work/root$options"
install "$second"
{ [ "$(agent)" != "$old" ] && same; } || failed "the upgrade: agent $old, $(agent), nodes $before, $(nodes)"
grep -q 'by hand' "$work/root$options" || failed "an edited $options was replaced"
case $kind in deb) version=$(inside dpkg-query -W -f '${Version}' etcd-manager) ;; rpm) version=$(inside rpm -q etcd-manager) ;; esac
echo "ok: upgrade to $version: new agent, same nodes, edited options kept"
if [ "$kind" = deb ]; then
    inside sh -c '/var/lib/dpkg/info/etcd-manager.postinst configure 0.1.0-1 && /var/lib/dpkg/info/etcd-manager.postinst configure 0.1.0-1' >"$work/said" 2>&1 || failed "postinst twice"
else
    inside rpm -U --nodeps --replacepkgs "/pkg/${second##*/}" >"$work/said" 2>&1 || failed "the same package again"
fi
{ same && three; } || failed "rerunning the scripts touched nodes"; echo "ok: rerunning the scripts changes nothing"

expect 0 stop; none || failed "nodes left after stop"; expect 3 status; expect 0 stop
expect 0 start; seen "start brings them back" three
# An .rpm relies on chkconfig to start at boot, and Debian has no chkconfig.
if [ "$kind" = deb ]; then
    inside shutdown -r now; wait "$nspawn"; echo "ok: went down for reboot ($?)"
    [ "$(tail -n 12 "$work/root/var/log/etcd-manager.log" | grep -c "stopped because the host's service is stopping")" -eq 3 ] || failed "the shutdown did not stop etcd"
    echo "ok: the shutdown stopped the nodes"
    boot; seen "nodes start automatically at boot" three
fi

remove
none || failed "nodes left after a removal"
for file in etc/etcd-manager/cluster.toml var/lib/etcd-manager/sv; do
    [ -e "$work/root/$file" ] || failed "$file was deleted on removal"
done
inside getent passwd etcd >/dev/null || failed "the etcd user was deleted"
echo "ok: removal: nodes stopped, spec, data and user kept"
if [ "$kind" = deb ]; then
    inside dpkg -P etcd-manager >"$work/said" 2>&1 || failed "purge"
    for file in $options $script /etc/etcd-manager/agent.toml; do [ ! -e "$work/root$file" ] || failed "$file is left after a purge"; done
    [ -e "$work/root/etc/etcd-manager/cluster.toml" ] && [ -d "$work/root/var/lib/etcd-manager/sv" ] || failed "a purge deleted data"
    echo "ok: purge: conffiles gone, spec and data kept"
else
    grep -q 'by hand' "$work/root$options" || failed "an edited $options was deleted"
fi
echo "passed: sysvinit $kind"
