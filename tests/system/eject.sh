#!/bin/bash
# Tests `init --etcd`, `eject` and overwritten units on the containers of containers.sh.
#
# Usage, as root: eject.sh SCENARIO PROGRAMS ETCD
#
# SCENARIO is round_trip, original, patroni or manual. PROGRAMS is the directory of our three programs, and ETCD that of a stock etcd and etcdctl.
set -u
scenario=$1 programs=$(realpath "$2") etcd=$(realpath "$3")
repository=$(dirname "$(realpath "$0")")/../..
. "$(dirname "$0")/containers.sh"
endpoints=https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379
unit=etc/systemd/system/etcd.service

ctl() {
    local admin=/root/pki/people/admin
    on 9 etcdctl --endpoints $endpoints --cacert $admin/ca.pem --cert $admin/client.pem --key $admin/client-key.pem "$@"
}
serves() { eventually "all members serve" ctl endpoint health; }
# create HOST...
create() {
    start "$@"
    local release; release=etcd-v$("$etcd/etcd" --version | sed -n 's/^etcd Version: //p')-linux-amd64
    tar -C "$etcd" -ch --transform "s|^|$release/|" etcd | gzip -1 >"$home/etcd.tar.gz"
    expect 0 init prod "${@/#/10.0.0.}" --auth --etcd etcd.tar.gz
    rm "$home/etcd.tar.gz"
    expect 0 apply --ssh root
    eventually "the cluster is healthy" healthy $#
}
power_cycle() {
    local at
    for at in "$@"; do kill -9 "${leader[$at]}"; wait "${nspawn[$at]}"; done 2>/dev/null
    for at in "$@"; do power_on "$at"; done
    for at in "$@"; do eventually "host $at boots" booted "$at"; done
    serves
}
# plain HOST [UNIT]: the unit runs the only etcd, and did not have to compete for it.
plain() {
    [ "$(on "$1" pgrep -x etcd)" = "$(on "$1" systemctl show -P MainPID "${2:-etcd}")" ] &&
        [ "$(on "$1" systemctl show -P NRestarts "${2:-etcd}")" = 0 ] || failed "the member on host $1 was not started once, by its unit"
}
reports() { on 9 etcd-manager status "${@:2}" --output json | grep -q "\"$1\""; }
last_start() { cksum <"$work/$1/root/var/lib/etcd-manager/agent/nodes/n$1/run"; }

interrupted() {
    local at before down obstacle=etc/systemd/system/multi-user.target.wants/.ejecting
    expect 0 eject --ssh root --dry-run
    ! grep -q "CA's key" "$work/output" || failed "the CA's key was not found"
    on 9 mv pki/ca ca.away
    expect 0 eject --ssh root --dry-run; mentions "CA's key"
    on 9 mv ca.away pki/ca
    expect 5 eject --ssh root
    [ ! -e "$work/1/root/etc/etcd" ] || failed "a host was changed without confirmation"

    # Only host 1 gets its unit.
    mkdir "$work/2/root/$obstacle"
    expect 1 eject --ssh root --yes; mentions '10.0.0.2: cannot install'
    rmdir "$work/2/root/$obstacle"
    before=$(last_start 1) || failed "no record of the last start"
    power_cycle 1; plain 1
    eventually "status reports the ejection" reports eject-unfinished
    expect 5 eject --release
    [ "$(last_start 1)" = "$before" ] || failed "the agent also started the member"
    power_cycle 3
    on 3 sh -c 'grep -q etcd-manager.service /proc/$(pgrep -x etcd)/cgroup' || failed "the agent on host 3 did not start its member"

    # The cluster is released, and the first restart fails.
    for at in 2 3; do
        on $at sh -c 'mkdir -p $0; printf "[Service]\nExecStartPre=/bin/test -e /run/repaired\n" >$0/test.conf' /run/systemd/system/etcd.service.d
    done
    expect 1 eject --ssh root --yes --timeout 5s
    down=$(for at in 2 3; do on $at pgrep -x etcd >/dev/null || echo $at; done)
    [ ${#down} = 1 ] || failed "the ejection did not stop at its first failure"
    expect 1 eject --ssh root --yes --timeout 1s
    on $((5 - down)) pgrep -x etcd || failed "a resumed ejection stopped a second member"
    expect 5 uninstall "10.0.0.$((5 - down))" --ssh root --yes
    on $((5 - down)) touch /run/repaired
    power_cycle "$down"
    expect 0 eject --ssh root --yes; mentions 'context remove prod'
    expect 5 plan; mentions 'was ejected'
    for at in 1 2 3; do plain $at; done
}

# The playbook's unit names the data directory only in its environment file, like kubespray's.
playbook() {
    local file=again/cluster.toml
    grep -v -e '^#' -e '^Environment=' "$work/unit" >"$work/1/root/$unit"
    on 1 systemctl daemon-reload; on 1 systemctl --no-block restart etcd
    eventually "status reports the unit" reports unit-overwritten -f $file
    on 9 etcd-manager status -f $file >"$work/output"; mentions "/$unit"
    expect 5 restart n1 -f $file --yes
    ! grep man:etcd-manager "$work/1/root/$unit" || failed "the unit was replaced without a request"
    expect 0 adopt $file --endpoints https://10.0.0.1:2379
    grep -q man:etcd-manager "$work/1/root/$unit" && ! reports unit-overwritten -f $file || failed "the unit is still overwritten"
    expect 0 restart n1 -f $file --yes
}

round_trip() {
    local at name members key=0
    create 1 2 3
    members=$(ctl member list)
    until [ -e "$work/stop" ]; do
        key=$((key + 1)); ctl put /w/$key x >/dev/null 2>&1 && echo /w/$key; sleep 0.5
    done >"$work/acknowledged" &
    background=$!
    interrupted
    expect 0 uninstall 10.0.0.{1,2,3} --ssh root --yes
    power_cycle 1 2 3
    for at in 1 2 3; do
        plain $at
        for name in server peer; do
            openssl x509 -checkend $((360 * 86400)) -in "$work/$at/root/etc/etcd/prod/pki/$name.pem" || failed "$name.pem expires early"
        done
        ! on $at find /etc -name 'issuer*' -o -name 'agent*.pem' | grep . || failed "the agent's keys remain"
    done

    cp "$work/1/root/$unit" "$work/unit"
    ctl user add manager:secret && ctl user grant-role manager root || failed "add a user"
    for at in 1 2 3; do on $at sh -c 'umask 077; echo secret >/etc/etcd/password'; done
    expect 0 context remove prod
    mkdir "$home/again"
    expect 0 adopt again/cluster.toml --endpoints https://10.0.0.1:2379 --ssh root --user manager --password-file /etc/etcd/password
    ! grep -e 'another etcd' -e etcd-nodes -e 'may be unable' "$work/output" || failed "adopt gave a false warning"
    ! on 1 systemctl cat etcd-manager | grep AssertDirectory || failed "the agent needs the member's data"
    expect 0 status -f again/cluster.toml --wait --timeout 2m
    expect 0 user list -f again/cluster.toml
    expect 0 restart n1 -f again/cluster.toml --yes
    playbook

    # An adopted cluster can be ejected too.
    expect 0 status -f again/cluster.toml --wait --timeout 2m
    expect 0 eject -f again/cluster.toml --ssh root --yes
    power_cycle 1; plain 1
    touch "$work/stop"; wait "$background"; background=''
    ctl get --prefix /w/ --keys-only >"$work/keys" && [ -s "$work/acknowledged" ] || failed "nothing was written"
    ! grep -vxFf "$work/keys" "$work/acknowledged" || failed "acknowledged writes are lost"
    [ "$(ctl member list)" = "$members" ] || failed "the members have changed"
}

is_revoked() {
    ! on 9 etcdctl --endpoints "https://10.0.0.$1:2379" --cacert old/ca.pem --cert old/client.pem --key old/client-key.pem get /app/key
}

# The original spec and CA give the managed cluster back.
original() {
    local members adopt=(adopt --endpoints https://10.0.0.1:2379 --ssh root)
    create 1 2 3
    start 4
    printf '[apply]\nprotect = true\n' >>"$home/cluster.toml"
    expect 0 apply
    expect 0 backup setup /mnt/nas/etcd --ssh root --yes
    expect 0 user add app --prefix /app/
    expect 0 user add old --prefix /app/
    cp -r "$home/pki/people/old" "$home"
    ! is_revoked 1 || failed "the certificate does not work before its revocation"
    # Only the members know of the revocation, as if a colleague had made it.
    cp -r "$home/pki" "$work/pki"
    expect 0 pki revoke old
    members=$(ctl member list)
    expect 5 stop n1 --with-agent --yes
    # As in a clone, the secrets come from the cluster.
    rm -r "$home"/pki/{ca/ca-key.pem,host-files}
    expect 0 eject --ssh root --confirm prod --offline-key offline.key
    expect 0 uninstall 10.0.0.{1,2,3} --ssh root --yes
    expect 0 context remove prod
    cp "$work/pki/ca/issued.json" "$home/pki/ca"
    ctl put /app/key unmanaged || failed "the ejected cluster does not serve"

    mkdir "$home/clone"; cp "$home/cluster.toml" "$home/clone"
    expect 5 "${adopt[@]}" clone/cluster.toml; mentions "member's CA"
    sed 's/10.0.0.3/10.0.0.4/' "$home/cluster.toml" >"$home/outdated.toml"
    expect 5 "${adopt[@]}" outdated.toml; mentions 'n3 on 10.0.0.3'
    untouched 4
    expect 0 "${adopt[@]}"; mentions 'etcd-manager apply'
    expect 0 apply --offline-key offline.key
    eventually "the cluster is healthy" healthy 3
    [ "$(ctl member list)" = "$members" ] || failed "the members have changed"
    for at in 1 2 3; do
        on $at rm -r /etc/etcd/prod
        is_revoked $at || failed "host $at admits a revoked certificate"
    done
    expect 0 ctl --client app get /app/key; mentions unmanaged
    expect 0 user rotate app
    expect 0 member move n3 --host 10.0.0.4 --ssh root --yes
    expect 0 backup create
    eventually "the cluster can be rebuilt" on 9 sh -c 'etcd-manager status | grep "can be rebuilt"'
    expect 0 backup verify --from /mnt/nas/etcd --offline-key offline.key; mentions continues
    endpoints=https://10.0.0.1:2379,https://10.0.0.4:2379
    power_cycle 1
    is_revoked 4 || failed "the new host admits a revoked certificate"
}

sql() { "$postgres/psql" -XAtq -h "$work/pg" -U postgres -c "$1"; }
renewals() { grep -c 'the leader with the lock' "$work/patroni.log"; }
has_renewed() { [ "$(renewals)" -ge "$1" ]; }

# Patroni uses this machine's programs, in the workstation's network.
patroni() {
    local pg=$work/pg started launcher at
    postgres=$(realpath "$repository/.cache/patroni/postgres")
    create 1 2 3
    expect 0 user add patroni --prefix /service/ --password --install-dir "$pg"
    cp -r "$home/pki/people/patroni" "$pg"; cp -r "$repository/.cache/patroni/python" "$pg"
    cat >"$pg/database.yml" <<END
scope: main
name: pg1
restapi: {listen: "127.0.0.1:8008"}
watchdog: {mode: "off"}
bootstrap: {dcs: {loop_wait: 2}, initdb: [no-sync]}
postgresql:
  listen: 127.0.0.1:5432
  bin_dir: $postgres
  data_dir: $pg/data
  parameters: {unix_socket_directories: $pg, dynamic_shared_memory_type: mmap}
  authentication: {superuser: {username: postgres}, replication: {username: replicator}}
END
    chown -R 65534 "$pg"; chmod a+x "$work"
    HOME=$pg PYTHONPATH=$pg/python nsenter --net="/run/netns/$switch-9" unshare --wd "$pg" --pid --ipc --fork --kill-child --mount-proc \
        setpriv --reuid 65534 --regid 65534 --clear-groups --pdeathsig keep /usr/bin/python3 -m patroni "$pg" >"$work/patroni.log" 2>&1 &
    launcher=$! background=$!
    eventually "Patroni has the lock" has_renewed 1
    started=$(sql 'create table t (n int); select pg_postmaster_start_time()') || failed "the primary is not writable"
    until [ -e "$work/stop" ]; do sql 'insert into t values (1)'; sleep 0.3; done 2>"$work/errors" &
    background+=" $!"
    expect 0 eject --ssh root --confirm prod
    eventually "Patroni renews its lock" has_renewed $(($(renewals) + 2))
    touch "$work/stop"; wait $!; background=$launcher
    for at in 1 2 3; do plain $at; done
    cat "$work/errors" "$work/patroni.log" >"$work/output"
    [ ! -s "$work/errors" ] && [ "$(sql 'select distinct pg_postmaster_start_time() from t')" = "$started" ] || failed "the primary was demoted"
}

# step NUMBER: runs the commands of that step of the instructions on host 1.
step() {
    on 1 timeout 200 sh -ec "cd 10.0.0.1; $(sed -n "/^$1\./,/^$(($1 + 1))\./s/^    //p" "$home/out/10.0.0.1/README")" >"$work/output" 2>&1 ||
        failed "step $1"
}

# A playbook overwrites the unit that `apply --ssh` installed, and the operator follows the advice.
overwritten() {
    local pid; pid=$(on 1 pgrep -x etcd)
    eventually "the agent has seen its unit" on 1 cmp /$unit /var/lib/etcd-manager/agent/etcd.service
    printf '[Service]\nExecStart=/bin/false\nRestart=on-failure\nRestartSec=5\n' >"$work/1/root/$unit"
    on 1 systemctl daemon-reload; on 1 systemctl restart etcd
    eventually "status reports the unit" reports unit-overwritten
    on 1 sh -c "$(on 9 etcd-manager status --output json | grep -o 'cp /[^`]*' | head -n 1)" || failed "the advice"
    eventually "the unit is restored" restored
    [ "$(on 1 pgrep -x etcd)" = "$pid" ] || failed "the advice restarted the member"
}
restored() { healthy 1 && ! reports unit-overwritten; }

# The cluster is recovered and resized first.
manual() {
    endpoints=https://10.0.0.1:2379
    create 1 2
    ctl put key value
    wipe 2
    eventually "the loss is evident" on 9 etcd-manager recover --lost n2 --dry-run
    expect 0 recover --lost n2 --yes --accept-loss any
    expect 0 member remove n2
    overwritten
    local members; members=$(ctl member list)
    expect 0 eject --write out
    expect 5 eject --write out
    expect 5 eject --release
    cp -r "$home/out/10.0.0.1" "$work/1/root/root"
    expect 0 pause
    step 2
    eventually "the agent sees the unit" reports eject-unfinished
    expect 0 eject --release
    step 4
    expect 0 uninstall 10.0.0.1 --ssh root --yes
    power_cycle 1; plain 1 etcd-prod-n1
    [ "$(ctl get key --print-value-only)" = value ] || failed "the key is lost"
    ctl put key again && [ "$(ctl member list)" = "$members" ] || failed "the members have changed"
}

$scenario
echo "passed: $scenario"
