#!/bin/bash
# Tests install, upgrade, removal, the units and `service etcd` in a container with systemd as pid 1.
#
# Usage, as root: systemd.sh ROOT FIRST SECOND
#
# FIRST and SECOND are both .deb or both .rpm, and SECOND has the higher version. ROOT is a Debian root file system with
# systemd, dbus, adduser, procps and rpm (docs/internals/testing.md) and is not modified. The container is removed on exit.
set -u
root=$(realpath "$1") first=$(realpath "$2") second=$(realpath "$3")
kind=${first##*.}
. "$(dirname "$0")/container.sh"

show() { inside systemctl show -p "$1" --value etcd-manager.service; }
changed() { pid=$(show MainPID); [ "$pid" != "$agent" ] && [ "$pid" != 0 ] && [ "$(show ActiveState)" = active ]; }
named() { show StatusText | grep -q 'n1 runs (pid .*n2 runs (pid .*n3 runs (pid '; }
said() { inside journalctl --no-pager -u etcd-manager | grep -q "$1"; }

boot; echo "ok: booted"

install "$first"
[ "$(show ActiveState)" = inactive ] || failed "started without a spec"
# An .rpm follows the distribution's presets.
inside systemctl is-enabled -q etcd-manager etcd || [ "$kind" = rpm ] || failed "not enabled"
inside systemd-analyze verify --man=no /lib/systemd/system/etcd-manager.service /etc/systemd/system/etcd.service || failed "systemd-analyze verify"
inside service etcd start >"$work/said" 2>&1 && failed "start without a spec succeeded"
write_spec sd
inside systemctl start etcd || failed "start"
[ "$(show ActiveState)" = active ] || failed "the agent is not up after start"
inside etcd-manager apply /etc/etcd-manager/cluster.toml | tail -n 2
three || failed "expected three nodes"
[ "$(inside ps -o user= -p "$(nodes | head -n 1)")" = etcd ] || failed "not run as etcd"
seen "Status= names the nodes" named
run etcd-manager stop n1
seen "service etcd status names a stopped node" reports etcd 'n1 is down: .*etcd-manager start n1.*n2 runs'
run etcd-manager start n1
before=$(nodes)

agent=$(show MainPID); inside systemctl restart etcd-manager || failed "restart"
{ changed && same; } || failed "restart touched nodes"; echo "ok: systemctl restart etcd-manager: new agent, same nodes"
agent=$(show MainPID); inside kill -9 "$agent"
seen "kill -9: another agent" changed; same || failed "kill -9 touched nodes"
inside systemctl stop etcd-manager; same || failed "stop of the agent touched nodes"
inside systemctl start etcd-manager; same || failed "start of the agent touched nodes"; echo "ok: stop and start of the agent: same nodes"
agent=$(show MainPID); inside kill -STOP "$agent"
seen "a hung agent is replaced by the watchdog" changed; same || failed "the watchdog killed nodes"
said Watchdog || failed "the journal does not mention the watchdog"
agent=$(show MainPID); install "$second"
{ changed && same; } || failed "the upgrade touched nodes"; echo "ok: upgrade: new agent, same nodes"
inside etcd-manager status /etc/etcd-manager/cluster.toml

# Test `service etcd`, using Debian's `service` or the Red Hat emulation. MainPID is 0 for an agent outside systemd.
expect 0 start; expect 0 start; expect 0 status
{ [ "$(show MainPID)" != 0 ] && same; } || failed "starting an active service touched nodes"
for verb in restart reload force-reload condrestart try-restart; do
    agent=$(show MainPID); expect 0 $verb
    { changed && same; } || failed "service etcd $verb: agent $agent, $(show MainPID), nodes $before, $(nodes)"
done
[ "$(inside head -n 1 /run/etcd-manager.pid)" = "$(show MainPID)" ] || failed "two agents"
expect 2 bogus
echo "ok: service etcd start, status, restart, reload, force-reload, condrestart, try-restart: same nodes"
for signal in TERM KILL; do
    holder=$(inside systemctl show -p MainPID --value etcd); inside kill -s $signal "$holder"
    seen "etcd.service is up again after SIG$signal" inside sh -c "systemctl is-active -q etcd && [ \$(systemctl show -p MainPID --value etcd) != $holder ]"
    same || failed "the exit of etcd.service's process touched nodes"
done
spec=$work/root/etc/etcd-manager/cluster.toml; mv "$spec" "$spec.away"
agent=$(show MainPID); inside kill -9 "$agent"
seen "a permanent agent failure makes the service fail" inside sh -c '! systemctl is-active -q etcd && [ "$(systemctl is-active etcd-manager)" = failed ]'
same || failed "its failure touched nodes"
mv "$spec.away" "$spec"; expect 0 start; seen "service etcd start: agent up again" named; same || failed "the next start touched nodes"
inside systemctl stop etcd-manager; same || failed "the agent's exit touched nodes"
expect 0 stop; none || failed "nodes left by a stop without an agent"; expect 3 status
echo "ok: service etcd stop without an agent: no nodes"
apply() { inside etcd-manager apply /etc/etcd-manager/cluster.toml >"$work/said" 2>&1 || failed "apply without the service"; }
apply
# Red Hat's `service` runs the init script. Debian's only calls systemctl.
if [ "$kind" = rpm ]; then expect 0 stop; none || failed "stop left what apply had started"; apply; fi
seen "apply starts an agent and nodes without the service" three; before=$(nodes)
printf 'DAEMON_ARGS="--file /etc/etcd-manager/cluster.toml"\r\n\r\n' >"$work/root$options"
expect 0 start; seen "service etcd start: systemd's agent supervises the nodes" named
{ [ "$(show MainPID)" != 0 ] && same; } || failed "start did not take over from that agent"
echo "ok: service etcd start replaces the agent, with Windows line endings in $options"

inside systemctl stop etcd || failed "stop etcd"
none || failed "nodes left after stop"; [ "$(show ActiveState)" = inactive ] || failed "agent left after stop"
echo "ok: systemctl stop etcd: no nodes, no agent"
inside systemctl start etcd; seen "systemctl start etcd brings them back" three
inside systemctl enable -q etcd || failed "enable"

inside systemctl reboot; wait "$nspawn"; echo "ok: went down for reboot ($?)"
boot; seen "nodes start automatically after a reboot" three

remove
none || failed "nodes left after a removal"
for file in etc/etcd-manager/cluster.toml var/lib/etcd-manager/sd; do
    [ -e "$work/root/$file" ] || failed "$file was deleted on removal"
done
echo "ok: removal: nodes stopped, spec and data kept"
if [ "$kind" = deb ]; then
    inside dpkg -P etcd-manager >"$work/said" 2>&1 || failed "purge"
    [ ! -e "$work/root/etc/default/etcd" ] || failed "a conffile is left after a purge"
    [ -e "$work/root/var/lib/etcd-manager/sd" ] || failed "a purge deleted data"
    echo "ok: purge: conffiles gone, data kept"
fi
echo "passed: systemd $kind"
