#!/bin/bash
# Runs installed programs away from the checkout. scripts/package/check starts it as pid 1 of new mount, network and
# PID namespaces.
#
# Usage: programs.sh directory BIN_DIR
#        programs.sh deb PACKAGE ETCD_CLIENT_PACKAGE
#        programs.sh old-system ROOT OLD_KERNEL GLIBC_VERSION
#        programs.sh image OCI_BUNDLE ETCD_DIR
set -euo pipefail
[ $$ = 1 ] || { echo "programs.sh: run this through scripts/package/check" >&2; exit 2; }
cd /
ip link set lo up
mount -t tmpfs -o mode=755 tmpfs /mnt
# The root directory of the programs, and the command that runs one of them there.
root='' enter=(env)

failed() {
    echo "FAILED: $*"
    find "$root/mnt/cluster" -name '*.log' -exec tail -n 10 {} + 2>/dev/null
    exit 1
}

# call URL PATH JSON: calls a node's HTTP gateway.
call() { curl --silent --fail --noproxy '*' --max-time 20 --data "$3" "$1/v3/$2"; }

# put_and_get WRITE_URL READ_URL VALUE
put_and_get() {
    local value
    value=$(printf %s "$3" | base64)
    for _ in $(seq 120); do call "$1" kv/put "{\"key\": \"a2V5\", \"value\": \"$value\"}" >/dev/null && break; sleep 0.5; done
    [[ $(call "$2" kv/range '{"key": "a2V5"}') == *"\"value\":\"$value\""* ]] || failed "$2 does not return the value written to $1"
    echo "ok: put on $1, get on $2"
}

# cluster BIN_DIR [DEFAULTS]: starts three nodes, takes a verified backup, uses etcdctl, and kills a node.
cluster() {
    local manager=("${enter[@]}" "$1/etcd-manager") spec=/mnt/cluster/cluster.toml number
    mkdir -p "$root/mnt/cluster"
    {
        printf '[cluster]\nname = "check"\ndir = "/mnt/cluster/state"\n[backup]\nto = "/mnt/cluster/backups"\n[defaults]\n%s\n' "${2:-}"
        for number in 1 2 3; do
            printf '[[node]]\nname = "n%s"\nhost = "127.0.0.1"\nclient-port = %s2379\npeer-port = %s2380\n' $number $number $number
        done
    } >"$root$spec"
    export HOME=/mnt/cluster
    "${manager[@]}" apply "$spec" >/dev/null || failed "apply"
    put_and_get http://127.0.0.1:12379 http://127.0.0.1:32379 first
    "${manager[@]}" backup create -f "$spec" >/dev/null || failed "backup"
    local ctl=("${manager[@]}" ctl -f "$spec")
    # Only our etcdctl has `snapshot restore --for-etcd`, for which it must find etcd-node.
    "${ctl[@]}" snapshot save /mnt/cluster/saved.db --endpoints 127.0.0.1:12379 || failed "etcdctl"
    "${ctl[@]}" snapshot restore /mnt/cluster/saved.db --data-dir /mnt/cluster/restored --for-etcd 3.5 || failed "etcdctl"
    kill -9 "$(pgrep -ox etcd-node)"
    for number in 1 2 3; do put_and_get http://127.0.0.1:${number}2379 http://127.0.0.1:${number}2379 "after a crash $number"; done
    "${manager[@]}" status -f "$spec" || :
}

mount_system() {
    mkdir -p "$root"/{proc,dev,run,tmp}
    mount -t proc proc "$root/proc"
    mount --rbind /dev "$root/dev"
    mount -t tmpfs tmpfs "$root/run"
}

case $1 in
directory) cluster "$2" ;;
deb)
    root=/mnt/root enter=(chroot /mnt/root)
    mkdir /mnt/{up,work,root}
    mount -t overlay overlay -o lowerdir=/,upperdir=/mnt/up,workdir=/mnt/work $root
    mount_system
    cp "$2" $root/run/package.deb
    cp "$3" $root/run/etcd-client.deb
    chroot $root dpkg -i /run/etcd-client.deb /run/package.deb || failed "dpkg -i"
    cluster /usr/bin 'user = "etcd"'
    ;;
old-system)
    root=$2 enter=("$3" chroot "$2")
    mount_system
    printf 'root:x:0:0::/:/bin/false\netcd:x:990:990::/:/bin/false\n' >"$root/etc/passwd"
    printf 'root:x:0:\netcd:x:990:\n' >"$root/etc/group"
    cluster /usr/bin 'user = "etcd"'
    node=$(pgrep -ox etcd-node)
    grep -qF "/libc-$4.so" "/proc/$node/maps" || failed "the node does not use glibc $4"
    echo "ok: the nodes use glibc $4"
    ;;
image)
    root=$2/rootfs url=http://localhost:2379
    # With a read-only root, only /data is writable.
    mount --bind -o ro "$root/tmp" "$root/tmp"
    mount_system
    # A container runtime supplies this file.
    echo '127.0.0.1 localhost' >"$root/etc/hosts"
    mkdir /mnt/cluster
    "$3/etcd" --data-dir /mnt/cluster/etcd >/mnt/cluster/etcd.log 2>&1 &
    put_and_get $url $url first
    mapfile -t enter < <(jq -r --arg root "$root" '.process | "env", "-i", .env[], "unshare", "--root", $root, "--wd", .cwd,
        "--setuid", .user.uid, "--setgid", .user.gid, .args[0]' "$2/config.json")
    "${enter[@]}" status --endpoints $url || failed "status"
    "${enter[@]}" backup usage --endpoints $url || failed "backup usage"
    "${enter[@]}" backup create --endpoints $url --to backups || failed "backup create"
    "${enter[@]}" backup verify --from backups --max-age 1h || failed "backup verify"
    [ "$(stat -c %u "$root/data/backups")" = 65532 ] || failed "the image does not run as its own user"
    ;;
*) echo "programs.sh: unknown scenario: $1" >&2; exit 2 ;;
esac
