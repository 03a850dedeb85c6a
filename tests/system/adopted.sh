#!/bin/bash
# Tests the rebuild of adopted clusters, in the containers of containers.sh.
#
# Usage, as root: adopted.sh SCENARIO PROGRAMS ETCD
#
# SCENARIO is plain or secured. PROGRAMS is the directory of our three programs, and ETCD that of a stock etcd and etcdctl.
set -u
scenario=$1 programs=$(realpath "$2") etcd=$(realpath "$3")
# shellcheck source=tests/system/containers.sh
. "$(dirname "$0")/containers.sh"
from=(--from /mnt/nas/etcd --offline-key offline.key)
restore=(restore --ssh root --offline-key offline.key --confirm-old-hosts-gone)

# run_etcd HOST SCHEME INITIAL_CLUSTER [FLAG...]
run_etcd() {
    local url=$2://10.0.0.$1
    cp "$etcd/etcd" "$work/$1/root/usr/local/bin"
    on "$1" sh -c 'useradd -r etcd && mkdir -p /etc/etcd /var/lib/etcd && chown -R etcd /etc/etcd /var/lib/etcd'
    cat >"$work/$1/root/etc/systemd/system/etcd.service" <<END
[Service]
User=etcd
ExecStart=/usr/local/bin/etcd --name m$1 --data-dir /var/lib/etcd --initial-cluster $3 ${*:4} \\
    --listen-client-urls $url:2379 --advertise-client-urls $url:2379 \\
    --listen-peer-urls $url:2380 --initial-advertise-peer-urls $url:2380
[Install]
WantedBy=multi-user.target
END
    on "$1" systemctl enable -q --now etcd
}
# The digest of etcd survives in the spec's repository.
replace_workstation() {
    mv "$home"/{offline.key,binaries.sum} "$work"; wipe 9; start
    cp "$work"/{offline.key,binaries.sum} "$home"
}
reports() { on 9 etcd-manager status --output json | tr -d ' \n' | grep -q "\"rebuild\":{[^}]*$1"; }

plain() {
    start 1 2
    run_etcd 1 http m1=http://10.0.0.1:2380
    eventually "etcd serves" on 9 etcdctl --endpoints 10.0.0.1:2379 put key value
    expect 2 adopt --endpoints http://10.0.0.1:2379 --ssh root --name 'a b'
    expect 0 adopt --endpoints http://10.0.0.1:2379 --ssh root --name prod
    expect 5 adopt --endpoints http://10.0.0.1:2379 --ssh root --name other
    expect 0 backup setup /mnt/nas/etcd --ssh root; mentions 'can be rebuilt'
    replace_workstation
    expect 0 backup verify "${from[@]}"
    expect 0 init prod 10.0.0.2 "${from[@]}" --yes
    # The member has no certificate that would give it away.
    firewall 1 'tcp dport 2378 drop'
    expect 5 "${restore[@]}"; mentions 10.0.0.1:2380; untouched 2
    wipe 1
    expect 0 "${restore[@]}"
    [ "$(on 9 etcdctl --endpoints 10.0.0.2:2379 get key --print-value-only)" = value ] || failed "the key is lost"
    expect 0 backup create
    eventually "the cluster can be rebuilt again" reports '"ready":true'
    expect 0 apply --ssh root
}

certify() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 100 -subj "/CN=own-$1" \
        -keyout "$work/own/$1.key" -out "$work/own/$1.pem" "${@:2}" 2>"$work/output" || failed "openssl"
}
ctl() { on 9 etcdctl --endpoints "https://10.0.0.$1:2379" --cacert own/ca.pem --cert own/1.pem --key own/1.key "${@:2}"; }

# Each host has its own certificate at the same path, and the manager logs in with a password.
secured() {
    local at side flags=(--initial-cluster-token prod) own=() password=pki/host-files/etc/etcd/password
    start 1 2
    mkdir "$work/own"; certify ca
    for side in -- --peer-; do
        flags+=("${side}cert-file /etc/etcd/node.pem" "${side}key-file /etc/etcd/node.key" "${side}trusted-ca-file /etc/etcd/ca.pem")
    done
    for at in 1 2; do
        certify $at -CA "$work/own/ca.pem" -CAkey "$work/own/ca.key" -addext basicConstraints=CA:false \
            -addext subjectAltName=IP:10.0.0.$at -addext extendedKeyUsage=serverAuth,clientAuth
        install -D -t "$work/$at/root/etc/etcd" "$work/own/ca.pem"
        cp "$work/own/$at.pem" "$work/$at/root/etc/etcd/node.pem"; cp "$work/own/$at.key" "$work/$at/root/etc/etcd/node.key"
        run_etcd $at https m1=https://10.0.0.1:2380,m2=https://10.0.0.2:2380 "${flags[@]}"
        on $at sh -c 'umask 077; echo secret >/etc/etcd/password'
        own+=(--copy "own/$at.pem=10.0.0.$at:/etc/etcd/node.pem" --copy "own/$at.key=10.0.0.$at:/etc/etcd/node.key")
    done
    cp -r "$work/own" "$home"
    eventually "etcd serves" ctl 1 put key value
    { ctl 1 user add root:secret && ctl 1 auth enable; } || failed "enable authentication"
    expect 0 adopt --endpoints https://10.0.0.1:2379 --ssh root --user root --password-file /etc/etcd/password

    # Without the workstation's copy of the password, neither `status` nor the drill promises a rebuild.
    mv "$home/$password" "$work" || failed "the adoption kept no password"
    expect 0 backup setup /mnt/nas/etcd --ssh root; mentions 'not ready.*/etc/etcd/password'
    reports '"ready":false' || failed "status promises a rebuild"
    expect 1 backup verify "${from[@]}"; mentions $password
    mv "$work/password" "$home/$password"
    expect 0 apply
    eventually "status names the certificates" reports '"ready":true.*"needs":[^]]*/etc/etcd/node.key'
    expect 0 status

    wipe 1 2; start 1 2; replace_workstation; cp -r "$work/own" "$home"
    expect 0 backup verify "${from[@]}"; mentions /etc/etcd/node.key
    expect 0 init prod 10.0.0.1 10.0.0.2 "${from[@]}" --yes; mentions /etc/etcd/node.key
    expect 5 "${restore[@]}" "${own[@]}"; mentions /etc/etcd/ca.pem; untouched 1 2
    # A wrong certificate can be corrected.
    expect 5 "${restore[@]}" --copy own/ca.pem --copy own/1.pem=/etc/etcd/node.pem --copy own/1.key=/etc/etcd/node.key
    expect 0 "${restore[@]}" --copy own/ca.pem "${own[@]}"
    eventually "the cluster is healthy" healthy 2
    [ "$(ctl 2 --user root:secret get key --print-value-only)" = value ] || failed "the key is lost"
    ! ctl 2 get key || failed "authentication is off"
    ! find "$home/pki" -name 'node.*' | grep . || failed "the workstation kept a member's key"
    expect 0 backup create
    eventually "the cluster can be rebuilt again" reports '"ready":true'
}

$scenario
echo "passed: $scenario"
