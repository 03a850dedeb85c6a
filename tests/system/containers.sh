# shellcheck shell=bash disable=SC2154
# Containers that boot systemd and run an OpenSSH server, and have nothing of etcd-manager installed. Container N has the
# address 10.0.0.N, and 9 is the workstation. Their network is not connected to this machine's. They are removed on exit.
#
# The caller sets `programs` to the directory of our three programs, and `etcd` to that of a stock etcd and etcdctl. The
# processes listed in `background` are stopped on exit. If `programs` is empty, the workstation gets no programs.
root=$(dirname "$(realpath "$0")")/../../.cache/trees/ssh
work=$(mktemp -d /var/tmp/em-ssh.XXXXXX)
switch=ems$$ background=''
declare -A nspawn leader
. "$(dirname "$0")/cgroups.sh"

on() {
    local at=$1; shift
    nsenter -t "${leader[$at]}" -m -u -i -n -p -C -- env -i -C /root HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin "$@" </dev/null
}
# wipe CONTAINER...: cuts the power and erases the disk.
wipe() {
    local at
    # The caller checks this script's output for panics.
    for at in "$@"; do
        [ -z "${leader[$at]:-}" ] ||
            on "$at" sh -c 'journalctl -q --no-pager; find /var/lib/etcd-manager -type f \( -name "*.log*" -o -name "*.err" \) -exec cat {} +'
    done 2>/dev/null | grep -a -A 1 -e ' panicked at ' -e ' has overflowed its stack'
    for at in "$@"; do
        ip -n $switch link del "v$at"
        # Killing init kills every process in its PID namespace.
        kill -9 "${leader[$at]:-${nspawn[$at]}}"
        wait "${nspawn[$at]}"
        umount "$work/$at/root" && rm -rf "${work:?}/$at"
        ip netns del "$switch-$at"
        sed -i "/^10.0.0.$at /d" "$work/known_hosts"
        unset "nspawn[$at]" "leader[$at]"
    done 2>/dev/null
}
finish() {
    for job in $background; do kill -9 "$job"; wait "$job"; done 2>/dev/null
    wipe "${!nspawn[@]}"
    remove_cgroups
    ip netns del $switch; umount -l "$work" && rmdir "$work"
}
failed() {
    for at in "${!leader[@]}"; do [ "$at" = 9 ] || { echo "== $at"; on "$at" journalctl -q --no-pager -n 6 -u etcd-manager; }; done
    cat "$work/output"; echo "FAILED: $*"
    exit 1
}
# eventually DESCRIPTION COMMAND...
eventually() {
    local what=$1 limit=$((SECONDS + 300)); shift
    while [ $SECONDS -lt $limit ]; do "$@" >/dev/null 2>&1 && return; sleep 0.1; done
    failed "$what"
}
# expect STATUS ARGUMENTS...: runs etcd-manager on the workstation.
expect() {
    local wanted=$1; shift
    on 9 timeout 400 etcd-manager "$@" >"$work/output" 2>&1; local status=$?
    { echo "\$ etcd-manager $*"; cat "$work/output"; } | tee -a "$work/transcript"
    [ $status -eq "$wanted" ] || failed "etcd-manager $* exited with status $status, expected $wanted"
}
mentions() { grep -q -- "$1" "$work/output" || failed "the output does not mention $1"; }
booted() {
    local pid; read -r pid _ <"/proc/${nspawn[$1]}/task/${nspawn[$1]}/children"
    leader[$1]=$pid
    on "$1" systemctl is-active ssh
}
boot() {
    local at=$1 dir=$work/$1
    mkdir -p "$dir/up" "$dir/work" "$dir/root"
    mount -t overlay overlay -o "lowerdir=$root,upperdir=$dir/up,workdir=$dir/work" "$dir/root"
    printf '127.0.0.1 localhost host%s\n' "$at" >"$dir/root/etc/hosts"; echo "host$at" >"$dir/root/etc/hostname"
    rm "$dir"/root/etc/ssh/ssh_host_*
    ssh-keygen -q -t ed25519 -N '' -f "$dir/root/etc/ssh/ssh_host_ed25519_key"
    echo "10.0.0.$at $(cat "$dir/root/etc/ssh/ssh_host_ed25519_key.pub")" >>"$work/known_hosts"
    install -m 644 "$work/id_ed25519.pub" "$dir/root/etc/ssh/authorized_keys"
    echo 'AuthorizedKeysFile /etc/ssh/authorized_keys' >"$dir/root/etc/ssh/sshd_config.d/test.conf"
    ip netns add "$switch-$at"
    # A reinstalled host keeps its hardware address, which its neighbours have cached.
    ip link add eth0 address "$(printf 02:00:00:00:00:%02x "$at")" netns "$switch-$at" type veth peer name "v$at" netns $switch
    ip -n $switch link set "v$at" master br0 up
    ip -n "$switch-$at" link set lo up; ip -n "$switch-$at" addr add "10.0.0.$at/24" dev eth0; ip -n "$switch-$at" link set eth0 up
    power_on "$at"
}
# A container exits when it reboots. This starts it again with the same disk and a new boot ID.
power_on() {
    local at=$1 dir=$work/$1
    in_own_cgroup systemd-nspawn --quiet -D "$dir/root" -M "$switch-$at" --register=no --keep-unit --resolv-conf=off --link-journal=no \
        --network-namespace-path="/run/netns/$switch-$at" --bind="$work/nas:/mnt/nas" --boot --console=pipe </dev/null >"$dir/console" 2>&1 &
    nspawn[$at]=$!
}
# start [HOST...]: boots these hosts, and the workstation unless it is running.
start() {
    local at
    [ -n "${nspawn[9]:-}" ] || set -- "$@" 9
    for at in "$@"; do boot "$at"; done
    for at in "$@"; do eventually "host $at boots" booted "$at"; done
    home=$work/9/root/root bin=$work/9/root/usr/local/bin
    install -D -m 600 -t "$home/.ssh" "$work/id_ed25519" "$work/known_hosts"
    [[ -n $programs && ! -e $bin/etcd-manager ]] || return 0
    for name in etcd-manager etcd-node; do strip -o "$bin/$name" "$programs/$name"; done
    mkdir -p "$bin/../lib/etcd-manager"; strip -o "$bin/../lib/etcd-manager/etcdctl" "$programs/etcdctl"
    cp "$etcd/etcdctl" "$bin"
}
pids() { for at in "$@"; do on "$at" pgrep -f '^/usr/local/bin/etcd-(node$|manager agent)'; done; }
# untouched HOST...
untouched() {
    for at in "$@"; do
        [ -z "$(ls -A "$work/$at/root/usr/local/bin")" ] && [ ! -e "$work/$at/root/etc/etcd-manager" ] || failed "host $at was changed"
    done
}
# healthy VOTERS
healthy() {
    on 9 etcd-manager status --output json | tr -d ' \n' | grep -q "\"converged\":true.*\"quorum\":{\"voters\":$1,\"healthy\":$1,"
}
# firewall HOST [RULE]: replaces the host's input rules.
firewall() {
    printf 'flush ruleset\ntable inet test {\nchain input {\ntype filter hook input priority 0;\n%s\n}\n}\n' "${2:-}" |
        ip netns exec "$switch-$1" nft -f - || failed "nft"
}

[ -d "$root" ] || { echo "$root is missing: run scripts/fetch/ssh-hosts" >&2; exit 1; }
mount -t tmpfs -o size=8g tmpfs "$work" || exit 1
: >"$work/output"
# Every container has this directory as /mnt/nas.
mkdir "$work/nas"
ssh-keygen -q -t ed25519 -N '' -f "$work/id_ed25519"
trap finish EXIT
trap 'exit 1' TERM INT
ip netns add $switch; ip -n $switch link add br0 type bridge; ip -n $switch link set br0 up
