#!/bin/bash
# Checks that a program using etcd's Go client sees the same results from etcd-node and stock etcd.
#
# Usage: go-client.sh NODE ETCD
#
# Requires Debian 12's golang-go and golang-etcd-server-dev. Not run in CI.
set -euo pipefail
[ $# = 2 ] || { echo "go-client.sh: expected the paths of etcd-node and a stock etcd" >&2; exit 2; }
unset "${!ETCD@}"
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -r "$work"' EXIT
GO111MODULE=off GOPATH=/usr/share/gocode go build -o "$work/walk" "$(dirname "$0")/go-client/walk.go"

free_url() { python3 -c 'import socket; print("http://127.0.0.1:%d" % socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }

# walk NAME PROGRAM: starts a server and runs the client, which waits up to a minute for it.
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
echo "ok: both servers gave the same results"
