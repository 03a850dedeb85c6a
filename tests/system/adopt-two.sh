#!/bin/bash
# Tests adoption on one systemd host with two clusters. One has a tuned unit, a slow data mount and a dependent unit.
#
# Usage, as root: adopt-two.sh ROOT PACKAGE ETCD_DIR [template]
#
# The arguments are those of adopt.sh. With `template`, the second agent runs as etcd-manager@events.
set -u
root=$(realpath "$1") package=$(realpath "$2") programs=$(realpath "$3")
kind=${package##*.}
. "$(dirname "$0")/container.sh"

units=$work/root/etc/systemd/system
reboot() { inside systemctl reboot; wait "$nspawn"; boot; }
has_key() { inside etcdctl --endpoints "http://127.0.0.1:$1" get key | grep -q "value$1"; }
# pid_of NAME: the etcd whose data is in /var/lib/NAME
pid_of() { for pid in $(inside pgrep -x etcd); do inside ls -l "/proc/$pid/fd" | grep -q "/var/lib/$1/member" && echo "$pid"; done; }
is_tuned() { [ "$(inside ps -o ni= -p "$1" | tr -d ' ') $(inside ionice -p "$1")" = '-10 best-effort: prio 0' ]; }
# write_unit NAME CLIENT_PORT
write_unit() {
    local client=http://127.0.0.1:$2 peer=http://127.0.0.1:$(($2 + 1))
    cat >"$units/$1.service" <<END
[Service]
Type=notify
ExecStart=/usr/local/bin/etcd --data-dir /var/lib/$1 --initial-cluster-token $1 --initial-cluster default=$peer \\
    --listen-peer-urls $peer --initial-advertise-peer-urls $peer --listen-client-urls $client --advertise-client-urls $client
Restart=always
[Install]
WantedBy=multi-user.target
END
}

cp "$programs/etcd" "$programs/etcdctl" "$work/root/usr/local/bin/"
write_unit etcd 2379; write_unit etcd-events 2383
mkdir -p "$units/etcd.service.d" "$work/root/srv/disk"
cat >"$units/etcd.service.d/tuning.conf" <<'END'
[Unit]
RequiresMountsFor=/var/lib/etcd
[Service]
Nice=-10
IOSchedulingClass=best-effort
IOSchedulingPriority=0
ExecStartPre=/bin/true
END
printf '[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sleep 4\n' >"$units/slow.service"
printf '[Unit]\nDefaultDependencies=no\nRequires=slow.service\nAfter=slow.service\n[Mount]\nWhat=/srv/disk\nWhere=/var/lib/etcd\nOptions=bind\n' >"$units/var-lib-etcd.mount"
cat >"$units/app.service" <<'END'
[Unit]
Requires=etcd.service
After=etcd.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/bash -c "echo >/dev/tcp/127.0.0.1/2379"
[Install]
WantedBy=multi-user.target
END
originals() { cat "$units/etcd.service" "$units/etcd-events.service" "$units"/etcd*.d/*; }
before=$(originals)
boot
inside systemctl enable -q --now etcd etcd-events app || failed "start the original units"
for port in 2379 2383; do inside etcdctl --endpoints http://127.0.0.1:$port put key value$port >/dev/null; done
install "$package"

inside etcd-manager adopt /etc/etcd-manager/cluster.toml --dry-run >"$work/said" 2>&1 || failed "dry run"
{ grep -q 'kept: .*Nice=-10' "$work/said" && grep -q 'dropped: ExecStartPre' "$work/said"; } || failed "the dry run lists the settings"
inside etcd-manager adopt /etc/etcd-manager/cluster.toml --restart >"$work/said" 2>&1 || failed "adopt the main cluster"
is_tuned "$(pid_of etcd)" || failed "the restart lost the priorities"
events=(/etc/etcd-manager/events.toml --endpoints http://127.0.0.1:2383) second=etcd-manager-etcd-events
if [ "${4:-}" = template ]; then
    events+=(--agent 127.0.0.1:2388) second=etcd-manager@events
    cat >"$work/root/etc/etcd-manager/events-agent.toml" <<'END'
[agent]
host = "127.0.0.1"
listen = "127.0.0.1:2388"
state-dir = "/var/lib/etcd-manager/events-agent"
record-dir = "/var/lib/etcd-manager/events-nodes"
insecure = true
[allow]
binaries = ["/usr/local/bin/etcd"]
END
    run systemctl start $second
fi
inside etcd-manager adopt "${events[@]}" >"$work/said" 2>&1 || failed "adopt the events cluster"
inside timeout 60 systemctl start etcd etcd-events || failed "hand the agents to systemd"

reboot
seen "the main cluster is back" has_key 2379; seen "the events cluster is back" has_key 2383
inside systemctl -q is-active app || failed "the dependent unit started too early"
for unit in etcd etcd-events etcd-manager $second; do seen "$unit is active" inside systemctl -q is-active $unit; done
main=$(pid_of etcd)
{ is_tuned "$main" && ! is_tuned "$(pid_of etcd-events)"; } || failed "each cluster keeps its own priorities"
inside systemctl stop etcd-events
{ [ "$(inside pgrep -x etcd)" = "$main" ] && has_key 2379; } || failed "stopping one cluster's service stops exactly that cluster"
run systemctl start etcd-events; seen "start brings it back" has_key 2383
members=$(inside pgrep -x etcd) agent=$(inside systemctl show -p MainPID $second)
install "$package"; run systemctl is-active $second
[ "$(inside systemctl show -p MainPID $second)" != "$agent" ] || failed "an upgrade missed the second agent"
[ "$(inside pgrep -x etcd)" = "$members" ] || failed "an upgrade touched etcd"

inside etcd-manager adopt --undo "${events[@]}" || failed "undo the events cluster"
inside etcd-manager adopt --undo /etc/etcd-manager/cluster.toml || failed "undo the main cluster"
{ [ "$(originals)" = "$before" ] && ! ls "$units"/etcd-manager*.service 2>/dev/null; } || failed "undo restores the original units"
echo "passed: adopt two $kind"
