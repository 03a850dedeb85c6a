#!/bin/bash
# Tests a cluster from `init --auth` in a qemu guest with Debian 13, its kernel and cgroup v2. The guest is 10.0.0.1 in the
# network of containers.sh. It is the only member, so no other host can make up for a write that it loses.
#
# Usage, as root, after `scripts/fetch/platforms guest`: guest.sh FILE_SYSTEM PROGRAMS ETCD
#
# FILE_SYSTEM is ext4 or xfs, and holds the data, the agent's state and the backups. PROGRAMS is the directory of our three
# programs, and ETCD that of a stock etcdctl.
set -u
file_system=$1 programs=$(realpath "$2") etcd=$(realpath "$3")
. "$(dirname "$0")/containers.sh"
tree=$root/../guest qemu=''
ip -n $switch addr add 10.0.0.100/24 dev br0
ip -n $switch tuntap add tap0 mode tap; ip -n $switch link set tap0 master br0 up
outside=(nsenter "--net=/run/netns/$switch")

guest() {
    "${outside[@]}" ssh -n -F /dev/null -i "$work/id_ed25519" -o "UserKnownHostsFile=$work/known_hosts" -o BatchMode=yes \
        -o ConnectTimeout=30 -o ServerAliveInterval=20 root@10.0.0.1 "$@"
}
failed() {
    tail -n 10 "$work/console"
    guest 'journalctl -q --no-pager -n 40 -u etcd-manager'
    cat "$work/output"; echo "FAILED: $*"
    exit 1
}
passed() { echo "ok after $SECONDS s: $*"; }

create_disks() {
    local system=$work/system
    cp -a "$tree" "$system" || failed "run scripts/fetch/platforms guest"
    echo '127.0.0.1 localhost guest' >"$system/etc/hosts"; echo guest >"$system/etc/hostname"
    tr -d - </proc/sys/kernel/random/uuid >"$system/etc/machine-id"
    printf '[Match]\nType=ether\n[Network]\nAddress=10.0.0.1/24\nLinkLocalAddressing=no\n' >"$system/etc/systemd/network/test.network"
    systemctl -q --root "$system" enable systemd-networkd
    rm -f "$system"/etc/systemd/system/timers.target.wants/*
    install -D -m 600 "$work/id_ed25519.pub" "$system/root/.ssh/authorized_keys"
    echo "10.0.0.1 $(cat "$system/etc/ssh/ssh_host_ed25519_key.pub")" >>"$work/known_hosts"
    printf '/dev/%s %s %s x-systemd.device-timeout=600\n' vdb /var/lib/etcd-manager "$file_system" vdc /var/backups "$file_system" >"$system/etc/fstab"
    truncate -s 8G "$work"/vd{a,b,c}
    mkfs.ext4 -q -d "$system" "$work/vda" && "mkfs.$file_system" -q "$work/vdb" && "mkfs.$file_system" -q "$work/vdc" || failed mkfs
    rm -rf "$system"
}
start_guest() {
    local disk drives=()
    for disk in vda vdb vdc; do drives+=(-drive "file=$work/$disk,format=raw,if=virtio"); done
    "${outside[@]}" qemu-system-x86_64 -accel tcg -cpu Westmere -m 2048 -nodefaults -display none -serial "file:$work/console" \
        -kernel "$tree/vmlinuz" -initrd "$tree/initrd.img" -append 'root=/dev/vda rw console=ttyS0 quiet mitigations=off no_timer_check systemd.ssh_auto=no' \
        "${drives[@]}" -device virtio-rng-pci -nic tap,ifname=tap0,script=no,downscript=no,model=virtio-net-pci </dev/null &
    qemu=$! background=$!
    eventually "the guest boots" slowly guest true
}
# Frequent polls would take most of the emulated processor.
slowly() { sleep 2; "$@"; }
await_health() { eventually "the cluster is healthy" slowly healthy 1; }
node() { guest pgrep -fx /usr/local/bin/etcd-node; }
agent() { guest systemctl show -P MainPID etcd-manager; }
boot_id() { guest cat /proc/sys/kernel/random/boot_id; }
# differs OLD COMMAND...
differs() { local new; new=$("${@:2}") && [ "$new" != "$1" ]; }
node_field() { on 9 etcd-manager status --output json | jq -r ".members[0].$1"; }
client() {
    local dir=$home/pki/people/admin
    "${outside[@]}" env -i "$etcd/etcdctl" --endpoints https://10.0.0.1:2379 --dial-timeout 20s --command-timeout 20s \
        --cacert "$dir/ca.pem" --cert "$dir/client.pem" --key "$dir/client-key.pem" "$@"
}
# Each key has its name as its value.
put() { client put "$1" "$1" >/dev/null && echo "$1" >>"$work/acknowledged"; }
has_acknowledged() { [ "$(wc -l <"$work/acknowledged")" -ge "$1" ]; }
keeps_every_write() {
    local lost
    await_health
    client get --prefix /test/ --print-value-only >"$work/stored" || failed "the keys cannot be read"
    lost=$(comm -23 <(sort "$work/acknowledged") <(sort "$work/stored"))
    [ -z "$lost" ] || failed "acknowledged writes are lost: $lost"
    [ "$(node_field id)" = "$member" ] || failed "the member's ID has changed"
    passed "$1, and all $(wc -l <"$work/acknowledged") acknowledged writes are there"
}

set_up() {
    create_disks; start_guest; start
    [ "$(guest stat -fc %T /sys/fs/cgroup)" = cgroup2fs ] || failed "the guest lacks cgroup v2"
    [ "$(guest findmnt -no FSTYPE /var/lib/etcd-manager)" = "$file_system" ] || failed "the data disk is not mounted"
    passed "$(guest 'uname -sr; systemctl --version | head -n 1' | xargs) is up"
    expect 0 init prod 10.0.0.1 --auth
    expect 0 apply --ssh root
    await_health
    member=$(node_field id)
    [[ $member =~ ^[0-9a-f]+$ ]] && put /test/first || failed "the member does not serve"
    expect 0 backup create
    passed "the cluster is set up"
}
restart_agent() {
    local node agent; node=$(node) agent=$(agent)
    guest systemctl restart etcd-manager && differs "$agent" agent || failed "the agent's restart"
    keeps_every_write "the agent has restarted"
    [ "$(node)" = "${node:?}" ] || failed "the agent's restart restarted the node"
}
# A process in the service's cgroup exhausts its memory. The kernel kills the node first, and then that process.
exhaust_memory() {
    local node agent; node=$(node) agent=$(agent)
    guest "systemctl set-property --runtime etcd-manager MemoryMax=700M && echo 1000 >/proc/$node/oom_score_adj" || failed "the limit"
    guest 'echo $$ >/sys/fs/cgroup/system.slice/etcd-manager.service/cgroup.procs && tail /dev/zero; true'
    guest dmesg | grep "Killed process $node " || failed "the kernel did not kill the node"
    eventually "the node starts again" slowly differs "$node" node
    keeps_every_write "the node was killed for lack of memory"
    [ "$(node_field last_exit.cause)" = out-of-memory ] || failed "status gives the cause $(node_field last_exit.cause)"
    [ "$(agent)" = "$agent" ] || failed "systemd stopped the agent too"
}
reboot_guest() {
    local before; before=$(boot_id)
    guest systemctl reboot
    eventually "the guest boots again" slowly differs "${before:?}" boot_id
    keeps_every_write "the guest has rebooted"
}
# kill_under_writes ROUND: the guest's page cache is lost while clients write and the agent takes backups.
kill_under_writes() {
    local writer count writers=() backup
    count=$(($(wc -l <"$work/acknowledged") + 100 + RANDOM % 100))
    for writer in 1 2 3; do
        for ((key = 0; ; key++)); do kill -0 "$qemu" || break; put "/test/$1/$writer/$key"; done 2>/dev/null &
        writers+=($!)
    done
    background+=" ${writers[*]}"
    expect 0 backup create
    backup=$(on 9 etcd-manager backup list --output json | jq -er '.[0].id') || failed "the backup is not listed"
    while kill -0 "$qemu"; do on 9 timeout 30 etcd-manager backup create; done >/dev/null 2>&1 &
    writers+=($!) background+=" $!"
    eventually "the clients write" has_acknowledged $count
    { kill -9 "$qemu"; wait "$qemu" "${writers[@]}"; } 2>/dev/null
    start_guest
    keeps_every_write "the guest was killed"
    expect 0 plan --exit-code
    expect 0 backup verify --id "$backup"
    expect 0 backup verify
    expect 0 backup create
}

set_up
# These do not depend on the file system.
[ "$file_system" != ext4 ] || { restart_agent; exhaust_memory; reboot_guest; }
for round in $(seq "${KILLS:-1}"); do kill_under_writes "$round"; done
! guest 'journalctl -q --no-pager -u etcd-manager' | grep -e ' panicked at ' -e 'Watchdog timeout' || failed "the agent has crashed"
expect 0 status
passed "$file_system"
