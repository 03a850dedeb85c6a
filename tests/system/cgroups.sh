# shellcheck shell=bash
# Gives each container its own cgroup. In a shared one, each systemd deletes the cgroups of the others' services, which
# then fail to start.

# This script's directory in each hierarchy that systemd uses to track processes, below the script's own cgroup.
cgroup_dirs() {
    local entry mount
    for entry in '0: ' '0: unified' '[0-9]*:name=systemd systemd'; do
        mount=/sys/fs/cgroup/${entry#* }
        [ ! -e "$mount/cgroup.procs" ] || echo "$mount$(sed -n "s/^${entry% *}://p" /proc/$$/cgroup)/em-test-$$"
    done
}
# in_own_cgroup COMMAND...: replaces the shell, so run it in the background.
in_own_cgroup() {
    local dir pid=$BASHPID
    for dir in $(cgroup_dirs); do mkdir -p "$dir/$pid" && echo "$pid" >"$dir/$pid/cgroup.procs"; done
    exec "$@"
}
remove_cgroups() {
    local dir
    for dir in $(cgroup_dirs); do [ ! -d "$dir" ] || find "$dir" -depth -type d -delete; done
}
