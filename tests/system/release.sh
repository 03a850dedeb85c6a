#!/bin/bash
# Serves a release to a workstation without a compiler. A user installs it, backs up a stock etcd, and sets up three hosts.
#
# Usage, as root: release.sh RELEASE_DIR ETCD_DIR
set -u
release=$(realpath "$1") etcd=$(realpath "$2") programs=''
# shellcheck source=tests/system/containers.sh
. "$(dirname "$0")/containers.sh"

# Each command has a new login shell, which finds ~/.local/bin.
as_user() { on 9 timeout 400 runuser --login ann -c "$1" >"$work/output" 2>&1; }
run() { as_user "$1" || failed "$1"; echo "\$ $1"; cat "$work/output"; }

version=$(sed -n "s/^own_version='\(.*\)'/\1/p" "$release/install.sh")
tarball=etcd-manager-$version-linux-x86_64.tar.gz served=$work/nas/v$version mirror=http://10.0.0.1:8000
mkdir "$served"
cp "$release"/{install.sh,"$tarball"} "$served"
cp "$(command -v busybox)" "$etcd"/{etcd,etcdctl} "$work/nas"
start 1 2 3
ln -s /mnt/nas/busybox "$bin/wget"
on 9 sh -c 'useradd -m ann && cp -r /root/.ssh ~ann && chown -R ann ~ann'
! as_user 'command -v cc || command -v cargo || command -v etcd-manager' || failed "the workstation is not bare"
on 1 systemd-run -q /mnt/nas/busybox httpd -f -p 8000 -h /mnt/nas
on 9 systemd-run -q /mnt/nas/etcd --data-dir /var/lib/etcd
eventually "etcd starts" on 9 /mnt/nas/etcdctl put greeting hello
eventually "the server starts" as_user "wget -O install.sh $mirror/v$version/install.sh"

printf altered | dd of="$served/$tarball" bs=1 seek=100000 conv=notrunc status=none
! as_user "sh install.sh --base-url $mirror" || failed "an altered download was accepted"
mentions checksum
run 'test ! -e .local'
cp "$release/$tarball" "$served"

started=$SECONDS
run "sh install.sh --base-url $mirror"
run 'etcd-manager backup create --endpoints http://127.0.0.1:2379 --to backups'
run 'etcd-manager backup verify --from backups --max-age 1h'
echo "ok: $((SECONDS - started)) s from the installer to a verified backup"
run 'test -s .local/share/doc/etcd-manager/html/index.html'

run 'etcd-manager init prod 10.0.0.1 10.0.0.2 10.0.0.3 --auth'
run 'etcd-manager apply --ssh root'
run 'etcd-manager ctl put greeting hello'
run 'etcd-manager ctl get greeting'; mentions hello
on 1 test -x /usr/local/lib/etcd-manager/etcdctl || failed "etcdctl was not copied"
echo "passed: release"
