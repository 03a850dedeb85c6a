#!/bin/bash
# Tests adoption on one systemd host whose etcd is started by a custom init script or unit. It installs the package,
# adopts the cluster and undoes the adoption.
#
# Usage, as root: adopt.sh ROOT PACKAGE ETCD_DIR script|unit
#
# ROOT is a root file system with systemd (docs/internals/testing.md) and is not modified. ETCD_DIR holds a stock etcd and
# etcdctl.
set -u
root=$(realpath "$1") package=$(realpath "$2") programs=$(realpath "$3") how=$4
kind=${package##*.}
. "$(dirname "$0")/container.sh"

etcd() { inside pgrep -x etcd; }
runs() { [ -n "$(etcd)" ] && inside etcdctl get key | grep -q value; }
same() { [ "$(etcd)" = "$before" ]; }
agent() { inside systemctl show -p MainPID --value etcd-manager; }
is_kept() { inside systemctl show -p StatusText --value etcd-manager | grep -q "host1 runs (pid $(etcd))"; }
reboot() { inside systemctl reboot; wait "$nspawn"; boot; }

cp "$programs/etcd" "$programs/etcdctl" "$work/root/usr/local/bin/"
flags="--name host1 --data-dir /data/etcd --snapshot-count 7000 --initial-cluster-state new
--initial-advertise-peer-urls http://127.0.0.1:2380 --initial-cluster host1=http://127.0.0.1:2380
--listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379"
if [ "$how" = script ]; then
    start_file=$work/root/etc/init.d/etcd
    cat >"$start_file" <<END
#!/bin/sh
### BEGIN INIT INFO
# Provides: etcd
# Required-Start: \$network
# Required-Stop: \$network
# Default-Start: 2 3 4 5
# Default-Stop: 0 1 6
# Short-Description: by hand
### END INIT INFO
# To be replaced by etcd-manager.
case \$1 in
    start) nohup /usr/local/bin/etcd $(echo $flags) >>/var/log/etcd.log 2>&1 </dev/null & ;;
    stop) pkill -x etcd ;;
    status) pgrep -x etcd ;;
esac
END
    chmod 755 "$start_file"
else
    start_file=$work/root/etc/systemd/system/etcd.service
    # A drop-in, as `systemctl edit` creates it.
    mkdir "$start_file.d"; printf '# Until etcd-manager takes over.\n[Service]\nLimitNOFILE=12345\n' >"$start_file.d/override.conf"
    printf '# To be replaced by etcd-manager.\n[Service]\nType=notify\nExecStart=/usr/local/bin/etcd %s\nRestart=always\n[Install]\nWantedBy=multi-user.target\n' "$(echo $flags)" >"$start_file"
fi
cp "$start_file" "$work/started"
boot
[ "$how" = unit ] || inside update-rc.d etcd defaults
inside systemctl daemon-reload
[ "$how" = script ] || inside systemctl enable -q etcd
inside systemctl start etcd; seen "etcd is started by a custom $how" inside etcdctl put key value

before=$(etcd); install "$package"; cat "$work/said" | tail -n 3
{ cmp -s "$start_file" "$work/started" && same; } || failed "installing the package changed the running etcd or its start file"
reboot; seen "the same $how starts etcd at the next boot, with the package installed" runs
before=$(etcd)

if [ "$how" = script ]; then
    # As in a multi-host cluster, start the agent through the package's unit before adopting.
    echo 'DAEMON_ARGS="--config /etc/etcd-manager/agent.toml"' >"$work/root/etc/etcd-manager/service.conf"
    sed -i 's/^# host = .*/host = "127.0.0.1"/; s/^# insecure/insecure/; s/^# binaries/binaries/' "$work/root/etc/etcd-manager/agent.toml"
    inside systemctl start etcd-manager || failed "start the agent alongside etcd"
fi
inside etcd-manager adopt /etc/etcd-manager/cluster.toml || failed "adopt"
same || failed "the adoption touched etcd"
if [ "$how" = unit ] && grep -q LimitNOFILE "$start_file.d/override.conf"; then failed "a drop-in of the old unit is still active"; fi
expect 0 start; seen "service etcd start: systemd's agent supervises the process" is_kept; same || failed "start touched etcd"
for verb in start restart reload force-reload condrestart try-restart; do
    # Debian's `service` passes this verb only to an init script.
    [ "$how $verb" != 'unit condrestart' ] || continue
    expect 0 $verb; seen "service etcd $verb" is_kept; same || failed "service etcd $verb touched etcd"
done
inside kill -9 "$before"
again() { [ "$(etcd)" != "$before" ] && runs; }
seen "a killed etcd is started again" again
expect 0 stop; [ -z "$(etcd)" ] || failed "stop left etcd"
expect 0 start; seen "service etcd stop and start" runs
reboot; seen "the agent starts etcd at the next boot" is_kept; runs || failed "etcd lost its data"
before=$(etcd)

inside etcd-manager adopt --undo /etc/etcd-manager/cluster.toml || failed "adopt --undo"
{ cmp -s "$start_file" "$work/started" && same; } || failed "undo: etcd $before, $(etcd)"
[ ! -e "$work/root/etc/systemd/system/etcd-manager.service" ] || failed "etcd-manager's unit was not removed"
[ "$how" = script ] || grep -q LimitNOFILE "$start_file.d/override.conf" || failed "a setting of the old unit is lost"
reboot; seen "after --undo the old $how starts etcd at the next boot" runs
before=$(etcd); remove; [ "$kind" = rpm ] || inside dpkg -P etcd-manager >"$work/said" 2>&1 || failed "purge"
{ cmp -s "$start_file" "$work/started" && same; } || failed "removing the package changed the running etcd or its start file"
reboot; seen "etcd starts at boot without the package" runs
echo "passed: adopt $how $kind"
