#!/bin/bash
# Starts the current programs on the files that an earlier build left on three hosts and their workstation.
#
# Usage, as root in new mount, network and PID namespaces: full_stop.sh SCENARIO ARCHIVE WORK PROGRAMS ETCD
#
# ARCHIVE comes from scripts/golden.py. WORK is an empty directory, which becomes /srv. PROGRAMS holds etcd-manager and
# etcd-node, and ETCD holds stock etcd 3.4 and its etcdctl. Exit status 100 means a safety violation.
set -euEo pipefail
scenario=$1 archive=$2 work=$3 programs=$4 etcd=$5
trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR
tar -xzf "$archive" -C "$work"
mkdir "$work/bin"
for program in "$programs"/etcd-{manager,node} "$etcd"/etcd{,ctl}; do
    touch "$work/bin/${program##*/}"
    mount --bind "$program" "$work/bin/${program##*/}"
done
mount --rbind "$work" /srv
mount -t tmpfs tmpfs /run
export PATH=/srv/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/srv
ip link set lo up
cd /srv/hosts
hosts=(127.0.0.{15,16,17}) operator=() client=()

violation() {
    echo "$*" >&2
    exit 100
}
soon() {
    local deadline=$((SECONDS + 90))
    until "$@" >/srv/last 2>&1; do
        [ $SECONDS -lt $deadline ] || { cat /srv/last >&2 && return 1; }
        sleep 0.5
    done
}
exits() {
    local status=0
    "${@:2}" || status=$?
    [ $status = "$1" ]
}
manager() { etcd-manager "$@" --agent "${hosts[0]}:2378" "${operator[@]}"; }
# Prints a Python expression of the JSON document `it`.
select_json() { python3 -c "import json, sys; it = json.load(sys.stdin); print($1)"; }
status() { { manager status --output=json || true; } | select_json "$1"; }
is_healthy() { [ "$(status 'it["quorum"]["healthy"]')" = 3 ]; }
start_agents() {
    for number in 1 2 3; do
        etcd-manager agent --config agent$number.toml >>agent$number.log 2>&1 &
    done
}
check_keys() {
    for host in "${hosts[@]}"; do
        soon etcdctl "--endpoints=$host:2379" "${client[@]}" get large z --print-value-only
        [ "$(</srv/last)" = "$(printf 'x%.0s' {1..9000})"$'\nkept' ] || violation "$host has other keys"
    done
}

files() { echo --cacert "$1/ca.pem" --cert "$1/client.pem" --key "$1/client-key.pem"; }
# admits DIRECTORY HOST:PORT. Ends the test unless the port gives a definite answer.
admits() {
    local status=0 options
    read -ra options < <(files "$1")
    curl -fsS -m 20 --http1.1 --noproxy '*' "${options[@]}" "https://$2/version" >/dev/null || status=$?
    [[ $status =~ ^(0|35|52|55|56)$ ]] || exit 1
    return $status
}
status_as() {
    local operator
    read -ra operator < <(files "$1")
    manager status
}
advises_upgrade() { [[ $(status 'it["warnings"]') == *"pki upgrade"* ]]; }
is_upgraded() { [ "$(status '"pki upgrade" in str(it.get("warnings"))')" = False ]; }
problems() { etcd-manager pki show --output=json | select_json '*(c["role"] for c in it["certificates"] if c.get("problem"))'; }
is_registered() { [[ $(curl -fsS --noproxy '*' "${hosts[0]}:2377/metrics") == *'expiry_seconds{holder="app"'* ]]; }

upgrade_certificates() {
    soon advises_upgrade
    admits pki/people/app "${hosts[0]}:2380"
    [ "$(problems)" = "issuer issuer issuer reader" ]
    cp -r pki/people old
    # An edit that is not applied stays in the file, and stays unapplied.
    printf '[defaults.flags]\nmax-txn-ops = 333\n' >>cluster.toml
    manager pause
    exits 5 etcd-manager pki upgrade
    manager resume
    soon etcd-manager pki upgrade
    cmp {old,pki/people}/app/client.pem
    for host in "${hosts[@]}"; do
        admits pki/people/app "$host:2379"
        for holder in pki/people/{app,admin,viewer} old/viewer; do
            ! admits $holder "$host:2380" || violation "$holder used the peer port of $host"
            [[ $holder != */viewer ]] || ! admits $holder "$host:2379" || violation "$holder used the client port of $host"
        done
    done
    ! status_as old/viewer || violation "an agent admits the old reader"
    soon status_as pki/people/viewer
    [[ $(<cluster.toml) == *"restrict-peers = true"*333* && $(manager spec) != *"= 333"* && -z $(problems) ]]
    soon is_upgraded
    soon is_registered
    again=$(etcd-manager pki upgrade)
    [[ ! $again =~ revoked|renewed|restart ]]
}

secured() {
    read -ra operator < <(files pki/people/admin)
    read -ra client < <(files pki/people/app)
    sed -i "1a metrics = \"${hosts[0]}:2377\"" agent1.toml
    start_agents
    soon is_healthy
    # A member or an agent that cannot read its state may come back under a new ID.
    local ids='it["cluster_id"], [m["id"] for m in it["members"]], [h["agent"] for h in it["hosts"]]'
    [ "$(status "$ids")" = "$(select_json "$ids" <status.json)" ]
    [ -z "$(find data -name '*.damaged-*')" ]
    check_keys
    etcd-manager context add shop --agent "${hosts[0]}:2378" "${operator[@]}"
    upgrade_certificates
    check_keys
}

# The members have no records, and two disks are lost before the upgrade.
lost_quorum() {
    rm -r data/n{2,3}/member
    start_agents
    soon manager recover --yes --accept-loss any
    soon is_healthy
    [ "$(status 'it["cluster_id"]')" != "$(select_json 'it["cluster_id"]' <status.json)" ]
    check_keys
}

"$scenario"
