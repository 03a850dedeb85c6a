#!/bin/bash
# Runs two Patroni instances with PostgreSQL against three nodes on loopback. It tests the loss of etcd's leader, a
# failover and a switchover.
#
# Usage, as root: patroni.sh PROGRAMS ETCD_DIR off|on [BINARY]
#
# PROGRAMS holds etcd-manager and etcd-node, and ETCD_DIR a stock etcdctl. The third argument sets authentication.
# BINARY is another etcd to run as the nodes, for comparison. Logs are kept after a failure, or with KEEP=1. Requires
# the Debian packages listed in docs/internals/testing.md.
set -u
refuse() { echo "patroni.sh: $*" >&2; exit 2; }
[[ ${3:-} =~ ^(off|on)$ ]] || refuse "usage: patroni.sh PROGRAMS ETCD_DIR off|on [BINARY]"
programs=$(realpath "$1") etcdctl=$(realpath "$2")/etcdctl auth=$3 binary=${4:+$(realpath "$4")}
postgres=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
[ "$(id -u)" = 0 ] || refuse "needs root, to run PostgreSQL as its user"
for program in "$programs/etcd-manager" "${binary:-$programs/etcd-node}" "$etcdctl" "$postgres/initdb" patroni jq ss pgrep; do
    command -v "$program" >/dev/null || refuse "$program is missing (docs/internals/testing.md)"
done
# These variables could point at the caller's own clusters.
unset "${!ETCD@}" "${!PATRONI@}" "${!PG@}"

# Patroni's lease TTL and the timeout of every wait, in seconds.
ttl=30 patience=180
prefix=/service/walk/
declare -A port patroni
login=()
work=$(mktemp -d /var/tmp/em-patroni.XXXXXX) && chmod 755 "$work" && cd "$work" || exit 2
: >said

failed() {
    echo "FAILED: $*"
    cat said; manager status; tail -n 20 pg?.log 2>/dev/null
    exit 1
}
# must DESCRIPTION COMMAND...: runs the command once, and fails the test if it fails.
must() { "${@:2}" >said 2>&1 || failed "$1"; }
# seen DESCRIPTION COMMAND...: polls until the command succeeds, or fails the test.
seen() {
    local end=$((SECONDS + patience))
    until "${@:2}" >said 2>&1; do [ $SECONDS -lt $end ] || failed "$1"; sleep 0.5; done
    echo "ok: $1"
}
# stays SECONDS DESCRIPTION COMMAND...: checks that the command keeps succeeding.
stays() {
    local end=$((SECONDS + $1))
    while [ $SECONDS -lt $end ]; do must "${@:2}"; sleep 0.5; done
    echo "ok: $2"
}
# says TEXT COMMAND...: succeeds if the command prints exactly TEXT.
says() {
    local text
    text=$("${@:2}") && [ "$text" = "$1" ] && return
    echo "${*:2}: '$text', not '$1'"; return 1
}
# kill_tree PID: stops the process first, so that it cannot fork or react to a child's exit.
kill_tree() {
    local child
    kill -STOP "$1" 2>/dev/null || return 0
    for child in $(pgrep -P "$1"); do kill_tree "$child"; done
    kill -9 "$1"
}
finish() {
    local code=$? name pid
    for name in "${!patroni[@]}"; do crash "$name"; done
    if ! manager stop --with-agent >stopped 2>&1; then
        echo "FAILED: the cluster does not stop"; cat stopped; code=1
        # The agent and the shims have this run's directory in their arguments.
        for pid in $(pgrep -f "^$programs/etcd-manager .*$work/"); do kill_tree "$pid"; done
    fi
    if [ $code = 0 ] && [ -z "${KEEP:-}" ]; then rm -rf "$work"; else echo "the logs are in $work"; fi
    exit $code
}

manager() { timeout "$patience" "$programs/etcd-manager" "$@" -f "$work/cluster.toml"; }
status() { manager status --output json | jq -er "$1"; }
etcd_leader() { status ".members[] | select(.role == \"leader\") | .$1"; }
ctl() { "$etcdctl" --endpoints "$endpoints" --dial-timeout 20s --command-timeout 20s "${login[@]}" "$@"; }
holder() { ctl get "${prefix}leader" --print-value-only; }
# lock FIELD: prints a field of the leader key. Avoids jq, which would round a lease ID.
lock() { ctl get "${prefix}leader" -w fields | sed -n "s/^\"$1\" : //p" | grep .; }
seconds_left() { ctl lease timetolive "$(printf %x "$1")" -w fields | sed -n 's/^"TTL" : //p'; }
denied() { ctl "$@" 2>&1 | grep 'permission denied'; }

sql() { timeout 30 "$postgres/psql" -XAtq -h "$work/$1" -p "${port[$1]}" -U postgres -c "$2"; }
is_primary() { says f sql "$1" 'select pg_is_in_recovery()'; }
is_replica() { says t sql "$1" 'select pg_is_in_recovery()'; }
leads() { is_primary "$1" && says "$1" holder; }
unchanged() { is_primary pg1 && is_replica pg2; }
has_rows() { says "$(seq "$2")" sql "$1" 'select n from walk order by n'; }
# replicates FROM TO ROW
replicates() {
    seen "$2 follows $1" says "$2" sql "$1" "select application_name from pg_stat_replication where state = 'streaming'"
    must "$1 takes row $3" sql "$1" "insert into walk values ($3)"
    seen "row $3 reaches $2" has_rows "$2" "$3"
}
pctl() { timeout "$patience" patronictl -c pg1.yml "$@"; }
members() { pctl list -f json | jq -r 'map("\(.Member) \(.Role) \(.TL)") | join(", ")'; }
start() {
    HOME=$work/$1 LC_ALL=C.UTF-8 setpriv --reuid postgres --regid postgres --init-groups patroni "$work/$1.yml" >>"$1.log" 2>&1 &
    patroni[$1]=$!
    disown
}
# crash NAME: kills Patroni first, so that it cannot release the key. PostgreSQL is not its child, so kill it separately
# and remove its shared memory.
crash() {
    local pid
    kill_tree "${patroni[$1]}"; unset "patroni[$1]"
    pid=$(sed -n 1p "$1/data/postmaster.pid" 2>/dev/null)
    [ "/proc/$pid/cwd" -ef "$1/data" ] || return 0
    kill_tree "$pid"
    ipcrm -m "$(awk 'NR == 7 { print $2 }' "$1/data/postmaster.pid")"
}

write_spec() {
    printf '[cluster]\nname = "patroni"\ndir = "%s/etcd"\n' "$work"
    [ -z "$binary" ] || printf '[defaults]\nbinary = "%s"\n' "$binary"
    # Keep a killed node down until Patroni has had to switch to another.
    printf '[supervise]\nbackoff-min = "20s"\n'
    [ "$auth" = off ] || printf '[auth]\nuser = "root"\npassword-file = "%s/password"\n' "$work"
    for name in n1 n2 n3; do
        printf '[[node]]\nname = "%s"\nhost = "127.0.0.1"\nclient-port = %s\npeer-port = %s\n' $name "${port[$name]}" "${port[$name-peer]}"
    done
} >cluster.toml
configure() {
    install -d -m 700 -o postgres "$1"; install -m 600 -o postgres /dev/null "$1.yml"
    cat >>"$1.yml" <<END
scope: walk
name: $1
restapi:
  listen: 127.0.0.1:${port[$1-api]}
  connect_address: 127.0.0.1:${port[$1-api]}
  authentication: {username: patroni, password: $password}
watchdog: {mode: "off"}
bootstrap:
  dcs: {ttl: $ttl, loop_wait: 2, retry_timeout: 14, postgresql: {use_pg_rewind: true}}
  initdb: [no-sync]
postgresql:
  listen: 127.0.0.1:${port[$1]}
  connect_address: 127.0.0.1:${port[$1]}
  bin_dir: $postgres
  data_dir: $work/$1/data
  parameters: {unix_socket_directories: $work/$1, shared_buffers: 16MB, dynamic_shared_memory_type: mmap}
  basebackup: {checkpoint: fast}
  pg_hba: [local all all trust, host all all 127.0.0.1/32 md5, host replication all 127.0.0.1/32 md5]
  authentication:
    superuser: {username: postgres, password: $password}
    replication: {username: replicator, password: $password}
etcd3:
  hosts: $endpoints
END
    [ "$auth" = off ] || printf '  username: patroni\n  password: %s\n' "$password" >>"$1.yml"
}

# Stay below the test suite's ports and the ephemeral range.
next=$((10000 + RANDOM % 9000))
for name in n{1,2,3}{,-peer} pg{1,2}{,-api}; do
    while [ -n "$(ss -Htan "sport = $next")" ]; do next=$((next + 1)); done
    port[$name]=$((next++))
done
endpoints=127.0.0.1:${port[n1]},127.0.0.1:${port[n2]},127.0.0.1:${port[n3]}
password=p$(cat /proc/sys/kernel/random/uuid)
(umask 077; echo "$password" >password)
write_spec; configure pg1; configure pg2
trap finish EXIT
# A signal may arrive while output is redirected to `said`.
exec 3>&1
trap 'echo "interrupted: the logs are in $work" >&3; exit 1' HUP INT TERM

must "apply" manager apply
if [ "$auth" = on ]; then
    for name in root patroni; do
        must "user $name" ctl user add "$name:$password"
        must "role $name" ctl role add $name
        must "$name gets its role" ctl user grant-role $name $name
    done
    must "rights on the prefix" ctl role grant-permission patroni --prefix readwrite $prefix
    must "auth enable" ctl auth enable
    login=(--user "patroni:$password")
    seen "Patroni's user may not write outside its prefix" denied put /service/other/leader pg1
    login=(--user "root:$password")
fi

start pg1; seen "pg1 is the primary" leads pg1
must "a table" sql pg1 'create table walk (n int)'
start pg2; replicates pg1 pg2 1

# The worst node to lose is the leader that the primary's Patroni is connected to.
leads_where_pg1_asks() {
    local url id
    url=$(sed -n 's/.*Selected new etcd server //p' pg1.log | tail -n 1)
    id=$(status ".members[] | select(.client_urls | index(\"$url\")) | .id") || return
    says "$id" etcd_leader id || { ctl move-leader "$id"; return 1; }
}
seen "etcd's leader is the node that pg1 is connected to" leads_where_pg1_asks
{ lease=$(lock Lease) && revision=$(lock ModRevision) && term=$(etcd_leader term); } || failed "read the leader key and etcd's term"
must "etcd's leader is killed" kill -9 "$(etcd_leader pid)"
stays $((ttl * 3 / 2)) "etcd's leader is killed: no failover, for longer than a lease lives" unchanged
seen "etcd has had an election, and is healthy again" status ".quorum.healthy == 3 and all(.members[]; .term > $term)"
must "the leader key was not written" says "$revision" lock ModRevision
replicates pg1 pg2 2

crash pg1
asked=$SECONDS left=$(seconds_left "$lease")
must "the lease outlives its Patroni" test "$left" -gt 5
stays $((asked + left - 5 - SECONDS)) "pg1 is killed: pg2 waits while the lease lives ($left s)" is_replica pg2
patience=$((ttl * 2)) seen "the lease expires" says -1 seconds_left "$lease"
seen "pg2 is promoted" leads pg2
echo "    $((SECONDS - asked)) s after the kill"
must "pg2 has the rows" has_rows pg2 2
start pg1; replicates pg2 pg1 3
seen "patronictl lists both, on the second timeline" says "pg1 Replica 2, pg2 Leader 2" members

must "switchover" pctl switchover --candidate pg1 --force
seen "after a switchover pg1 is the primary" leads pg1
replicates pg1 pg2 4
seen "patronictl lists both, on the third timeline" says "pg1 Leader 3, pg2 Replica 3" members

echo "Patroni's warnings and errors:"
sed -nE 's/0x[0-9a-f]+//g; s/^[-0-9]+ [0-9:,]+ (WARNING|ERROR|CRITICAL)/\1/p' pg?.log | cut -c 1-200 | sort | uniq -c
echo "passed: patroni, authentication $auth"
