# shellcheck shell=bash disable=SC2034,SC2154 # The sourcing script sets and reads variables.
# Functions for a container that boots an init system as pid 1. Set `root` (a Debian root file system, which is not
# modified) and `kind` (deb or rpm) before sourcing this file. The container is removed on exit.
work=$(mktemp -d /var/tmp/em-container.XXXXXX)
name=em$$
leader='' nspawn=''
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
. "$here/cgroups.sh"

finish() {
    # Killing init kills every process in its PID namespace.
    [ -z "$leader" ] || kill -9 "$leader" 2>/dev/null
    [ -z "$nspawn" ] || wait "$nspawn" 2>/dev/null
    remove_cgroups
    umount "$work/root" && umount "$work" && rmdir "$work"
}
mount -t tmpfs -o size=1g tmpfs "$work"
mkdir "$work/up" "$work/work" "$work/root"; : >"$work/said"
mount -t overlay overlay -o "lowerdir=$root,upperdir=$work/up,workdir=$work/work" "$work/root"
trap finish EXIT
printf '127.0.0.1 localhost\n' >"$work/root/etc/hosts"
[ ! -e "$work/root/etc/inittab" ] || sed -i '/getty/s/^/#/' "$work/root/etc/inittab"
mkdir "$work/root/pkg"
options=/etc/default/etcd
if [ "$kind" = rpm ]; then
    # Red Hat has /etc/rc.d/init.d, with the symlink in the opposite direction.
    mkdir "$work/root/etc/rc.d"; ln -s ../init.d "$work/root/etc/rc.d/init.d"
    [ -e "$work/root/etc/inittab" ] || cp "$here/redhat-service" "$work/root/usr/sbin/service"
    options=/etc/sysconfig/etcd
fi

inside() { (cd / || exit; nsenter -t "$leader" -m -u -i -n -p -C --wd=/ -- env PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$@"); }
is_up() {
    case "$(inside runlevel 2>/dev/null) $(inside systemctl is-system-running 2>/dev/null)" in
        'N 2 '* | *' running' | *' degraded') ;;
        *) return 1 ;;
    esac
}
boot() {
    in_own_cgroup systemd-nspawn --quiet -D "$work/root" -M $name --register=no --keep-unit --private-network --boot \
        --capability=CAP_IPC_LOCK --console=pipe </dev/null >>"$work/console" 2>&1 &
    nspawn=$!
    for _ in $(seq 150); do
        sleep 0.2
        leader=$(cat "/proc/$nspawn/task/$nspawn/children" 2>/dev/null); leader=${leader%% *}
        [ -z "$leader" ] || ! is_up || { inside ip link set lo up; return; }
    done
    failed "the container did not boot"
}
failed() {
    echo "FAILED: $*"
    cat "$work/said"; tail -n 20 "$work/console"
    if [ -e "$work/root/etc/inittab" ]; then tail -n 20 "$work/root/var/log/etcd-manager.log"; else
        inside systemctl --no-pager -n 0 status etcd-manager etcd
        inside journalctl --no-pager -n 80 | grep -v -e raft_id= -e 'Unit process' -e left-over -e 'usually indicates'
    fi
    exit 1
}
# seen DESCRIPTION COMMAND...: polls until the command succeeds, or fails the test.
seen() {
    what=$1; shift
    for _ in $(seq 200); do "$@" >/dev/null 2>&1 && { echo "ok: $what"; return; }; sleep 0.2; done
    failed "$what"
}
# expect CODE VERB
expect() {
    inside timeout 100 service etcd "$2" >"$work/said" 2>&1; code=$?
    [ $code -eq "$1" ] || failed "service etcd $2 exited with status $code, expected $1"
}
run() { inside "$@" >"$work/said" 2>&1 || failed "$*"; }
mentions() { grep -q -e "$1" "$work/said" || failed "the output lacks: $1"; }
# reports SERVICE PATTERN: matches the current status, without the journal's older lines.
reports() { inside service "$1" status | sed '/^$/q' | grep -q -e "$2"; }
status_is() { inside service etcd status; [ $? -eq "$1" ]; }
restart_host() { inside shutdown -r now; wait "$nspawn"; boot; }
install() {
    cp "$1" "$work/root/pkg/"
    case $kind in
        deb) inside dpkg --force-confold -i "/pkg/${1##*/}" ;;
        # On Debian, the rpm database is empty, so skip dependencies. Only files, scripts and upgrades are tested.
        rpm) inside rpm -U --nodeps "/pkg/${1##*/}" ;;
    esac >"$work/said" 2>&1 || failed "install $1"
}
remove() {
    case $kind in deb) inside dpkg -r etcd-manager ;; rpm) inside rpm -e etcd-manager ;; esac >"$work/said" 2>&1 ||
        failed "remove"
}
# Excludes the `--version` processes that an agent runs.
nodes() { inside pgrep -fx /usr/bin/etcd-node | sort; }
three() { [ "$(nodes | grep -c .)" -eq 3 ]; }
none() { [ -z "$(nodes)" ]; }
same() { [ "$(nodes)" = "$before" ]; }
# write_spec NAME: three nodes in this container
write_spec() {
    printf '[cluster]\nname = "%s"\ndir = "/var/lib/etcd-manager/%s"\n[defaults]\nuser = "etcd"\n' "$1" "$1"
    for at in 1 2 3; do
        printf '[[node]]\nname = "n%s"\nhost = "127.0.0.1"\nclient-port = %s\npeer-port = %s\n' $at $((2379 + at * 10)) $((2380 + at * 10))
    done
} >"$work/root/etc/etcd-manager/cluster.toml"
