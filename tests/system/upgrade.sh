#!/bin/bash
# Tests an upgrade from a released package.
#
# Usage, as root: upgrade.sh ROOT OLD NEW
#
# OLD and NEW are both .deb or both .rpm. ROOT is a Debian root file system with systemd and is not modified.
set -u
root=$(realpath "$1") old=$(realpath "$2") new=$(realpath "$3")
kind=${old##*.}
. "$(dirname "$0")/container.sh"

boot
install "$old"
write_spec upgrade
# The service works only as long as this edit survives.
run mv /etc/etcd-manager/{cluster,other}.toml
echo 'DAEMON_ARGS="--file /etc/etcd-manager/other.toml"' >>"$work/root$options"
run systemctl enable --now etcd
run etcd-manager apply /etc/etcd-manager/other.toml
before=$(nodes)

install "$new"
seen "the new unit describes the nodes" reports etcd 'n3 runs (pid'
{ three && same; } || failed "the upgrade touched nodes"
run cmp /etc/init.d/etcd /usr/share/etcd-manager/etcd.init
run systemctl is-enabled etcd
restart_host; seen "the nodes start after a reboot" three
remove; none || failed "nodes left after a removal"
run test ! -e /etc/systemd/system/etcd.service
echo "passed: upgrade $kind"
