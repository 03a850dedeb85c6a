#!/bin/bash
# Tests the recipes of docs/changes/automated-patching.md with real reboots, in the containers of containers.sh.
#
# Usage, as root: patching.sh SCENARIO PROGRAMS ETCD [LAYER]
#
# SCENARIO is unattended or ansible. PROGRAMS is the directory of our three programs, and ETCD that of a stock etcdctl.
# LAYER is a directory of further files for every container. `ansible` needs Debian 12's ansible-core and python3-apt
# there, unpacked with their dependencies.
set -u
scenario=$1 programs=$(realpath "$2") etcd=$(realpath "$3") layer=${4:-}
page=$(dirname "$0")/../../docs/changes/automated-patching.md
# shellcheck source=tests/system/containers.sh
. "$(dirname "$0")/containers.sh"
root=${layer:+$layer:}$root

# recipe FILE: prints the guide's code block that starts with this name.
recipe() {
    awk -v name="$1" '$1 == "#" && $2 == name {indent = index($0, "#")} /```/ {indent = 0} indent {print substr($0, indent)}' "$page"
}
create_cluster() {
    local at
    start 1 2 3
    # The containers reach no mirror.
    for at in 1 2 3; do on $at sh -c 'rm -f /etc/apt/sources.list.d/*; : >/etc/apt/sources.list'; done
    expect 0 init prod 10.0.0.{1,2,3} --auth
    expect 0 apply --ssh root
}
# Sets `down` to a host that has shut down.
find_down() {
    for down in 1 2 3; do kill -0 "${nspawn[$down]}" || return 0; done
    return 1
}
# Boots each host when it has shut down. Until then, the other two must accept a write.
follow_reboots() {
    local down rebooted=''
    for _ in 1 2 3; do
        eventually "the next host reboots" find_down
        [[ $rebooted != *$down* ]] || failed "host $down rebooted twice"
        rebooted+=$down
        expect 0 ctl put "/rebooted/$down" yes
        power_on "$down"
        eventually "host $down boots" booted "$down"
    done
    expect 0 status --wait --timeout 2m
    eventually "the last drain ends" on 1 etcd-manager drain --dry-run
}

unattended() {
    local at file
    create_cluster
    for at in 1 2 3; do
        for file in /etc/apt/apt.conf.d/99etcd /etc/systemd/system/drain-and-reboot.service; do recipe $file >"$work/$at/root$file"; done
        on $at apt-config dump | grep -q 'Automatic-Reboot "false"' || failed "apt does not read the settings"
        on $at systemctl enable drain-and-reboot || failed "the unit cannot be enabled"
    done
    for at in 1 2 3; do on $at sh -c 'touch /run/reboot-required && systemctl --no-block start apt-daily-upgrade'; done
    follow_reboots
}

ansible() {
    create_cluster
    recipe patch.yml >"$home/patch.yml"
    printf '%s\n' '[etcd]' 10.0.0.{1,2,3} >"$home/inventory"
    on 9 env LC_ALL=C.UTF-8 ansible-playbook -i inventory patch.yml &
    local playbook=$!
    follow_reboots
    wait $playbook || failed "the playbook failed"
}

$scenario
echo "passed: $scenario"
