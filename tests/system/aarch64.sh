#!/bin/bash
# Runs a three-node cluster of the aarch64 programs under qemu-user, and restores its backup with the x86-64 programs. TLS
# and the backup's encryption and checksums use each architecture's own assembly code.
#
# Usage, as root: aarch64.sh AARCH64_PROGRAMS AARCH64_GCC X86_64_PROGRAMS
#
# The script runs in its own namespaces. It needs Linux 6.7, where a user namespace has its own binfmt_misc.
set -euo pipefail
[ $$ = 1 ] || exec timeout -s KILL 1500 unshare --map-root-user --mount --net --pid --fork --mount-proc --kill-child "$0" "$@"
emulated=$(realpath "$1") gcc=$(realpath "$2") native=$(realpath "$3")

failed() {
    find /mnt -name '*.log' -exec tail -n 15 {} +
    echo "FAILED: $*"
    exit 1
}
manager() { "$programs/etcd-manager" "$@" || failed "etcd-manager $*" >&2; }
# prepare NAME PROGRAMS: enters a new directory with a spec and its certificates.
prepare() {
    local number
    programs=$2
    mkdir "/mnt/$1"; cd "/mnt/$1"
    export HOME=$PWD
    {
        printf '[cluster]\nname = "check"\n[tls]\nmode = "managed"\n[backup]\nto = "backups"\nkey-file = "/mnt/backup.key"\n'
        printf '[defaults.flags]\nheartbeat-interval = 500\nelection-timeout = 5000\n'
        for number in 1 2 3; do
            printf '[[node]]\nname = "n%s"\nhost = "127.0.0.1"\nclient-port = %s2379\npeer-port = %s2380\n' $number $number $number
        done
    } >cluster.toml
    [ -e /mnt/backup.key ] || manager backup keygen /mnt/backup.key
    manager pki init -f cluster.toml
}
nodes() { manager status --output json | jq -r '.members[] | select(.health == "healthy") | .pid'; }

ip link set lo up
mount -t tmpfs -o mode=755 tmpfs /mnt
sysroot=$("$gcc" -print-sysroot) libgcc=$("$gcc" -print-file-name=libgcc_s.so.1)
"$gcc" -std=gnu23 -Wall -Wextra -Werror -shared -fPIC -o /mnt/true-stat.so "$(dirname "$0")/true-stat.c"
# The agent starts its nodes with an empty environment, so the emulator gets its settings from a script.
printf '#!/bin/bash\nexec %q -cpu neoverse-n1 -L %q -E %q "$@"\n' "$(command -v qemu-aarch64)" "$sysroot" \
    "LD_LIBRARY_PATH=$sysroot/lib64:${libgcc%/*},LD_PRELOAD=/mnt/true-stat.so" >/mnt/emulate
chmod +x /mnt/emulate
mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
# Matches the machine and the version in an ELF header.
printf %s ':aarch64:M:18:\xb7\x00\x01\x00\x00\x00::/mnt/emulate:' >/proc/sys/fs/binfmt_misc/register

prepare aarch64 "$emulated"
manager apply
mapfile -t pids < <(nodes)
[ ${#pids[@]} = 3 ] || failed "not all nodes are healthy"
for pid in "${pids[@]}"; do [[ $(readlink "/proc/$pid/exe") == */qemu-aarch64* ]] || failed "a node is not emulated"; done
head -c 100000 /dev/urandom | base64 | manager ctl put large
kill -9 "${pids[0]}"
until [ "$(nodes | grep -cvx "${pids[0]}")" = 3 ]; do sleep 2; done
manager ctl put small 'after a crash'
manager backup create
manager ctl get --prefix '' >/mnt/written
grep -qx 'after a crash' /mnt/written || failed "the cluster lacks a key"
manager status
manager stop --yes

prepare x86-64 "$native"
manager restore --from /mnt/aarch64/backups --offline-key /mnt/backup.key --confirm check
manager ctl get --prefix '' | cmp - /mnt/written || failed "the restored keys differ"
echo "ok: the backup from aarch64 restores on x86-64"
