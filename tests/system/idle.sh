#!/bin/bash
# Prints the CPU use of the agents and nodes of a three-host cluster from `init` that receives one put a second. It asserts no time.
#
# Usage, as root: idle.sh PROGRAMS ETCD [SECONDS]
#
# PROGRAMS is the directory of our three programs, and ETCD that of a stock etcdctl. Each of the four measurements takes
# SECONDS, 60 by default.
set -u
programs=$(realpath "$1") etcd=$(realpath "$2") seconds=${3:-60}
# shellcheck source=tests/system/containers.sh
. "$(dirname "$0")/containers.sh"

ip -n $switch addr add 10.0.0.100/24 dev br0
outside=(nsenter "--net=/run/netns/$switch" env -i)

# repeat SECONDS COMMAND...: runs a command in the background at this interval.
repeat() {
    while sleep "$1"; do "${outside[@]}" "${@:2}" >/dev/null || touch "$work/load-failed"; done &
    background+=" $!"
}
# Prints the user and system time of the agent and the node of each host, in clock ticks.
ticks() {
    local at
    for at in 1 2 3; do
        on $at sh -c 'cat /proc/$(systemctl show -p MainPID --value etcd-manager)/stat; grep -hsF "(etcd-node)" /proc/[0-9]*/stat' |
            awk 'NR == 1 {agent = $14 + $15} NR > 1 {node += $14 + $15} END {print agent, node + 0}'
    done
}
# measure DESCRIPTION
measure() {
    sleep 10
    ticks >"$work/ticks"
    sleep "$seconds"
    ticks | paste - "$work/ticks" | awk -v whole="$((seconds * $(getconf CLK_TCK)))" '{
        agent = $1 - $3; node = $2 - $4
        printf "%6.2f%% /%5.2f%% = %4s", 100 * agent / whole, 100 * node / whole, (node > 0 ? sprintf("%.2f", agent / node) : "-")
    }'
    echo "  $1"
    [ ! -e "$work/load-failed" ] || failed "a request failed"
    healthy 3 || failed "the cluster is not healthy"
}
# Like an open dashboard, a scrape of the metrics gathers the status of all hosts.
measure_with_status() {
    repeat 1 curl -fsS -m 20 http://10.0.0.1:2377/metrics
    measure "$1"
    kill "${background##* }"; background=${background% *}
}
# Adds a day of deltas that are too large to merge. They are sparse placeholders of an earlier epoch, which the agents list
# but would not read for a day.
add_deltas() {
    local at revision first=$((EPOCHSECONDS - 86400))
    for ((revision = 1; revision <= 8640; revision++)); do
        TZ=UTC printf '%(%Y%m%dT%H%M%SZ)T-e0-r%d.after-%d.delta.zst\n' $((first + 10 * revision)) $((revision + 1)) $revision
    done >"$work/nas/names"
    for at in 1 2 3; do
        on $at sh -c 'xargs truncate -s 1M </mnt/nas/names && xargs mv -t /var/backups/etcd/prod-* </mnt/nas/names' ||
            failed "cannot add deltas on host $at"
    done
}

start 1 2 3
expect 0 init prod 10.0.0.{1,2,3} --auth
sed -i 's/^metrics = .*/metrics = ":2377"/' "$home/cluster.toml"
expect 0 apply --ssh root
expect 0 user add app --prefix /app/
expect 0 backup create
app=$home/pki/people/app
repeat 1 "$etcd/etcdctl" --endpoints https://10.0.0.1:2379 --cacert "$app/ca.pem" --cert "$app/client.pem" --key "$app/client-key.pem" \
    put /app/key value

echo "Share of a core on hosts 1, 2 and 3 (agent / node = ratio):"
measure "one put a second"
measure_with_status "and a status from host 1 every second"
add_deltas
measure "one put a second, and 8,640 deltas"
measure_with_status "and a status from host 1 every second"
[ "$(find "$work"/[123]/root/var/backups/etcd -name '*-e0-*.zst' | wc -l)" = $((3 * 8640)) ] || failed "the deltas were pruned"
