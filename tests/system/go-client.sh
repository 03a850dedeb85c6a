#!/bin/bash
# A program on etcd's own Go client sees the same of ours and of a real etcd: go-client.sh NODE ETCD.
# Needs Debian 12's golang-go and golang-etcd-server-dev. Run by hand.
set -euo pipefail
[ $# = 2 ] || { echo "go-client.sh: takes the paths of etcd-node and of a real etcd" >&2; exit 2; }
unset "${!ETCD@}"
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -r "$work"' EXIT
GO111MODULE=off GOPATH=/usr/share/gocode go build -o "$work/walk" "$(dirname "$0")/go-client/walk.go"

free_url() { python3 -c 'import socket; print("http://127.0.0.1:%d" % socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }

# walk NAME PROGRAM. The client waits for the server, for a minute at most.
walk() {
    local url
    url=$(free_url)
    "$2" --data-dir "$work/$1" --listen-client-urls "$url" --advertise-client-urls "$url" \
        --listen-peer-urls "$(free_url)" 2>"$work/$1.log" &
    "$work/walk" "$url" >"$work/$1.seen" 2>"$work/said" || { tail -n 20 "$work/said" "$work/$1.log"; exit 1; }
}

walk real "$2"
walk ours "$1"
diff "$work/real.seen" "$work/ours.seen"
cat "$work/ours.seen"
echo "ok: the same of both"
