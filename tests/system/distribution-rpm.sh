#!/bin/bash
# Adopts the etcd of a stand-in for Fedora's package, and removes that package as the manual describes.
#
# Usage, as root: distribution-rpm.sh ROOT PACKAGE ETCD
#
# ETCD is the directory of a stock etcd. ROOT is a Debian root file system with systemd and is not modified.
set -u
root=$(realpath "$1") package=$(realpath "$2") etcd=$(realpath "$3")
kind=rpm
. "$(dirname "$0")/container.sh"
spec=/etc/etcd-manager/cluster.toml

ctl() { inside /usr/lib/etcd-manager/etcdctl "$@"; }
has_key() { ctl get key | grep -q value; }

mkdir -p "$work"/files/{usr/bin,usr/lib/systemd/system,etc/etcd,var/lib/etcd}
cp "$etcd/etcd" "$work/files/usr/bin"
cat >"$work/files/etc/etcd/etcd.conf" <<END
ETCD_NAME=default
ETCD_DATA_DIR="/var/lib/etcd/default.etcd"
ETCD_LISTEN_CLIENT_URLS="http://localhost:2379"
ETCD_ADVERTISE_CLIENT_URLS="http://localhost:2379"
END
cat >"$work/files/usr/lib/systemd/system/etcd.service" <<'END'
[Service]
Type=notify
WorkingDirectory=/var/lib/etcd/
EnvironmentFile=-/etc/etcd/etcd.conf
User=etcd
ExecStart=/bin/bash -c "GOMAXPROCS=$(nproc) /usr/bin/etcd"
Restart=on-failure
[Install]
WantedBy=multi-user.target
END
cat >"$work/etcd.spec" <<END
Name: etcd
Version: 3
Release: 1
Summary: Stand-in for Fedora's etcd
License: Apache-2.0
AutoReqProv: no
%description
%install
cp -al $work/files/. %{buildroot}
%pre
useradd --system --user-group --home-dir /var/lib/etcd etcd
%preun
systemctl --no-reload disable --now etcd.service
%files
/usr/bin/etcd
/usr/lib/systemd/system/etcd.service
%config(noreplace) /etc/etcd
%dir %attr(-,etcd,etcd) /var/lib/etcd
END
rpmbuild --quiet -bb --define "_topdir $work/rpm" --define '_binary_payload w1.gzdio' --define '_build_id_links none' \
    --define '__os_install_post %{nil}' "$work/etcd.spec" || exit 1

boot
install "$work"/rpm/RPMS/*/etcd-*.rpm
run systemctl enable --now etcd
before=$(inside pgrep -x etcd)
install "$package"
seen "etcd serves after the installation" ctl put key value
run etcd-manager adopt $spec
expect 0 start
seen "the service describes the adopted process" reports etcd "runs (pid $before)"

sed -i '/^binary/d' "$work/root$spec"
run etcd-manager apply $spec --yes
before=$(nodes); [ -n "$before" ] || failed "the switch"
run sh -ec "$(grep -o 'rpm -e [^`]*' "$here/../../docs/start/distribution-package.md")"
{ same && has_key && [ ! -e "$work/root/usr/bin/etcd" ]; } || failed "the removal"
run systemctl reenable etcd
# The unit has been running since before the adoption.
run etcd-manager stop --yes; seen "status fails once the node is down" status_is 3
run etcd-manager start; seen "status succeeds again" status_is 0
restart_host; seen "the data survives the removal and a reboot" has_key
seen "the service describes the node" reports etcd 'runs (pid'
expect 0 stop; none || failed "stop left the node"
echo "passed: distribution rpm"
