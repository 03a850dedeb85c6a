#!/bin/bash
# Tests the handbook's commands for backups and repairs on clusters from `init`, in the containers of containers.sh.
#
# Usage, as root: disasters.sh SCENARIO PROGRAMS ETCD [WEED]
#
# SCENARIO is smoke, guide, stock, joined, variations, refusals, staging, token_key, second_operator or second_operator_adopted.
# PROGRAMS is the directory of our three programs, and ETCD that of a
# stock etcd and etcdctl. WEED is the SeaweedFS binary, which the scenarios with a bucket need.
set -u
scenario=$1 programs=$(realpath "$2") etcd=$(realpath "$3") weed=${4:-}
handbook=$(dirname "$0")/../../docs/handbook
. "$(dirname "$0")/containers.sh"

# The applications and the S3 server run at 10.0.0.100, and survive every disaster. So do the files in $safe.
ip -n $switch addr add 10.0.0.100/24 dev br0; ip -n $switch link set lo up
outside=(nsenter "--net=/run/netns/$switch" env -i) safe=$work/safe
mkdir "$safe"
from_nas=(--from /mnt/nas/etcd --offline-key offline.key)

create_bucket() {
    echo 's3.bucket.create -name acme' | timeout 20 "${outside[@]}" "$weed" shell -master=127.0.0.1:9333 -filer=127.0.0.1:8888 |
        grep 'created bucket'
}
start_s3() {
    local dir=$work/s3 user
    mkdir "$dir"
    cat >"$dir/users" <<END
{"identities": [
  {"name": "store", "credentials": [{"accessKey": "store", "secretKey": "open-sesame"}], "actions": ["Read", "List", "Write"]},
  {"name": "new-store", "credentials": [{"accessKey": "new-store", "secretKey": "open-barley"}], "actions": ["Read", "List", "Write"]},
  {"name": "reader", "credentials": [{"accessKey": "reader", "secretKey": "open-sesame"}], "actions": ["Read", "List"]}
]}
END
    for user in store reader; do
        printf 'AWS_%s\n' ENDPOINT_URL=http://10.0.0.100:8333 REGION=us-east-1 ACCESS_KEY_ID=$user SECRET_ACCESS_KEY=open-sesame |
            install -m 600 /dev/stdin "$safe/$user.env"
    done
    sed 's/=store/=new-store/; s/sesame/barley/' "$safe/store.env" | install -m 600 /dev/stdin "$safe/new-store.env"
    run_s3
    eventually "the bucket is created" create_bucket
}
run_s3() {
    local dir=$work/s3
    rm -f "$dir"/*.sock
    # SeaweedFS names sockets in /tmp after its ports, so concurrent tests need their own /tmp.
    env -C "${weed%/*}" unshare -m sh -c 'mount -t tmpfs tmpfs /tmp && exec "$@"' sh \
        "${outside[@]}" ./weed -logtostderr server -s3 -dir="$dir" -ip=127.0.0.1 -ip.bind=127.0.0.1 -s3.ip.bind=10.0.0.100 \
        -master.telemetry=false -master.peers=none -master.volumeSizeLimitMB=64 -volume.max=100 -volume.minFreeSpace=0 \
        -s3.config="$dir/users" -s3.port.iceberg=0 -s3.localSocket="$dir/s3.sock" -filer.localSocket="$dir/filer.sock" >"$dir/log" 2>&1 &
    s3=$! background+=" $!"
    eventually "the S3 server listens" test -S "$dir/s3.sock"
}

# Copies a terminal's output to $work/output, and prints the answer to each question in it.
answer_questions() {
    local line='' char
    while IFS= read -r -N 1 char; do
        printf %s "$char" >&3
        line+=$char
        case $line in
            *$'\n') line='' ;;
            *[Tt]ype*yes*': ') echo yes; line='' ;;
            *[Tt]ype*': ') echo prod; line='' ;;
        esac
    done 3>"$work/output"
}
# follow HEADING: runs the commands of this section of the handbook at a terminal on the workstation,
# with this test's revision, prefix and user.
follow() {
    local command commands started status
    mapfile -t commands < <(awk -v title="## $1" '/^## /{here = $0 == title} /^```$/{code = 0} here && code; /^```sh$/{code = 1}' "$handbook"/*.md |
        sed "s|--revision 5|--revision ${revision:-}|; s|/app/orders/|/app/|; s|revoke ann|revoke reports|")
    [ ${#commands[@]} -gt 0 ] || failed "the guide has no commands under \"$1\""
    [ -p "$home/keyboard" ] || mkfifo "$home/keyboard"
    for command in "${commands[@]}"; do
        started=$SECONDS
        on 9 sh -c 'timeout 400 script -qec "$0" /dev/null <keyboard' "$command" | answer_questions >"$home/keyboard"
        status=${PIPESTATUS[0]}
        [ "$status" = 0 ] || failed "$command exited with status $status"
        echo "\$ $command"; cat "$work/output"; echo "ok: $command, in $((SECONDS - started)) s"
    done
    echo "## $1" >>"$work/followed"
}

# client NAME HOST ARGUMENTS...: runs etcdctl with the certificate that this application got before the disaster.
client() {
    local dir=$work/people/$1
    "${outside[@]}" "$etcd/etcdctl" --endpoints "https://10.0.0.$2:2379" --command-timeout "${patience:-20s}" --dial-timeout "${patience:-20s}" \
        --cacert "$dir/ca.pem" --cert "$dir/client.pem" --key "$dir/client-key.pem" "${@:3}"
}
# reads NAME HOST [OPTION...]
reads() { [ "$(client "$1" "$2" get /app/greeting --print-value-only "${@:3}")" = "$greeting" ]; }
# write HOST VALUE: sets the greeting, and notes its revision.
write() {
    greeting=$2
    revision=$(client app "$1" put /app/greeting "$2" -w fields | awk '/"Revision"/ {print $3}')
    [ -n "$revision" ] || failed "the application cannot write on host $1"
}
# `app` uses its certificate, `web` uses a password, and `reports` is revoked later.
add_applications() {
    expect 0 user add app --prefix /app/
    expect 0 user add web --prefix /app/ --password
    expect 0 user add reports --read-prefix /app/
    cp -r "$home/pki/people" "$work"
    write 1 hello
    reads reports 1 || failed "the certificate does not work before its revocation"
}
# serves HOST...: these hosts form a healthy cluster, with the data and the access control from before the disaster.
serves() {
    local at
    eventually "the cluster is healthy" healthy $#
    for at in "$@"; do
        reads app "$at" || failed "the application's certificate or data is lost on host $at"
        client app "$at" get /other 2>&1 | grep -q 'permission denied' || failed "host $at has no access control"
        ! patience=2s reads reports "$at" 2>/dev/null || failed "host $at admits a revoked certificate"
    done
    reads web "$1" --user "${web:-web}:$(cat "$work/people/web/password")" || failed "the application's password is lost"
}
# Polls a host during a rebuild, and records every answer that an empty or unprotected cluster would give.
start_probe() {
    local patience=1s value
    while [ ! -e "$work/rebuilt" ]; do
        if value=$(client app "$1" get /app/greeting --print-value-only --consistency s); then
            [ "$value" = "$greeting" ] || echo "a client read \"$value\""
            ! client app "$1" get /other --consistency s || echo "a client read outside its prefix"
            ! client reports "$1" get /app/greeting --consistency s || echo "a revoked client was admitted"
            touch "$work/answered"
        fi
        sleep 0.2
    done >"$work/exposed" 2>/dev/null &
    probe=$!
    background+=" $probe"
}
check_probe() {
    eventually "the probe reaches the cluster" test -e "$work/answered"
    touch "$work/rebuilt"; wait "$probe"; background=${background% *}
    rm "$work/rebuilt" "$work/answered"
    [ ! -s "$work/exposed" ] || failed "during the rebuild, $(cat "$work/exposed")"
}

# status_is_after FIELD MILLISECONDS
status_is_after() {
    sleep 1
    [ "$(on 9 etcd-manager status --output json | grep -o "\"$1\": *[0-9]*" | grep -m 1 -o '[0-9]*$')" -gt "$2" ]
}
# await_deltas FIELD: waits until all writes so far are recorded (`recorded_ms`) or in the bucket (`uploaded_ms`).
await_deltas() { eventually "$1 advances" status_is_after "$1" "$(date +%s%3N)"; }
is_protected() { sleep 1; on 9 etcd-manager status --output json | tr -d ' \n' | grep -q '"rebuild":{[^}]*"ready":true'; }
back_up() {
    expect 0 backup create
    eventually "the cluster would survive the loss of all hosts" is_protected
}
replace_workstation() { wipe 9; start; cp -p "$safe"/* "$home"; }
# lose_data NODE...: node nN is on host N.
lose_data() {
    local node
    expect 0 stop "$@"
    for node in "$@"; do on "${node#n}" rm -r "/var/lib/etcd-manager/prod/$node" || failed "$node has no data"; done
}
# hosts_lack_secrets HOST...
hosts_lack_secrets() {
    local at
    for at in "$@"; do
        ! grep -rlF -D skip -e "$(grep ^AGE-SECRET "$safe/offline.key" | tail -n 1)" -e "$(sed -n 3p "$home/pki/ca/ca-key.pem")" "$work/$at/up"/{etc,var} "$work/nas" ||
            failed "host $at can read the offline key or the CA's key"
    done
}

# Creates a cluster on host 1 that backs up to the shared directory.
single_host() {
    expect 0 init prod 10.0.0.1 --auth --backup-to /mnt/nas/etcd; mentions offline.key
    mv "$home/offline.key" "$safe"
    expect 0 apply --ssh root
    add_applications
    expect 0 pki revoke reports
    back_up
}

# Replaces the workstation with that of the operator ann, who has a clone, a context and the offline key.
become_colleague() {
    expect 0 pki issue ann --for operator
    ! grep -q '^enabled = true' "$home/cluster.toml" || expect 0 user add ann --role root
    mkdir "$work/clone"; cp -r "$home"/{cluster.toml,.gitignore} "$home/pki/people/ann" "$work/clone"
    [ ! -e "$home/binaries.sum" ] || cp "$home/binaries.sum" "$work/clone"
    replace_workstation; cp -a "$work/clone/." "$home"
    expect 0 context add --agent 10.0.0.1 --cert ann/client.pem --key ann/client-key.pem --cacert ann/ca.pem
}
# advised STATUS: runs the command with which the last output ends. FILE stands for the new store credentials.
advised() {
    local words; read -ra words < <(grep '^  etcd-manager ' "$work/output" | tail -n 1)
    words=("${words[@]:1}")
    expect "$1" "${words[@]/#FILE/new-store.env}"
}
# Runs `offboard admin` until it waits for the clients.
start_offboarding() {
    cp "$home/cluster.toml" "$work/outdated.toml"
    expect 5 offboard ann --offline-key offline.key
    expect 6 offboard admin --offline-key offline.key
    ! compgen -G "$home/offline-*.key" || failed "a key was created before the access had ended"
    advised 6
    new_key=$(cd "$home" && echo offline-*.key)
    advised 6; mentions '--done clients'
    cp "$work/output" "$work/stop"
    expect 0 status --output json; mentions offboarding-unfinished
    on 1 etcd-manager status >"$work/output"; mentions offboarding-unfinished
    cp "$work/stop" "$work/output"
}
# The applications get their new files, and their old ones are kept as `old-NAME`.
hand_out() {
    local name
    for name in app web; do mv "$work/people/$name" "$work/people/old-$name"; done
    cp -r "$home/pki/people/app" "$work/people"; cp -r "$home/pki/people/web.gen2" "$work/people/web"
    cp "$home/pki/people/app/ca.pem" "$work/people/reports"
    web=web.gen2
}
# old_secrets_fail HOST DRILL-OPTION...
old_secrets_fail() {
    expect 0 status --output json; ! grep -e offboarding-unfinished -e certificates-outdated "$work/output" || failed "the offboarding is unfinished"
    install -m 644 "$work/outdated.toml" "$home"
    expect 5 apply outdated.toml --yes; mentions --revert; rm "$home/outdated.toml"
    [ -z "$(find "$home" -name 'ca-key*')" ] || failed "a CA's key is on the colleague's disk"
    ! on 9 etcd-manager backup verify "${@:2}" --offline-key offline.key || failed "the old offline key decrypts the new backups"
    [ -e "$work/people/old-app" ] || return 0
    cp "$home/ann/ca.pem" "$work/people/old-app"
    ! patience=3s reads old-app "$1" 2>/dev/null || failed "an application's old certificate works"
    ! reads web "$1" --user "web:$(cat "$work/people/old-web/password")" 2>/dev/null || failed "an application's old password works"
}

smoke() {
    start 1
    single_host
    become_colleague
    start_offboarding; hand_out; advised 0
    old_secrets_fail 1 --from /mnt/nas/etcd
    wipe 1; start 1
    expect 5 apply --ssh root --offline-key "$new_key"; mentions EMPTY; untouched 1
    expect 0 init prod 10.0.0.1 --from /mnt/nas/etcd --offline-key "$new_key" --yes
    expect 0 restore --ssh root --offline-key "$new_key" --confirm-old-hosts-gone
    serves 1
    expect 0 ctl get /app/greeting; mentions "$greeting"
    [ ! -e "$home/pki/ca/ca-key.pem" ] && [ ! -e "$home/pki/people/admin" ] || failed "the rebuild did not use ann's name and memory"
    # An empty directory gets the CA's key.
    cp "$home/$new_key" "$safe/offline.key"; replace_workstation
    expect 0 init prod "${from_nas[@]}" --yes
    hosts_lack_secrets 1
}

token_key() {
    local at key=/etc/etcd-manager/jwt.key public=/etc/etcd-manager/jwt.pub
    start 1 2 3
    expect 0 init prod 10.0.0.1 10.0.0.2 10.0.0.3 --auth
    printf '\n[defaults.flags]\nauth-token = "jwt,priv-key=%s,pub-key=%s,sign-method=ES256"\n' $key $public >>"$home/cluster.toml"
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$home/jwt.key"
    openssl pkey -in "$home/jwt.key" -pubout -out "$home/jwt.pub"
    expect 0 apply --ssh root --copy jwt.key --copy jwt.pub
    add_applications
    local before; before=$(pids 1 2 3)
    expect 6 offboard --yes
    advised 6; mentions 'JWT key was replaced'
    for at in 1 2 3; do
        [ "$(on $at cat $key)" = "$(cat "$home"/pki/jwt-*/priv-key)" ] || failed "host $at lacks the new key"
    done
    [ "$(pids 1 2 3)" != "$before" ] || failed "the members still use the old key"
    hand_out; advised 0
    serves 1 2 3
    on 1 etcd-manager status >"$work/output"; ! grep offboarding-unfinished "$work/output" || failed "the warning has outlasted the run"
}

lost_workstation() {
    local before; before=$(pids 1 2 3)
    replace_workstation
    cp "$safe/reader.env" "$home/store.env"
    follow "Run a drill"
    cp "$safe/store.env" "$home"
    follow "The workstation is lost"
    expect 0 ctl get /app/greeting; mentions "$greeting"
    expect 0 apply
    expect 0 user add late --prefix /app/
    cp -r "$home/pki/people/late" "$work/people"
    reads late 1 || failed "the recovered CA's certificates are refused"
    [ "$(pids 1 2 3)" = "$before" ] || failed "the repair restarted something"
}

lost_everything() {
    back_up
    write 1 only-in-a-delta; await_deltas uploaded_ms
    cp -rL "$work/1/root/etc/etcd-manager/pki/hosts/10.0.0.1" "$work/people/old-host"
    reads old-host 2 || failed "a host's certificate does not work before the loss"
    wipe 1 2 3; start 1 2 3; replace_workstation
    start_probe 2
    follow "All hosts are lost"
    check_probe
    serves 1 2 3
    hosts_lack_secrets 1 2 3
    ! patience=2s reads old-host 2 2>/dev/null || failed "a lost host's certificate still works"
    # The records of certificates from before the loss are back.
    reads late 1 || failed "the second workstation's certificate is refused"
    expect 0 pki revoke late
    is_refused() { ! patience=5s reads late 1; }
    eventually "the certificate is revoked" is_refused
    # No apply has run since the rebuild.
    expect 0 user remove late --yes
    write 1 rebuilt; back_up
    follow "Run a drill"; mentions "$revision"
}

lost_data() {
    client app 1 del /app/greeting; await_deltas recorded_ms
    follow "Undo a deletion"; serves 1 2 3
    write 1 good; client app 1 put /app/greeting bad; await_deltas recorded_ms
    follow "Restore the whole cluster"; serves 1 2 3
    lose_data n2
    follow "If only the data is lost"; serves 1 2 3
    write 1 latest; await_deltas recorded_ms
    lose_data n1 n2 n3
    follow "If every member has lost its data"; serves 1 2 3
}

lost_hosts() {
    wipe 3; start 4
    follow "Move the member to a new machine"; serves 1 2 4
    wipe 2 4; start 5 6
    follow "Most hosts are lost"; serves 1 5 6
    write 5 moved; back_up
    follow "Run a drill"; mentions "$revision"
}

prepared() {
    start_s3; start 1 2 3
    cp -p "$safe/store.env" "$home"
    follow "Start your next cluster with a bucket"
    mv "$home/offline.key" "$safe"
    add_applications
    follow "Revoke a certificate"
    back_up
}

# The lesser disasters come last, to show that a rebuilt cluster survives them.
guide() {
    for part in prepared lost_workstation lost_everything lost_data lost_hosts; do $part; echo "ok: $part, after $SECONDS s"; done
    ! grep '^## ' "$handbook/disasters.md" | grep -vx '## Check' | grep -vxFf "$work/followed" || failed "these sections of the guide were not run"
}

# An existing cluster of stock etcd opts in. Its workstation keeps the old context, and the rebuild is interrupted.
stock() {
    start 1 2 3
    cp "$etcd/etcd" "$home"
    expect 0 init prod 10.0.0.1 10.0.0.2 10.0.0.3 --auth
    sed -i -e 's|^user = .*|&\nbinary = "/opt/etcd/etcd"|' -e 's|^etcd-version = .*|etcd-version = "3.5"|' "$home/cluster.toml"
    expect 0 apply --ssh root --copy etcd
    add_applications
    expect 0 pki revoke reports
    ! is_protected || failed "backups on the hosts count as protection"
    expect 0 backup setup /mnt/nas/etcd --ssh root
    back_up
    wipe 1 2 3; start 4 5 6
    on 9 sh -c 'mkdir old && mv cluster.toml binaries.sum pki etcd old'
    expect 0 backup verify "${from_nas[@]}"
    expect 0 init prod 10.0.0.4 10.0.0.5 10.0.0.6 "${from_nas[@]}" --yes; mentions 'no digest of /opt/etcd/etcd'
    local restore=(restore --ssh root --offline-key offline.key --confirm-old-hosts-gone)
    # The stored binary needs a digest from elsewhere, and must match it.
    local stored=("$work"/nas/etcd/*/binaries/*) digest
    [ ${#stored[@]} = 1 ] && cmp "${stored[0]}" "$etcd/etcd" || failed "the binary is not stored once"
    expect 5 "${restore[@]}" --yes; mentions --etcd-sha256
    read -r digest _ < <(sha256sum "$etcd/etcd")
    expect 5 "${restore[@]}" --yes --etcd-sha256 "$(rev <<<"$digest")"; untouched 4 5 6
    expect 0 "${restore[@]}" --etcd-sha256 "$digest" --dry-run; mentions 'copy /opt/etcd/etcd'
    restore+=(--etcd-sha256 "$digest")
    echo >>"${stored[0]}"
    expect 1 backup verify "${from_nas[@]}"; mentions 'does not match its digest'
    expect 5 "${restore[@]}" --yes; mentions 'does not match its digest'
    truncate -s -1 "${stored[0]}"
    untouched 4 5 6
    start_probe 4
    on 9 systemd-run -q -d -u rebuild -E HOME=/root etcd-manager "${restore[@]}"
    eventually "a host is enrolled" test -e "$work/4/root/etc/etcd-manager/pki/hosts/10.0.0.4/agent.pem"
    on 9 systemctl kill -s KILL rebuild || failed "the rebuild finished before its interruption"
    expect 5 apply --ssh root; mentions restore
    expect 0 "${restore[@]}"
    check_probe
    serves 4 5 6
    on 5 pgrep -f ^/opt/etcd/etcd || failed "the server has changed"
    grep -q "$digest" "$home/binaries.sum" || failed "the digest is not recorded"
    write 4 rebuilt; back_up
    expect 0 backup verify "${from_nas[@]}"; mentions "$revision"
    # Most hosts are reinstalled. They receive the binary from the remaining one.
    wipe 4 5; start 4 5
    expect 0 control recover --ssh root --yes; mentions 'copy /opt/etcd/etcd'
    expect 0 recover --trust-records --yes --accept-loss any
    eventually "the cluster is healthy" healthy 3
}

join_host() {
    cp "$bin"/etcd-{manager,node} "$work/$1/root/usr/local/bin"; cp "$home/pki/tokens/10.0.0.$1.token" "$work/$1/root/root/token"
    on "$1" etcd-manager join --token-file token >"$work/output" 2>&1 || failed "join on host $1"
}

# Without SSH, a cluster whose CA was replaced is rebuilt twice.
joined() {
    local host
    start_s3; start 1
    cp -p "$safe/store.env" "$home"
    expect 0 init prod 10.0.0.1 --auth --backup-to s3://acme/etcd --credentials-file store.env
    mv "$home/offline.key" "$safe"
    join_host 1
    expect 0 apply
    expect 0 pki rotate
    add_applications
    expect 0 pki revoke reports
    for host in 2 3; do
        write $((host - 1)) "for-$host"; back_up
        wipe $((host - 1)); start $host; replace_workstation
        expect 0 init prod 10.0.0.$host --from s3://acme/etcd --credentials-file store.env --offline-key offline.key --yes
        cp "$safe/reader.env" "$home/pki/host-files/etc/etcd-manager/prod-store.env"
        expect 5 restore --offline-key offline.key --dry-run; mentions prod-store.env
        cp "$safe/store.env" "$home/pki/host-files/etc/etcd-manager/prod-store.env"
        join_host $host
        expect 0 restore --offline-key offline.key --confirm-old-hosts-gone
        serves $host
    done
    # A host that joins again does not get an empty cluster unasked.
    wipe 3; start 3
    expect 0 token 10.0.0.3
    join_host 3
    expect 5 apply; mentions EMPTY; mentions 'context remove prod'
    wipe 3; start 3
    expect 0 context remove prod
    mkdir "$work/lost"; mv "$home"/{cluster.toml,pki,offline.key} "$work/lost"
    expect 0 init prod 10.0.0.3 --auth --backup-to s3://acme/etcd-2 --credentials-file store.env
    join_host 3
    expect 0 apply
    back_up
}

# unusable TEXT OPTION...: the drill and the rebuild both fail with this text, and the rebuild writes nothing.
unusable() {
    local command
    for command in 'backup verify' 'init prod 10.0.0.2'; do
        # shellcheck disable=SC2086
        ! on 9 timeout 400 etcd-manager $command "${@:2}" >"$work/output" 2>&1 || failed "$command ${*:2} succeeded"
        cat "$work/output"; mentions "$1"
    done
    [ ! -e "$home/cluster.toml" ] && [ ! -e "$home/pki" ] || failed "a refused rebuild left files"
}
# without PATTERN: copies the backups to /mnt/nas/partial, except for these files.
without() { rm -rf "$work/nas/partial"; cp -r "$work/nas/etcd" "$work/nas/partial"; find "$work/nas/partial" -name "$1" -delete; }

bad_inputs() {
    expect 0 backup keygen wrong.key
    unusable wrong.key --from /mnt/nas/etcd --offline-key wrong.key
    unusable missing.key --from /mnt/nas/etcd --offline-key missing.key
    unusable /mnt/nas/missing --from /mnt/nas/missing --offline-key offline.key
    cp "$work"/1/root/etc/etcd-manager/backup*.key "$home/hosts.key"
    unusable "stored CA" --from /mnt/nas/etcd --offline-key hosts.key
    without '*.json.age'; unusable rebuild.json.age --from /mnt/nas/partial --offline-key offline.key
    without '*.db.zst.age'; unusable damaged --from /mnt/nas/partial --offline-key offline.key
}

refusals() {
    start 1 2 3
    single_host
    replace_workstation
    bad_inputs

    local before restore=(restore --ssh root --offline-key offline.key); before=$(pids 1)
    expect 0 init prod 10.0.0.2 "${from_nas[@]}" --yes
    expect 5 "${restore[@]}" --confirm-old-hosts-gone; mentions 10.0.0.1
    [ "$(pids 1)" = "$before" ] || failed "the old cluster was disturbed"
    # A node that answers is enough.
    firewall 1 'tcp dport 2378 drop'
    expect 5 "${restore[@]}" --confirm-old-hosts-gone; mentions 10.0.0.1
    # An old host that is only stopped is not overwritten.
    firewall 1; on 1 systemctl stop etcd etcd-manager
    replace_workstation
    expect 0 init prod 10.0.0.1 "${from_nas[@]}" --yes
    expect 5 "${restore[@]}" --confirm-old-hosts-gone; mentions empty

    wipe 1; replace_workstation
    expect 0 init prod 10.0.0.2 "${from_nas[@]}" --yes
    expect 5 "${restore[@]}" --yes; mentions --confirm-old-hosts-gone
    expect 5 apply --ssh root; mentions restore
    expect 0 "${restore[@]}" --dry-run
    expect 1 backup verify "${from_nas[@]}" --max-age 1s
    untouched 2
    cp -p "$home/pki/rebuild.json" "$work"
    expect 0 "${restore[@]}" --confirm-old-hosts-gone

    # A command that died just before it finished must not restore again.
    write 2 later; cp -p "$work/rebuild.json" "$home/pki"
    expect 0 "${restore[@]}" --confirm-old-hosts-gone
    expect 2 "${restore[@]}" --confirm-old-hosts-gone
    back_up
    expect 5 init prod 10.0.0.2 "${from_nas[@]}" --yes
    expect 0 apply
    serves 2

    # An unrelated cluster with the same name shares the directory.
    replace_workstation; rm "$home/offline.key"
    expect 0 init prod 10.0.0.3 --no-auth --backup-to /mnt/nas/etcd
    expect 0 apply --ssh root
    back_up
    cat "$home/offline.key" >>"$safe/offline.key"
    replace_workstation
    unusable /mnt/nas/etcd/prod- "${from_nas[@]}"
}

# The CA comes from a copy, the host joins without SSH, and the agents finish an interrupted restore.
variations() {
    local restore=(restore --offline-key offline.key --confirm-old-hosts-gone) open
    start 1 2 3
    expect 0 init prod 10.0.0.1 --no-auth --backup-to /mnt/nas/etcd
    mv "$home/offline.key" "$safe"
    sed -i '/^include-ca/d' "$home/cluster.toml"
    expect 0 apply --ssh root
    expect 0 backup create
    eventually "a backup is stored" compgen -G "$work/nas/etcd/*/*.db.zst.age"
    eventually "the kit is stored" compgen -G "$work/nas/etcd/*/rebuild.json.age"
    open=$(basename "$(compgen -G "$work/nas/etcd/*/*.db.zst.age" | head -n 1)" .db.zst.age)
    cp -r "$work/nas/etcd" "$work/nas/open"
    printf '[auth]\nenabled = true\n' >>"$home/cluster.toml"
    expect 0 apply --yes
    add_applications
    expect 0 backup create
    cp -r "$home/pki" "$work/kept"
    expect 0 pki revoke reports

    replace_workstation
    expect 5 init prod 10.0.0.3 "${from_nas[@]}" --yes; mentions pki/ca
    mkdir "$home/pki"; cp -r "$work"/kept/{ca,host-files} "$home/pki"
    expect 0 init prod 10.0.0.3 "${from_nas[@]}" --yes
    firewall 1 'ip saddr 10.0.0.9 drop'
    expect 5 "${restore[@]}" --from /mnt/nas/open --id "$open"; mentions --allow-weaker-auth

    # The old cluster is cut off from the workstation, but its backups give it away.
    while sleep 1; do client app 1 put /app/clock $SECONDS; on 1 etcd-manager backup create; done >/dev/null 2>&1 &
    background+=" $!"
    expect 5 "${restore[@]}" --ssh root; mentions 'newer data'
    kill $!; background=''
    wipe 1 3

    on 9 sh -c 'mkdir old && mv cluster.toml pki old'
    mkdir "$home/pki"; cp -r "$work"/kept/{ca,host-files} "$home/pki"
    expect 0 init prod 10.0.0.2 "${from_nas[@]}" --yes
    expect 4 "${restore[@]}"; mentions join
    cp "$bin"/etcd-{manager,node} "$work/2/root/usr/local/bin"; cp "$home/pki/tokens/10.0.0.2.token" "$work/2/root/root/token"
    on 2 etcd-manager join --token-file token || failed "the host cannot join"
    on 9 systemd-run -q -d -u rebuild -E HOME=/root etcd-manager "${restore[@]}"
    eventually "the agent starts the restore" on 9 etcd-manager report
    on 9 systemctl kill -s KILL rebuild
    # On a fast machine, the command may have finished.
    [ ! -e "$home/pki/rebuild.json" ] || expect 0 "${restore[@]}"
    serves 2
    expect 0 apply
}

# Production on host 1 is copied to hosts 2 to 4, with credentials that can only read its bucket.
staging() {
    local from=(--from s3://acme/etcd --credentials-file reader.env --offline-key prod.key) before
    local copy=(restore --ssh root "${from[@]}" --confirm staging) init=(init staging 10.0.0.2 10.0.0.3 10.0.0.4)
    start_s3; start 1 2 3 4
    cp -p "$safe/store.env" "$home"
    expect 0 init prod 10.0.0.1 --auth --backup-to s3://acme/etcd --credentials-file store.env
    mv "$home/offline.key" "$safe/prod.key"
    expect 0 apply --ssh root
    add_applications; back_up; await_deltas uploaded_ms
    before=$(pids 1)
    cp -p "$safe"/* "$home"
    expect 2 restore --ssh root "${from[@]}" --yes

    replace_workstation
    expect 2 "${init[@]}" "${from[@]}"; mentions staging.md
    expect 0 "${init[@]}" --auth --backup-to s3://acme/etcd --credentials-file store.env
    expect 5 "${copy[@]}"; mentions destination
    sed -i 's|s3://acme/etcd|s3://acme/staging|' "$home/cluster.toml"
    expect 5 "${copy[@]/reader.env/store.env}"; mentions 'store credentials'
    expect 5 "${copy[@]}" --copy prod.key; mentions 'encryption key'

    replace_workstation
    expect 0 "${init[@]}" --auth
    expect 0 restore --ssh root "${from[@]}" --dry-run
    untouched 2 3 4
    expect 0 "${copy[@]}"; mentions 'passwords are copied'
    eventually "the copy is healthy" healthy 3
    expect 0 ctl get /app/greeting; mentions hello
    ! patience=2s reads app 2 2>/dev/null || failed "staging admits a certificate of production"
    printf '[[role]]\nname = "web"\nread-write = "/app/"\n[[user]]\nname = "web"\nroles = "web"\nlogin = "password"\n' >>"$home/cluster.toml"
    expect 0 user add web --reset-password
    expect 0 user add tester --prefix /app/
    expect 0 ctl --client web put /app/greeting staged
    expect 0 backup create
    reads app 1 || failed "production's data has changed"

    write 1 newer
    is_uploaded() { on 9 etcd-manager restore --ssh root "${from[@]}" --dry-run --revision "$revision" --allow-weaker-auth; }
    eventually "the write reaches the bucket" is_uploaded
    expect 5 "${copy[@]}"; mentions --allow-weaker-auth
    expect 0 "${copy[@]}" --allow-weaker-auth
    expect 0 user add web --reset-password
    expect 0 apply
    expect 0 ctl --client web get /app/greeting; mentions newer
    expect 0 ctl --client tester get /app/greeting; mentions newer
    eventually "the refreshed copy is healthy" healthy 3

    { echo open-sesame; grep -h ^AGE-SECRET "$safe/prod.key" "$work"/1/root/etc/etcd-manager/backup*.key; } >"$work/secrets"
    ! grep -rlF -D skip -f "$work/secrets" "$work"/{2,3,4}/up/{etc,var} || failed "staging has a secret of production"
    # Clusters learn of a replacement only from each other's files in a destination.
    expect 0 backup list "${from[@]}" --output json
    ! grep staging- "$work/output" || failed "staging has written to production's bucket"
    on 1 etcd-manager status --output json >"$work/output"; mentions '"prod"'
    ! grep cluster-replaced "$work/output" || failed "production counts as replaced"
    [ "$(pids 1)" = "$before" ] || failed "production was disturbed"
}

# Makes the store reject the credentials in store.env.
disable_old_credentials() {
    sed -i '/"name": "store"/d' "$work/s3/users"
    # SeaweedFS reads its users only at startup.
    kill -9 "$s3"; wait "$s3" 2>/dev/null; background=${background/ $s3/}; run_s3
    eventually "the store serves again" on 9 etcd-manager backup verify --from s3://acme/etcd --credentials-file new-store.env --offline-key "$new_key"
}

# A colleague does every task of the handbook from her clone. `check HOST...` tests the data and the access to it.
on_call() {
    local key=(--offline-key offline.key) next version from=(--from s3://acme/etcd --credentials-file new-store.env)
    become_colleague

    next=$(echo "$etcd"/../3.6.*/etcd); version=$("$next" --version | awk 'NR == 1 {print $3}')
    tar -C "${next%/*}" -chzf "$home/etcd.tar.gz" --transform "s|^|etcd-v$version-linux-amd64/|" etcd
    sed -i -e "s|^binary = .*|binary = \"/opt/etcd/$version/bin/etcd\"|" -e 's|^etcd-version = .*|etcd-version = "3.6"|' "$home/cluster.toml"
    expect 0 plan; mentions "$version"
    expect 0 apply --ssh root --copy etcd.tar.gz
    rm "$home/etcd.tar.gz"

    wipe 3; start 4
    expect 0 member move "${third:?}" --host 10.0.0.4 --ssh root "${key[@]}" --yes
    check 1 2 4

    expect 0 ctl get /app/greeting -w fields; revision=$(awk '/"Revision"/ {print $3}' "$work/output")
    expect 0 ctl del /app/greeting; await_deltas recorded_ms
    expect 0 backup diff "${key[@]}"
    expect 0 restore --prefix /app/ --revision "$revision" "${key[@]}" --yes
    check 1 2 4

    start_offboarding
    [ ! -e "$work/people/app" ] || { serves 1 2 4; hand_out; serves 1 2 4; }
    advised 6; mentions s3://acme/etcd; cp "$work/output" "$work/stop"
    disable_old_credentials; cp "$work/stop" "$work/output"
    advised 0
    old_secrets_fail 1 "${from[@]}"
    check 1 2 4
    expect 0 restore --prefix /app/ --revision "$revision" --offline-key "$new_key" --dry-run

    wipe 1 2 4; start 5 6 7
    expect 0 init prod 10.0.0.5 10.0.0.6 10.0.0.7 "${from[@]}" --offline-key "$new_key" --yes
    expect 0 restore --ssh root --offline-key "$new_key" --confirm-old-hosts-gone
    check 5 6 7
    back_up
    expect 0 backup verify "${from[@]}" --offline-key "$new_key"
    [ -z "$(find "$home" -name 'ca-key*')" ] || failed "a CA's key is on the colleague's disk"
}

second_operator() {
    start_s3; start 1 2 3
    cp -p "$safe/store.env" "$etcd/etcd" "$home"
    expect 0 init prod 10.0.0.1 10.0.0.2 10.0.0.3 --auth --etcd etcd --backup-to s3://acme/etcd --credentials-file store.env
    cp "$home/offline.key" "$safe"
    expect 0 apply --ssh root
    add_applications
    expect 0 pki revoke reports
    back_up
    check() { serves "$@"; }
    third=n3 on_call
}

second_operator_adopted() {
    local at
    start_s3; start 1 2 3
    for at in 1 2 3; do
        cp "$etcd/etcd" "$work/$at/root/usr/local/bin"
        cat >"$work/$at/root/etc/systemd/system/etcd.service" <<END
[Service]
ExecStart=/usr/local/bin/etcd --name m$at --data-dir /var/lib/etcd \\
    --listen-client-urls http://10.0.0.$at:2379 --advertise-client-urls http://10.0.0.$at:2379 \\
    --listen-peer-urls http://10.0.0.$at:2380 --initial-advertise-peer-urls http://10.0.0.$at:2380 \\
    --initial-cluster m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380
[Install]
WantedBy=multi-user.target
END
        on $at systemctl enable -q --now etcd
    done
    eventually "etcd serves" on 9 etcdctl --endpoints 10.0.0.1:2379 put /app/greeting hello
    cp -p "$safe/store.env" "$home"
    expect 0 adopt --endpoints http://10.0.0.1:2379 --ssh root --name prod
    expect 0 backup setup s3://acme/etcd --credentials-file store.env --ssh root
    cp "$home/offline.key" "$safe"
    check() {
        eventually "the cluster is healthy" healthy $#
        on 9 etcdctl --endpoints "10.0.0.$3:2379" get /app/greeting | grep -q hello || failed "the data is lost"
    }
    third=m3 on_call
}

$scenario
echo "passed: $scenario"
