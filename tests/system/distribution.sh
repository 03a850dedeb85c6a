#!/bin/bash
# Tests the .deb on a host that runs Debian's etcd-server.
#
# Usage, as root: distribution.sh ROOT PACKAGE ETCD_SERVER_PACKAGE adopt|join
#
# `adopt` takes that etcd over, switches to etcd-node and purges the package as the manual describes. `join` creates a
# new cluster alongside the package, and needs systemd. ROOT is a Debian root file system and is not modified.
set -u
root=$(realpath "$1") package=$(realpath "$2") server=$(realpath "$3") scenario=$4
kind=deb
. "$(dirname "$0")/container.sh"
spec=/etc/etcd-manager/cluster.toml

manager() { run env -C /root HOME=/root XDG_CONFIG_HOME=/root/.config etcd-manager "$@"; }
doctor() { inside etcd-manager doctor >"$work/said" 2>&1; mentions '^settings'; }
ctl() { inside /usr/lib/etcd-manager/etcdctl "$@"; }
has_key() { ctl get key | grep -q value; }
stock() { inside pgrep -x etcd; }

scenario_adopt() {
    manager adopt $spec; mentions 'purge etcd-server.*/var/lib/etcd/default'
    expect 0 start
    seen "the service describes the adopted node" reports etcd "runs (pid $before)"
    doctor; mentions etcd-server

    sed -i '/^binary/d; /^logger/d' "$work/root$spec"
    manager apply $spec --yes
    before=$(nodes); [ -n "$before" ] || failed "the switch"
    run sh -ec "$(sed -n '/```sh/,/```/{/```/!p}' "$here/../../docs/start/distribution-package.md")"
    if [ ! -e "$root/etc/inittab" ]; then
        run systemctl reenable etcd
        ! inside find /etc/systemd/system -name 'etcd*' -xtype l | grep . || failed "links to the purged unit remain"
    fi
    { same && has_key && [ ! -e "$work/root/usr/bin/etcd" ]; } || failed "the purge"
    doctor; ! grep -q etcd-server "$work/said" || failed "doctor still names the package"
    restart_host; seen "the data survives the purge and a reboot" has_key

    manager stop --yes
    seen "status fails once the node is down" status_is 3
    expect 0 stop
    if [ -e "$root/etc/inittab" ]; then expect 0 start; mentions 'is down: '; else expect 1 start; fi
    seen "status names the node that is held down" reports etcd 'is down: .*etcd-manager start'
    manager start; has_key || failed "the advice of status"
    seen "status succeeds again" status_is 0
    remove; none || failed "a node is left after the removal"
}

scenario_join() {
    run systemctl stop etcd
    manager init prod 127.0.0.1 --no-auth
    manager join --token-file pki/tokens/127.0.0.1.token
    mentions 'systemctl disable --now etcd'; mentions 'service etcd-nodes'
    manager apply
    doctor; mentions 'another etcd'
    run systemctl disable --now etcd
    doctor; ! grep -q 'another etcd' "$work/said" || failed "doctor names a disabled unit"
    restart_host; seen "the node runs after a reboot" reports etcd-nodes 'runs (pid'
    run service etcd-nodes stop; none || failed "stop left the node"
    run service etcd-nodes start; seen "start brings it back" reports etcd-nodes 'runs (pid'

    run apt-get purge -y etcd-manager; none || failed "a node is left after the removal"
    run systemctl start etcd
    run test -x /etc/init.d/etcd -a -f /etc/default/etcd
}

boot
install "$server"
# The agent's unit reads a variable of the same name.
printf '# Until etcd-manager takes over; see etcd-manager-agent(1).\nDAEMON_ARGS="--snapshot-count 7000"\nNOTES=/srv/etcd-manager/notes\n' >>"$work/root/etc/default/etcd"
expect 0 restart
seen "Debian's etcd runs" stock; before=$(stock)
cp "$package" "$work/root/pkg/manager.deb"
for action in 'install /pkg/manager.deb' 'purge etcd-manager' 'install /pkg/manager.deb'; do
    # shellcheck disable=SC2086
    run apt-get -y $action
    [ "$(stock)" = "$before" ] || failed "$action touched etcd"
done
seen "installing and purging leave it running" ctl put key value
"scenario_$scenario"
echo "passed: distribution $scenario"
