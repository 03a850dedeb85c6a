#!/usr/bin/env bash
# The hosts of production.rs, which runs this in network and mount namespaces of its own.
set -euo pipefail

# disk DIRECTORY MB: mounts a new ext4 file system. Unmounting it frees its sparse image.
disk() {
    image=$(mktemp)
    trap 'rm "$image"' EXIT
    truncate -s "$2MB" "$image"
    mkfs.ext4 -q -m 0 -E lazy_journal_init=1 "$image"
    mkdir -p "$1"
    mount -o loop,noinit_itable "$image" "$1"
}

# boot N NAMESPACE: runs a host. All of its processes end with this one.
boot() {
    exec setpriv --pdeathsig KILL nsenter "--net=/run/netns/$2" \
        unshare --mount --pid --kill-child --mount-proc "$0" agent "$1"
}

# agent N: gives the host its own files, joins it, and runs its agent. A line of input starts a manual restore.
agent() {
    mkdir -p "h$1"/{var,run}
    cp -a /etc "h$1/etc"
    rm -rf "h$1"/etc/{etcd-manager,machine-id}
    tr -d - </proc/sys/kernel/random/uuid >"h$1/etc/machine-id"
    mount --bind bin /usr/local/bin
    for directory in etc run var; do mount --no-canonicalize --bind "h$1/$directory" "/$directory"; done
    mkdir -p /var/{lib,log,backups,tmp}
    /usr/local/bin/etcd-manager join --no-start <"token$1"
    cd /
    export TMPDIR=/var/tmp HOME=/run
    /usr/local/bin/etcd-manager agent --config /etc/etcd-manager/agent.toml &
    read -r address members
    restore "n$1" "$address" "$members"
}

# restore NAME ADDRESS MEMBERS: restores /var/snapshot.db with the server's own tool, and runs the member without an agent.
restore() {
    local bin=/usr/local/bin pki=/etc/etcd-manager/pki/hosts/$2
    local server=$bin/etcd-node tool=("$bin/etcd-node")
    local member=(--name "$1" --data-dir /var/lib/restored --initial-advertise-peer-urls "https://$2:2380" --initial-cluster "$3")
    if [ -e $bin/etcd ]; then server=$bin/etcd tool=("$bin/etcdutl" snapshot); fi
    "${tool[@]}" restore "${member[@]}" /var/snapshot.db
    "$server" "${member[@]}" --listen-peer-urls "https://$2:2380" --{listen,advertise}-client-urls="https://$2:2379" \
        --{,peer-}client-cert-auth --{,peer-}trusted-ca-file="$pki/ca.pem" \
        --cert-file "$pki/server.pem" --key-file "$pki/server-key.pem" \
        --peer-cert-file "$pki/peer.pem" --peer-key-file "$pki/peer-key.pem"
}

[ "$(readlink /proc/self/ns/net)" = "${BENCHMARK_NETWORK:-}" ] || [ "$$" = 1 ] ||
    { echo "run 'cargo bench --bench compare -- --production' instead" >&2; exit 2; }
"$@"
