#!/bin/bash
# Tests `--ssh` on containers that boot systemd and run an OpenSSH server, and have nothing of etcd-manager installed.
# 10.0.0.1 to 10.0.0.4 are hosts, and 10.0.0.9 is the workstation. Their network is not connected to this machine's.
#
# Usage, as root: ssh.sh SCENARIO PROGRAMS ETCD [COMMANDS]
#
# SCENARIO is tutorial, faults, hardened, unpacked, jump, adopt, roll_back or downgrade. PROGRAMS is the directory of our three
# programs, and ETCD that of a stock etcd and etcdctl. COMMANDS is the tutorial's script, or for the last two scenarios a released
# etcd-manager. The containers are removed on exit.
set -u
scenario=$1 programs=$(realpath "$2") etcd=$(realpath "$3") commands=${4:-}
. "$(dirname "$0")/containers.sh"

# build VERSION: copies the programs to /root/VERSION on the workstation, with that version number in them.
build() {
    local own; own=$(version 9)
    mkdir "$home/$1"
    for name in etcd-manager etcd-node; do
        OLD=$own NEW=$1 perl -0777 -pe 's/\Q$ENV{OLD}\E/$ENV{NEW}/g' "$bin/$name" >"$home/$1/$name"
    done
}
version() { on "$1" etcd-manager --version | cut -d ' ' -f 2; }

tutorial() {
    start 1 2 3
    on 9 timeout 400 bash -euxc "$commands" >"$work/output" 2>&1 || failed "the tutorial"
    cat "$work/output"
    eventually "the cluster is healthy" healthy 3
    local before; before=$(pids 1 2 3)
    expect 0 apply --ssh root
    [ "$(pids 1 2 3)" = "$before" ] || failed "a second run restarted something"
    expect 0 plan --ssh root --output json
    [ "$(grep -o '"actions":\[\]' "$work/output" | wc -l)" = 3 ] || failed "work remains"
    # Without a spec file.
    on 1 etcd-manager plan >"$work/output" 2>&1 || failed "plan on a host"
    on 1 etcd-manager ctl endpoint health >"$work/output" 2>&1 || failed "ctl on a host"
    on 1 etcd-manager member replace n3 >"$work/output" 2>&1 || failed "member replace on a host"
    eventually "the cluster is healthy" healthy 3
}

# Each fault is on the last host, and must be found before the first is changed.
refusals() {
    sed -i "s|^10.0.0.3 .*|10.0.0.3 $(cat "$work/id_ed25519.pub")|" "$home/.ssh/known_hosts"
    expect 5 apply --ssh root; mentions '^10.0.0.3: .*host key'
    sed -i '/^10.0.0.3 /d' "$home/.ssh/known_hosts"
    expect 5 apply --ssh root; mentions '^10.0.0.3: .*host key'
    cp "$work/known_hosts" "$home/.ssh"

    for at in 1 2 3 4; do on $at useradd -m -p '*' ann; done
    for at in 1 2 4; do echo 'ann ALL=(ALL) NOPASSWD: ALL' >"$work/$at/root/etc/sudoers.d/ann"; done
    expect 5 apply --ssh ann; mentions '^10.0.0.3: user ann'; mentions --sudo-password-file
    cp "$work/1/root/etc/sudoers.d/ann" "$work/3/root/etc/sudoers.d"

    firewall 3 'ip saddr 10.0.0.2 tcp dport 2380 reject with tcp reset; ip saddr 10.0.0.9 tcp dport 2378 drop'
    sed -i 's/^/no-port-forwarding /' "$work/3/root/etc/ssh/authorized_keys"
    on 2 systemd-run -q -u squatter systemd-socket-activate -a -l 127.0.0.1:2379 true
    printf '[Service]\nExecStart=/bin/false\n[Install]\nWantedBy=multi-user.target\n' >"$work/2/root/usr/lib/systemd/system/etcd.service"
    on 2 systemctl enable -q etcd
    expect 5 apply --ssh ann
    mentions '^10.0.0.2: .*systemctl disable --now etcd'; on 2 systemctl disable -q --now etcd
    mentions '10.0.0.3:2380 .* from 10.0.0.2:'; mentions '10.0.0.3:2378 .* this machine'; mentions '^10.0.0.2: .*127.0.0.1:2379'
    firewall 3; on 2 systemctl stop squatter
    cp "$work/id_ed25519.pub" "$work/3/root/etc/ssh/authorized_keys"

    expect 0 apply --ssh ann --dry-run
    untouched 1 2 3
}

is_copying_to() { [ -e "$work/1/root/etc/etcd-manager/agent.toml" ] && ls -d "$work/$1"/root/usr/local/bin/.etcd-manager-stage.*; }

# Also lists the processes of all containers throughout, and then searches that list and the logs for secrets.
dropout() {
    while sleep 0.3; do for at in 1 2 3 9; do on $at ps axeww; done; done >"$work/processes" 2>&1 &
    background=$! lister=$!
    (eventually "the copy to host 2 starts" is_copying_to 2; ip -n $switch link set v2 down) &
    background+=" $!" cutter=$!
    expect 1 apply --ssh ann; mentions '^10.0.0.2: '
    untouched 3
    cp "$work/1/root/var/lib/etcd-manager/agent/enrolment/token" "$work/token" || failed "host 1 is not waiting"
    ip -n $switch link set v2 up; on 9 ip neigh flush all
    expect 0 apply --ssh ann
    kill $lister; wait $lister $cutter; background=''
    eventually "the cluster is healthy" healthy 3

    for at in 1 2 3; do on $at journalctl --no-pager --all; done >"$work/journals"
    grep -q 'sudo -n' "$work/processes" && grep -q 'sudo.*COMMAND=' "$work/journals" || failed "nothing was recorded"
    # All tokens of a cluster start with the same text.
    ! grep -e "$(head -c 24 "$work/token")" -e 'PRIVATE KEY' "$work"/{processes,journals,transcript} || failed "a secret is visible"
}

members() {
    expect 0 member add n4 --host 10.0.0.4 --ssh ann --dry-run
    untouched 4
    expect 4 member add n4 --host 10.0.0.4; mentions 'ssh ann@.*join'; mentions 'apply --ssh ann'
    firewall 1 'ip saddr 10.0.0.4 tcp dport 2380 drop'
    expect 5 member add n4 --host 10.0.0.4 --ssh ann; mentions '10.0.0.1:2380 .* from 10.0.0.4:'
    firewall 1
    untouched 4; ! grep -q n4 "$home/cluster.toml" || failed "the spec was changed"
    expect 0 member add n4 --host 10.0.0.4 --ssh ann
    eventually "the cluster has four voters" healthy 4
    expect 0 member remove n4
    # The removed host is enrolled again.
    expect 0 member move n3 --host 10.0.0.4 --ssh ann
    eventually "the node has moved" healthy 3
    expect 0 member move n3 --host 10.0.0.3 --ssh ann
}

upgrades() {
    local first before; first=$(version 9) before=$(pids 1 2 3)
    build 8.0.0; build 9.0.0
    expect 0 apply --ssh root --programs 8.0.0
    for at in 1 2 3; do
        [ "$(version $at)" = 8.0.0 ] || failed "host $at was not upgraded"
        [ "$(on $at etcd-manager.previous --version)" = "etcd-manager $first" ] || failed "host $at lacks its previous programs"
        on $at sh -c 'cmp /proc/$(pgrep -fx /usr/local/bin/etcd-node)/exe /usr/local/bin/etcd-node' || failed "an old node on $at"
    done
    before=$(pids 1 2 3)
    expect 0 apply --ssh root; mentions newer
    [ "$(pids 1 2 3)" = "$before" ] && [ "$(version 1)" = 8.0.0 ] || failed "a silent downgrade"

    # The agent of 9.0.0 does not start on host 2.
    mkdir -p "$work/2/root/etc/systemd/system/etcd-manager.service.d"
    printf '[Service]\nExecStartPre=/bin/sh -c "! etcd-manager --version | grep -q 9.0.0"\n' \
        >"$work/2/root/etc/systemd/system/etcd-manager.service.d/fail.conf"
    on 2 systemctl daemon-reload
    before=$(pids 3)
    for _ in 1 2; do
        expect 1 apply --ssh root --programs 9.0.0; mentions '^10.0.0.2: '
        [ "$(version 1) $(version 3)" = "9.0.0 8.0.0" ] && [ "$(pids 3)" = "$before" ] || failed "the upgrade did not stop at host 2"
    done
    on 2 sh -c "$(grep 'mv etcd-node.previous' "$work/output")" && [ "$(version 2)" = 8.0.0 ] || failed "the advice to go back"
    eventually "the agent on host 2 is back" on 2 etcd-manager status
    expect 0 apply --ssh root --programs 8.0.0 --replace-programs
    [ "$(version 1)" = 8.0.0 ] || failed "no downgrade on request"
    eventually "the cluster is healthy" healthy 3
}

faults() {
    start 1 2 3 4
    expect 0 init prod 10.0.0.1 10.0.0.2 10.0.0.3 --no-auth
    for part in refusals dropout members upgrades; do $part; echo "ok: $part, after $SECONDS s"; done
}

logins() { on "$1" journalctl -q --no-pager -u ssh | grep -c 'Accepted publickey'; }

# Root cannot log in. sudo logs all input, and needs a password every time, except on host 3. Host 2 needs a tunnel.
hardened() {
    start 1 2 3
    local password="it's a \$ecret" at before
    for at in 1 2 3; do
        on $at useradd -m ann; on $at sh -c 'echo "ann:$0" | chpasswd' "$password"
        printf 'Defaults timestamp_timeout=0, use_pty, log_input, !compress_io\nann ALL=(ALL) ALL\n' >"$work/$at/root/etc/sudoers.d/ann"
        echo 'PermitRootLogin no' >>"$work/$at/root/etc/ssh/sshd_config.d/test.conf"; on $at systemctl restart ssh
    done
    sed -i 's/ ALL$/ NOPASSWD: ALL/' "$work/3/root/etc/sudoers.d/ann"
    firewall 2 'ip saddr 10.0.0.9 tcp dport 2378 drop'
    echo "$password" >"$home/password"; echo wrong >"$home/wrong"
    expect 0 init prod 10.0.0.1 10.0.0.2 10.0.0.3 --auth --backup-to /mnt/nas/prod

    expect 2 apply --ssh ann --sudo-password-file "missing"
    expect 5 apply --ssh ann --sudo-password-file wrong
    [ "$(logins 1) $(logins 2)" = "1 0" ] || failed "a wrong password was tried again"
    expect 5 apply --ssh ann; mentions --sudo-password-file
    untouched 1 2 3

    before=$(($(logins 1) + $(logins 2) + $(logins 3)))
    on 3 systemd-run -q -u fapolicyd sleep infinity
    expect 0 apply --ssh ann --sudo-password-file password; mentions '10.0.0.3: fapolicyd'
    # One more checks the tunnel.
    [ $(($(logins 1) + $(logins 2) + $(logins 3) - before)) = 4 ] || failed "connections were not shared"
    eventually "the cluster is healthy" healthy 3

    on 9 timeout 200 sh -c '{ until grep -qs "password for ann" screen; do sleep 0.1; done; cat password; } |
        script -qefc "etcd-manager apply --ssh ann" screen' >"$work/output" 2>&1 || failed "apply on a terminal"
    [ "$(grep -c 'password for ann' "$home/screen")" = 1 ] || failed "more than one prompt"

    expect 0 destroy --confirm prod
    expect 0 uninstall 10.0.0.1 --ssh ann --sudo-password-file password --yes
    for at in 1 2 3; do on $at journalctl --no-pager --all; done >"$work/journals"
    ! grep -rlF -D skip "$password" "$work"/{journals,transcript} "$home/screen" "$work"/[123]/up || failed "the password is visible"
    ! on 9 ls /tmp | grep etcd-manager-ssh || failed "a socket remains"
    eventually "the connections are closed" on 9 sh -c '! pgrep -x ssh'
}

# `join` runs from a private directory, on a host with an init script but, like RHEL 9, no systemd-sysv-install.
unpacked() {
    start 1
    expect 0 init prod 10.0.0.1 --auth
    local host=$work/1/root
    install -D -t "$host/root/bin" "$bin"/etcd-{manager,node}; cp "$home/pki/tokens/10.0.0.1.token" "$host/root/token"
    install "$(dirname "$0")/../../sysvinit/etcd" "$host/etc/init.d"; on 1 rm /lib/systemd/systemd-sysv-install
    on 1 bin/etcd-manager join --token-file token >"$work/output" 2>&1 || failed "join"
    expect 0 apply
    eventually "the cluster is healthy" healthy 1

    # Earlier builds wrote the private path into the units.
    sed -i 's|/usr/local/bin/|/root/bin/|' "$host"/etc/systemd/system/etcd*.service
    on 1 etcd-manager join --token-file token >"$work/output" 2>&1 || failed "the second join"
    ! grep /root/bin "$host"/etc/systemd/system/etcd*.service || failed "the units were not repaired"
    eventually "the cluster is healthy" healthy 1
}

# uninstalled HOST...
uninstalled() {
    for at in "$@"; do
        ! on "$at" find /usr/local /etc/systemd/system -name '*etcd*' | grep . || failed "files remain on host $at"
        ! on "$at" grep -rl 'PRIVATE KEY' /etc --exclude-dir=ssh || failed "keys remain on host $at"
        ! on "$at" pgrep etcd || failed "processes remain on host $at"
        on "$at" find /var -path '*archive*/*.wal' | grep . || failed "host $at has no archive"
    done
}

copies() {
    cp "$etcd/etcd" "$home"
    expect 0 backup keygen backup.key
    sed -i -e 's|^user = .*|&\nbinary = "/opt/a/etcd"|' -e 's|^every = .*|&\nkey-file = "/etc/etcd-manager/backup.key"|' "$home/cluster.toml"
    expect 2 apply --ssh root --copy cluster.toml
    expect 2 apply --ssh root --copy cluster.toml=/etc/etcd-manager/backup.key; mentions 'not an age private key'
    install -D "$etcd/etcd" "$work/3/root/opt/a/etcd"
    expect 5 apply --ssh root --copy etcd --copy backup.key; mentions '^10.0.0.1: .*etcd-version'; mentions '^10.0.0.3: .*etcd-version'
    untouched 1 2 3
    sed -i 's|^etcd-version = .*|etcd-version = "3.5"|' "$home/cluster.toml"

    # Host 1 cannot write its key. The next run uses another directory, outside the unit's writable ones.
    mkdir "$work/1/root/etc/systemd/system/etcd-manager.service.d"
    printf '[Service]\nReadOnlyPaths=/etc/etcd-manager/pki\n' >"$work/1/root/etc/systemd/system/etcd-manager.service.d/test.conf"
    sed '/^host = "10.0.0.1"/q' "$home/cluster.toml" >"$home/first.toml"
    expect 1 apply first.toml --ssh root --copy etcd --copy backup.key; mentions 'Read-only file system'
    rm "$work/1/root/etc/systemd/system/etcd-manager.service.d/test.conf"
    sed -i 's|/etc/etcd-manager/pki|/etc/etcd/pki|' "$home/cluster.toml"
    expect 0 apply --ssh root --copy etcd --copy backup.key; mentions '^warning: 10.0.0.2: .*service etcd-nodes'
    eventually "the cluster is healthy" healthy 3
    expect 0 backup create
    [ "$(on 2 stat -c %a /etc/etcd-manager/backup.key)" = 600 ] || failed "the key is not private"

    expect 0 backup keygen other.key
    expect 5 apply --ssh root --copy other.key=/etc/etcd-manager/backup.key
    sed -i 's|/opt/a/|/opt/b/|' "$home/cluster.toml"
    tar -C "$etcd" -ch --transform 's|^|etcd-v3.5.0-linux-amd64/|' etcd | gzip -1 >"$home/release.tar.gz"
    expect 0 apply --ssh root --copy release.tar.gz --dry-run; mentions 'restart n1'
    expect 5 apply --ssh root; mentions '^warning: 10.0.0.1: .*apply --ssh root --copy FILE'
    expect 0 apply --ssh root --copy release.tar.gz
    grep -q "^$(sha256sum <"$etcd/etcd" | cut -c -64) .* /opt/b/etcd$" "$home/binaries.sum" || failed "the digest is not recorded"
    for at in 1 2 3; do on $at pgrep -f '^/opt/b/etcd' || failed "host $at runs the old binary"; done
    expect 0 plan --ssh root --copy etcd --copy backup.key --output json
    [ "$(grep -o '"actions":\[\]' "$work/output" | wc -l)" = 3 ] || failed "work remains"
}

removals() {
    expect 5 uninstall 10.0.0.3 --ssh root --yes; mentions 'member remove'
    # The host's own records suffice, with and without its agent.
    expect 5 uninstall 10.0.0.3 --ssh root --yes --agent /missing; mentions 'member remove'
    on 3 systemctl stop etcd etcd-manager
    expect 5 uninstall 10.0.0.3 --ssh root --yes --agent /missing; mentions 'member remove'
    expect 0 member remove n3
    eventually "host 3 has left" on 9 etcd-manager uninstall 10.0.0.3 --ssh root --dry-run
    expect 5 uninstall 10.0.0.3 10.0.0.2 --ssh root --yes
    expect 5 uninstall 10.0.0.3 --ssh root; mentions --yes
    on 3 systemctl -q is-enabled etcd-manager || failed "host 3 was changed"
    # A key is deleted only while the workstation has a copy.
    local copy=$home/pki/host-files/etc/etcd-manager/backup.key
    install -D -m 600 "$home/backup.key" "$copy"
    expect 0 uninstall 10.0.0.3 --ssh root --yes
    [ ! -e "$work/3/root/etc/etcd-manager/backup.key" ] || failed "host 3 still has the backup key"
    rm "$copy"
    on 3 find /var/lib/etcd-manager/prod -name '*.wal' | grep . || failed "the data on host 3 is lost"
    on 2 systemctl -q is-active etcd-nodes || failed "host 2 has no unit for its nodes"
    expect 0 destroy --confirm prod
    for _ in 1 2; do expect 0 uninstall 10.0.0.1 10.0.0.2 --ssh root --yes; done
    uninstalled 1 2
    cmp "$home/backup.key" "$work/1/root/etc/etcd-manager/backup.key" || failed "the backup key is lost"
}

# The workstation reaches only host 4.
jump() {
    start 1 2 3 4
    # An `ssh` that starts a master at this path fails.
    printf 'Host 10.0.0.* !10.0.0.4\nProxyJump 10.0.0.4\nControlMaster no\nControlPath /missing/%%C\n' >"$home/.ssh/config"
    firewall 1 'ip saddr 10.0.0.9 drop'; firewall 2 'ip saddr 10.0.0.9 reject'
    firewall 3 'ip saddr 10.0.0.9 reject with icmp type host-unreachable'
    printf '%s\n' "printf 'caf\\351\\n'" >"$work/2/root/root/.bashrc"
    # With the name taken, the nodes' unit on host 2 is etcd-nodes.
    printf '[Service]\nExecStart=/bin/false\n' >"$work/2/root/usr/lib/systemd/system/etcd.service"
    expect 0 init prod 10.0.0.1 10.0.0.2 10.0.0.3 --no-auth
    sed -i 's/^/command="echo Log in as debian; exit 142" /' "$work/3/root/etc/ssh/authorized_keys"
    expect 5 apply --ssh root; mentions 'Log in as debian'
    cp "$work/id_ed25519.pub" "$work/3/root/etc/ssh/authorized_keys"
    copies
    expect 0 context remove prod
    local admin=pki/people/admin
    expect 0 context add --agent 10.0.0.2 --ssh root --dir pki --cert $admin/client.pem --key $admin/client-key.pem --cacert $admin/ca.pem
    # A login may take longer than an agent's answer.
    sed -i '1i Match exec "test %h = 10.0.0.4 || sleep 11"' "$home/.ssh/config"
    expect 0 spec
    sed -i 1d "$home/.ssh/config"
    expect 0 pki issue 10.0.0.1 --renew
    eventually "the cluster is healthy" healthy 3
    removals
    # The hosts can join another cluster.
    on 9 mv pki old-pki; rm "$home/cluster.toml"
    expect 0 init next 10.0.0.1 10.0.0.2 10.0.0.3 --no-auth
    expect 0 apply --ssh root
    # Purging the package deletes agent.toml, and leaves the keys. Those of host 3 are in another directory.
    expect 0 destroy --confirm next
    on 3 mv /etc/etcd-manager/pki /etc/elsewhere
    for at in 1 3; do on $at sh -c 'systemctl stop etcd etcd-manager && rm /etc/etcd-manager/agent.toml'; done
    expect 0 uninstall 10.0.0.1 10.0.0.3 --ssh root --yes; mentions 'keep any private keys'
    uninstalled 1
    eventually "the tunnels are closed" on 9 sh -c '! pgrep -x ssh'
}

adopt() {
    start 1 2 3 4
    for at in 1 2 3; do
        mkdir "$work/$at/root/opt/etcd"; cp "$etcd/etcd" "$work/$at/root/opt/etcd"
        cat >"$work/$at/root/etc/systemd/system/etcd.service" <<END
[Unit]
After=network.target
[Service]
OOMScoreAdjust=200
ExecStart=/opt/etcd/etcd --name m$at --data-dir /var/db/etcd/m$at --initial-cluster-token old \\
    --listen-client-urls http://10.0.0.$at:2379 --advertise-client-urls http://10.0.0.$at:2379 \\
    --listen-peer-urls http://10.0.0.$at:2380 --initial-advertise-peer-urls http://10.0.0.$at:2380 \\
    --initial-cluster m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380
[Install]
WantedBy=multi-user.target
END
        on $at systemctl enable -q --now etcd
    done
    eventually "etcd serves" on 9 etcdctl --endpoints 10.0.0.1:2379 put key value
    members() { for at in 1 2 3; do on $at pgrep -x etcd; done; }
    local before; before=$(members)
    firewall 2 'ip saddr 10.0.0.9 tcp dport != 22 reject'
    expect 0 adopt --endpoints http://10.0.0.2:2379 --ssh root --dry-run
    untouched 1 2 3; [ ! -e "$home/pki" ] || failed "the dry run created a CA"
    for _ in 1 2; do
        expect 0 adopt --endpoints http://10.0.0.2:2379 --ssh root
        eventually "the cluster is managed" healthy 3
        [ "$(members)" = "$before" ] || failed "a member was restarted"
        grep -q " /opt/etcd/etcd$" "$home/binaries.sum" || failed "the digest is not recorded"
    done
    expect 0 apply --ssh root
    expect 0 adopt --restart
    [ "$(members)" != "$before" ] || failed "no member was restarted"
    on 1 sh -c 'grep -qx 200 /proc/$(pgrep -ox etcd)/oom_score_adj' || failed "a setting of the adopted unit is lost"
    [ "$(on 9 etcdctl --endpoints 10.0.0.1:2379 get key --print-value-only)" = value ] || failed "the key is lost"
    # The new host gets the binary from another, if that matches the recorded digest or there is none.
    sed -i "s/^[0-9a-f]\{8\}/00000000/" "$home/binaries.sum"
    expect 5 member add m4 --host 10.0.0.4 --ssh root --yes; mentions binaries.sum
    untouched 4
    rm "$home/binaries.sum"
    expect 0 member add m4 --host 10.0.0.4 --ssh root; mentions 'copy /opt/etcd/etcd'
    ! grep 'being adopted' "$work/output" || failed "a new member is described as adopted"
    eventually "the cluster has four voters" healthy 4
    expect 0 member remove m4
    expect 0 member remove m3
    on 4 mkdir /etc/etcd-manager/pki/hosts/10.0.0.44
    expect 0 uninstall 10.0.0.3 10.0.0.4 --ssh root --yes; mentions 'delete .*adopted.conf'; mentions 'keep .*10.0.0.44'
    uninstalled 3 4
}

roll_back() {
    start 1
    mkdir "$home/old"; cp "$(dirname "$commands")"/etcd-{manager,node} "$home/old"
    # This build's `init` may write keys that the release does not know.
    on 9 old/etcd-manager init prod 10.0.0.1 --auth >"$work/output" 2>&1 || failed "the release's init"
    expect 0 apply --ssh root
    expect 0 apply --ssh root --programs old --replace-programs
    cmp "$commands" "$work/1/root/usr/local/bin/etcd-manager" || failed "no downgrade"
    expect 0 apply --ssh root --replace-programs
}

downgrade() {
    local before
    roll_back
    cp "$home/cluster.toml" "$work/plain.toml"
    sed -i 's/^\[auth\]$/&\nallow-v2 = false/' "$home/cluster.toml"
    eventually "the upgraded agent has reported its build" on 9 etcd-manager plan
    expect 0 apply
    cp "$work/plain.toml" "$home/cluster.toml"
    expect 0 apply --revert --yes
    before=$(pids 1)
    expect 5 apply --ssh root --programs old --replace-programs; mentions earlier-builds.md
    [ "$(pids 1)" = "$before" ] && cmp "$bin/etcd-manager" "$work/1/root/usr/local/bin/etcd-manager" || failed "the host was changed"
}

$scenario
echo "passed: $scenario"
