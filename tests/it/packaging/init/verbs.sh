#!/bin/sh
# Tests every action of sysvinit/etcd in a temporary overlay of this machine's root file system.
#
# Usage: unshare --mount --pid --fork --net --kill-child sh verbs.sh REPO BIN_DIR SHELL STYLE
#
# STYLE is plain, lsb or redhat. Red Hat's functions file is stubbed, unless REDHAT_FUNCTIONS names a real one. A failed
# check is printed, and the script exits with status 1. All processes exit with the namespace.
set -u
repo=$1 bin=$2 shell=$3 style=$4

if [ "${5:-}" != inside ]; then
    ip link set lo up
    mount --make-rprivate /
    mount -t tmpfs -o size=256m tmpfs /mnt && mkdir /mnt/up /mnt/work /mnt/root
    mount -t overlay overlay -o lowerdir=/,upperdir=/mnt/up,workdir=/mnt/work /mnt/root
    mount -t proc proc /mnt/root/proc
    mount --bind /dev /mnt/root/dev
    mount -t tmpfs tmpfs /mnt/root/run && mkdir /mnt/root/run/lock
    mkdir -p /mnt/root/walk /mnt/root/etc/default /mnt/root/etc/etcd-manager
    cp "$repo/sysvinit/etcd" /mnt/root/etc/init.d/etcd
    # The overlay lacks the repository if that is on another file system.
    cp "$repo/tests/it/packaging/init/verbs.sh" "$repo/config/agent.toml" /mnt/root/walk/
    [ -z "${REDHAT_FUNCTIONS:-}" ] || cp "$REDHAT_FUNCTIONS" /mnt/root/walk/functions
    mkdir /mnt/root/walk/bin && mount --bind "$bin" /mnt/root/walk/bin
    exec chroot /mnt/root sh /walk/verbs.sh "$repo" "$bin" "$shell" "$style" inside
fi

failed() { echo "FAILED ($shell, $style): $*"; cat /walk/said /var/log/etcd-manager.log 2>/dev/null; exit 1; }
service() { $shell /etc/init.d/etcd "$@" >/walk/said 2>&1; }
# expect CODE VERB...
expect() {
    wanted=$1; shift
    service "$@"; code=$?
    [ $code -eq "$wanted" ] || failed "etcd $* exited with status $code, expected $wanted"
}
agent() { head -n 1 /var/run/etcd-manager.pid; }
# Excludes the `--version` processes that an agent runs.
nodes() {
    for pid in $(pidof etcd-node); do
        # shellcheck disable=SC2002
        case $(cat "/proc/$pid/cmdline" 2>/dev/null | tr '\0' ' ') in
            '' | *--version*) ;;
            *) echo "$pid" ;;
        esac
    done
}
runs() { [ -n "$(nodes)" ]; }
# soon DESCRIPTION COMMAND...: polls until the command succeeds, or fails the test.
soon() {
    what=$1; shift
    for _ in $(seq 300); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done
    failed "timed out: $what"
}
gone() { ! kill -0 "$1" 2>/dev/null; }

rm -rf /etc/rc.d /lib/lsb /etc/sysconfig/etcd /var/log/etcd-manager.log
case $style in
    lsb)
        mkdir -p /lib/lsb
        printf '%s\n' 'log_success_msg() { echo "LSB-OK $*"; }' 'log_failure_msg() { echo "LSB-FAIL $*"; }' >/lib/lsb/init-functions ;;
    redhat)
        mkdir -p /etc/rc.d/init.d /var/lock/subsys
        # shellcheck disable=SC2016
        printf '%s\n' '[[ -n $BASH_VERSION ]] || return 2' 'success() { echo -n " [  OK  ]"; return 0; }' \
            'failure() { local rc=$?; echo -n " [FAILED]"; return $rc; }' >/etc/rc.d/init.d/functions
        [ ! -e /walk/functions ] || cp /walk/functions /etc/rc.d/init.d/functions ;;
esac
# With Windows line endings.
printf '# Options\r\n\r\nDAEMON=/walk/bin/etcd-manager\r\nDAEMON_ARGS="--file /etc/etcd-manager/cluster.toml"\r\n' >/etc/default/etcd

expect 2
expect 2 bogus
expect 3 status
expect 6 start                       # no spec: not configured
printf '[cluster]\nname = "walk"\ndir = "/walk/c"\n[[node]]\nname = "n1"\nhost = "127.0.0.1"\n' >/etc/etcd-manager/cluster.toml
expect 0 stop                        # already stopped
expect 0 condrestart
[ ! -e /var/run/etcd-manager.pid ] || failed "condrestart started it"
expect 7 reload
expect 0 start
case $style in
    plain) wanted='Starting etcd: ok' ;;
    lsb) wanted='LSB-OK Starting etcd' ;;
    redhat)
        wanted='Starting etcd [  OK  ]'
        [ "$shell" = bash ] || wanted='Starting etcd: ok'   # their file is for bash only
        [ -e /var/lock/subsys/etcd ] || failed "no subsys lock" ;;
esac
# The real functions may emit cursor and colour escapes.
plainly() { sed 's/\x1b\[[0-9;]*[Gm]//g; s/\r$//; s/ *\(\[ *[A-Z]* *\]\)/ \1/' /walk/said; }
plainly | grep -qF "$wanted" || failed "output lacks: $wanted"
first=$(agent)
expect 0 start
[ "$(agent)" = "$first" ] || failed "a second start replaced the agent"
expect 0 status
/walk/bin/etcd-manager apply /etc/etcd-manager/cluster.toml >/walk/said 2>&1 || failed "apply"
node=$(nodes)
[ -n "$node" ] || failed "no node runs"
for verb in restart reload force-reload condrestart try-restart; do
    before=$(agent)
    expect 0 $verb
    [ "$(agent)" != "$before" ] || failed "$verb left the agent"
    gone "$before" || failed "$verb: two agents"
    [ "$(nodes)" = "$node" ] || failed "$verb touched the node"
done

# Monitoring calls `status` as an unprivileged user.
of_nobody() { setpriv --reuid 65534 --regid 65534 --clear-groups "$shell" /etc/init.d/etcd status >/walk/said 2>&1; }
of_nobody || failed "status is $? for another user"
chmod 600 /var/run/etcd-manager.pid; of_nobody; code=$?
[ $code -eq 4 ] || failed "status is $code for a user who cannot read the pid file"

# A killed agent is restarted.
killed=$(agent)
kill -9 "$killed"
is_replaced() { [ "$(agent)" != "$killed" ] && service status; }
soon "another agent" is_replaced
[ "$(nodes)" = "$node" ] || failed "killing the agent affected its node"

# Kills the agent and its restart loop, which share a process group.
kill_for_good() {
    killed=$(agent)
    kill -9 "-$(cut -d ' ' -f 5 "/proc/$killed/stat")"
    soon "the agent is gone" gone "$killed"
}

# Another process reuses the pid of a dead agent.
kill_for_good
expect 1 status
sleep 1000 & other=$!
sed -i "1s/.*/$other/" /var/run/etcd-manager.pid
expect 1 status
expect 0 start
kill -0 $other || failed "the process with the recycled pid was signalled"
[ "$(nodes)" = "$node" ] || failed "killing the agent affected its node"

# stop shuts down the node gracefully, then the agent. The next start brings the node back.
expect 0 stop
[ -z "$(nodes)" ] || failed "stop left the node"
[ ! -e /var/run/etcd-manager.pid ] || failed "stop left the pid file"
expect 3 status
expect 0 start
grep -qxF "n1 runs (pid $(nodes))" /walk/said || failed "start does not name the running node"

# A node that the operator stopped stays down, and both actions name the command that starts it.
/walk/bin/etcd-manager stop n1 >/walk/said 2>&1 || failed "stop n1"
names_remedy() { grep -q '^n1 is down: .*etcd-manager start n1' /walk/said; }
is_reported_down() { service status; [ $? -eq 3 ] && names_remedy; }
soon "status reports the stopped node" is_reported_down
expect 0 stop
expect 0 start
{ names_remedy && ! runs; } || failed "start does not report the stopped node"
/walk/bin/etcd-manager start n1 >/walk/said 2>&1 || failed "start n1"
soon "status succeeds again" service status

# stop also shuts down the node of a killed agent.
kill_for_good
runs || failed "the node should have survived"
expect 0 stop
[ -z "$(nodes)" ] || failed "stop left a killed agent's node"
kill -0 $other || failed "an unrelated process was signalled"

# An agent started by `apply` is outside the service: stop terminates it, and start replaces it.
apply_alone() { /walk/bin/etcd-manager apply /etc/etcd-manager/cluster.toml >/walk/said 2>&1 || failed "apply without the service"; }
apply_alone; runs || failed "no node without the service"
expect 0 stop
[ -z "$(nodes)" ] || failed "stop left the node of an agent that apply started"
apply_alone; node=$(nodes)
expect 0 start
[ "$(nodes)" = "$node" ] || failed "start alongside an agent that apply started touched the node"
[ "$(pgrep -cf 'etcd-manager agent ')" -eq 2 ] || failed "not one agent and its guard: $(pgrep -af 'etcd-manager agent ')"
expect 0 stop

# Multi-host mode. The shipped agent.toml is valid except that it names no host.
printf 'DAEMON=/walk/bin/etcd-manager\nDAEMON_ARGS="--config /etc/etcd-manager/agent.toml"\n' >/etc/default/etcd
expect 6 start
cp /walk/agent.toml /etc/etcd-manager/agent.toml
private_log() { [ -n "$(find /var/log/etcd-manager.log -perm 600)" ] || failed "other users can read the log"; }
private_log
chmod 644 /var/log/etcd-manager.log
expect 6 start
private_log
grep -qF '`host` is missing' /var/log/etcd-manager.log || failed "the log does not mention the missing host"
sed -i 's|^# host = .*|host = "127.0.0.1"|; s|^# \(spec\|binaries\|insecure\|data-roots\)|\1|' /etc/etcd-manager/agent.toml
expect 0 start
expect 0 status
expect 0 stop
expect 3 status

# Without DAEMON_ARGS, agent.toml takes precedence if it names a host, and cluster.toml is used otherwise.
printf 'DAEMON=/walk/bin/etcd-manager\n' >/etc/default/etcd
listens() { [ -n "$(ss -Hltn 'sport = :2378')" ]; }
expect 0 start
listens || failed "agent.toml names a host, but the agent does not listen for other agents"
expect 0 stop
cp /walk/agent.toml /etc/etcd-manager/agent.toml
expect 0 start
! listens || failed "agent.toml names no host, but the agent listens for other agents"
expect 0 stop
rm /etc/etcd-manager/cluster.toml
expect 6 start
expect 0 stop

printf 'nonsense\n' >/var/run/etcd-manager.pid
expect 1 status
printf 'DAEMON=/walk/absent\n' >/etc/default/etcd
expect 5 start
[ "$shell $style" != 'bash redhat' ] || plainly | grep -qF '[FAILED]' || failed "no FAILED"
RUNLEVEL=2 $shell /etc/init.d/etcd start >/walk/said 2>&1 || failed "a script whose package is gone fails at boot"

# If systemd has the agent's unit, every action is delegated to systemctl.
mkdir -p /run/systemd/system
printf '#!/bin/sh\n[ "$1" = show ] && echo LoadState=loaded || echo "called: $*"\n' >/sbin/systemctl
chmod 755 /sbin/systemctl
for verbs in start:start stop:stop restart:restart reload:reload force-reload:restart condrestart:try-restart try-restart:try-restart status:status; do
    expect 0 "${verbs%:*}"
    grep -qxF "called: ${verbs#*:} etcd.service" /walk/said || failed "${verbs%:*} under systemd"
done
expect 2 bogus
echo "walked: $shell $style"
