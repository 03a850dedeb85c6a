#!/bin/bash
# Tests a cluster from `init` whose three hosts are 80 ms apart, in the containers of containers.sh.
#
# Usage, as root: sites.sh SERVER PROGRAMS ETCD
#
# SERVER is etcd-node or stock. PROGRAMS is the directory of our three programs, and ETCD that of a stock etcd and etcdctl.
set -u
server=$1 programs=$(realpath "$2") etcd=$(realpath "$3")
# shellcheck source=tests/system/containers.sh
. "$(dirname "$0")/containers.sh"

# round_trip MILLISECONDS: a round trip between hosts crosses four delayed links, and one from the workstation two.
round_trip() { echo $(($1 / 4)) >"$work/delay.new"; mv "$work/delay.new" "$work/delay"; sleep 2; }
separate_sites() {
    local at
    round_trip 80
    for at in 1 2 3; do
        ip -n $switch -batch - <<END || failed "cannot create TAP devices"
link add site$at up type bridge
tuntap add near$at mode tap
tuntap add far$at mode tap
link set v$at master site$at
link set near$at master site$at up
link set far$at master br0 up
END
    done
    nsenter "--net=/run/netns/$switch" nice -n -15 python3 "$(dirname "$0")/delay.py" "$work/delay" near1:far1 near2:far2 near3:far3 &
    background+=" $!"
    for at in 1 2 3; do eventually "site $at is connected" on 9 ssh "10.0.0.$at" true; done
}
# place NODE ZONE PREFERENCE
place() {
    sed -i -e "/# $1\$/d" -e "s|^name = \"$1\"|&\nzone = \"$2\" # $1\nleader = \"$3\" # $1|" "$home/cluster.toml"
}
# reports PATTERN: like `mentions`, for wrapped text.
reports() { tr -s ' \n' ' ' <"$work/output" | grep -E -- "$1" >/dev/null || failed "the output does not match $1"; }
leads() { sleep 3; on 9 etcd-manager status | grep "^$1 .* leader "; }
node_pids() { for at in 1 2 3; do on $at pgrep -x 'etcd|etcd-node'; done; }

create() {
    local copy=()
    start 1 2 3; separate_sites
    expect 0 init prod 10.0.0.{1,2,3} --auth
    if [ "$server" = stock ]; then
        cp "$etcd/etcd" "$home"; copy=(--copy etcd)
        sed -i -e 's|^user = .*|&\nbinary = "/opt/etcd/etcd"|' -e 's|^etcd-version = .*|etcd-version = "3.5"|' "$home/cluster.toml"
    fi
    place n1 east any; place n2 west any; place n3 far any
    expect 0 apply --ssh root "${copy[@]}"
    expect 0 ctl put /greeting hello
    expect 0 backup create; cp "$work/output" "$work/backup"
    expect 0 backup verify
    expect 0 status; mentions '3 of 3 agents reachable'
    ! grep 'end the quorum' "$work/output" || failed "three sites have no weak point"
}

timing() {
    expect 0 doctor --verbose; reports 'suffice for the longest measured round trip, [89][0-9] ms'
    round_trip 200
    expect 0 doctor; reports 'heartbeat-interval = 250` and `election-timeout = 2500'
    expect 0 status; mentions '3 of 3 voters healthy'
    round_trip 80
}

preference() {
    local before command; before=$(node_pids)
    place n1 main any; place n2 main prefer; place n3 far avoid
    for command in check plan; do expect 0 $command; mentions 'losing zone main (n1, n2)'; done
    expect 0 apply
    expect 0 leader move n3; reports 'n2 has a higher leader preference'
    expect 0 status; mentions 'note: losing zone main (n1, n2)'
    eventually "the preferred node leads" leads n2
    [ "$(node_pids)" = "$before" ] || failed "a zone or a preference restarted a node"
    expect 0 restart n2; reports 'move leadership from n2 to n1'
    expect 0 events; reports 'leader preference: moved leadership from n3 to n2'
}

recovery() {
    expect 0 ctl put /greeting later
    expect 0 restore --id "$(grep -oE -m 1 '[0-9]{8}T[0-9]{6}Z-e1-r[0-9]+' "$work/backup" | head -n 1)" --confirm prod
    eventually "the restored cluster is healthy" healthy 3
    wipe 1
    expect 5 recover --lost main --yes --accept-loss any; reports 'the zone of 10.0.0.2 is not lost'
    wipe 2
    eventually "the loss is evident" on 9 etcd-manager recover --lost main --dry-run
    # The avoided member is the only possible seed.
    expect 0 recover --lost main --yes --accept-loss any
    expect 0 ctl get /greeting; mentions hello
    expect 0 ctl put /greeting again
}

for part in create timing preference recovery; do $part; echo "ok: $part, after $SECONDS s"; done
