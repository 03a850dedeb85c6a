#!/bin/bash
# Tests the service under systemd while all of the host's nodes are held down, and after their release.
#
# Usage, as root: held.sh ROOT FIRST SECOND
#
# The arguments are those of systemd.sh.
set -u
root=$(realpath "$1") first=$(realpath "$2") second=$(realpath "$3")
kind=${first##*.}
. "$(dirname "$0")/container.sh"

state_is() { [ "$(inside systemctl show -p SubState --value etcd)" = "$1" ]; }
pid_of() { inside systemctl show -p MainPID --value "$1"; }
hold() { run etcd-manager stop --yes; seen "the unit is not active without nodes" state_is start-post; }
# Reboots, and checks that no node was left for systemd's final signals.
restart_cleanly() {
    three || failed "expected three nodes before the shutdown"
    restart_host
    run cat /var/nodes-at-shutdown; mentions '^0$'; run rm /var/nodes-at-shutdown
    seen "the nodes were stopped at shutdown, and are back" three
}

cat >"$work/root/etc/systemd/system/witness.service" <<END
[Unit]
Before=etcd-manager.service
[Service]
RemainAfterExit=yes
ExecStop=-/bin/sh -c 'pgrep -cfx /usr/bin/etcd-node >/var/nodes-at-shutdown'
[Install]
WantedBy=multi-user.target
END
boot
install "$first"
write_spec held
run systemctl enable --now witness etcd
run etcd-manager apply /etc/etcd-manager/cluster.toml

hold
expect 1 start; [ "$kind" = deb ] || mentions 'n1 is down: '
expect 3 status; mentions 'Status: .*n1 is down: .*etcd-manager start n1'
agent=$(pid_of etcd-manager); install "$second"
[ "$(pid_of etcd-manager)" != "$agent" ] || failed "the upgrade kept the old agent"
seen "an upgrade succeeds" state_is start-post
expect 0 stop
{ state_is dead && [ "$(pid_of etcd-manager)" = 0 ]; } || failed "stop left the agent, or the unit failed"
expect 1 start

# Suspending the unit's check keeps it from noticing the release.
run systemctl kill --kill-who=control --signal=STOP etcd
run etcd-manager start
{ three && state_is start-post; } || failed "expected nodes under a unit that is still activating"
run systemctl stop etcd; none || failed "stop left nodes that had just been released"
expect 0 start; seen "start succeeds after the release" three

hold
restart_host; seen "the boot finishes, and the unit is not active" state_is start-post
run etcd-manager start; seen "a release activates the unit" state_is running
expect 0 status
restart_cleanly

run systemd-run --unit client -p Requires=etcd.service -p After=etcd.service sleep infinity
client=$(pid_of client)
run etcd-manager stop --yes
seen "status names the nodes" reports etcd 'n1 is down: .*n2 is down: .*n3 is down: '
sleep 6
{ state_is running && [ "$(pid_of client)" = "$client" ]; } || failed "a unit that requires etcd was disturbed"
run systemctl stop client; seen "the unit stays active only while another requires it" state_is start-post
run etcd-manager start

# The agent's unit stops the nodes if theirs is not running.
expect 0 stop
run mkdir /run/systemd/system/etcd.service.d
run sh -c 'printf "[Unit]\nConditionPathExists=/missing\n" >/run/systemd/system/etcd.service.d/skip.conf'
run systemctl daemon-reload; run systemctl start etcd-manager
seen "the agent alone starts the nodes" three; state_is dead || failed "the unit was not skipped"
restart_cleanly

hold; remove
! inside pgrep -f 'etcd-manager|_NODE' || failed "processes are left after a removal"
echo "passed: held $kind"
