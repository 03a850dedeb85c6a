#!/usr/bin/env bash
# The hosts of production.rs, which runs this in network and mount namespaces of its own.
set -euo pipefail

# Connects three network namespaces to a bridge.
network() {
    mount --make-rprivate /
    mount -t tmpfs tmpfs /run
    ip link set lo up
    ip link add br0 up type bridge
    ip address add 10.0.0.9/24 dev br0
    for host in 1 2 3; do
        ip netns add "h$host"
        ip link add "v$host" up master br0 type veth peer name eth0 netns "h$host"
        ip -n "h$host" address add "10.0.0.$host/24" dev eth0
        ip -n "h$host" link set eth0 up
        ip -n "h$host" link set lo up
    done
}

# boot N: runs a host. All of its processes end with this one.
boot() {
    exec setpriv --pdeathsig KILL nsenter "--net=/run/netns/h$1" \
        unshare --mount --pid --kill-child --mount-proc "$0" agent "$1"
}

# agent N: gives the host its own files, joins it, and runs its agent.
agent() {
    mkdir -p "h$1"/{var,run}
    cp -a /etc "h$1/etc"
    rm -rf "h$1"/etc/{etcd-manager,machine-id}
    tr -d - </proc/sys/kernel/random/uuid >"h$1/etc/machine-id"
    mount --bind bin /usr/local/bin
    for directory in etc run var; do mount --no-canonicalize --bind "h$1/$directory" "/$directory"; done
    mkdir -p /var/{lib,log,backups}
    /usr/local/bin/etcd-manager join --no-start <"token$1"
    cd /
    env -u TMPDIR HOME=/run /usr/local/bin/etcd-manager agent --config /etc/etcd-manager/agent.toml &
    wait
}

[ "$(readlink /proc/self/ns/net)" = "${BENCHMARK_NETWORK:-}" ] || [ "$$" = 1 ] ||
    { echo "run 'cargo bench --bench compare -- --production' instead" >&2; exit 2; }
"$@"
