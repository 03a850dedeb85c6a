#!/bin/bash
# Tests install.sh against a local server, with scripts in place of the programs. release.sh tests a real release.
set -euo pipefail
repository=$(realpath "$(dirname "$0")/../..")
work=$(mktemp -d)
cd "$work"
mkdir served home
exec 3< <(exec python3 -u -m http.server --bind 127.0.0.1 --directory served 0 2>/dev/null)
server=$!
trap 'kill $server; rm -rf "$work"' EXIT
read -r -t 60 _ _ _ _ _ port _ <&3
export HOME=$work/home no_proxy=127.0.0.1
minisign -G -W -p key.pub -s key >/dev/null

failed() { cat output; echo "FAILED: $*"; exit 1; }
tarball() { echo "served/v$1/etcd-manager-$1-linux-$(uname -m).tar.gz"; }
# publish VERSION [EXIT_STATUS]
publish() {
    mkdir -p "served/v$1" "$1"/{bin,lib/{etcd-manager,systemd},share/doc/etcd-manager}
    printf '#!/bin/sh\necho %s\nexit %s\n' "$1" "${2:-0}" >"$1/bin/etcd-manager"
    chmod +x "$1/bin/etcd-manager"
    touch "$1"/lib/{etcd-manager/etcdctl,systemd/etcd.service} "$1/share/doc/etcd-manager/$1"
    tar -czf "$(tarball "$1")" "$1"
    "$repository/scripts/package/installer" "served/v$1" "$1" "http://127.0.0.1:$port" "$(tail -n 1 key.pub)" "O'Test & Co"
    (cd "served/v$1" && sha256sum etcd-manager* >SHA256SUMS && minisign -S -s "$work/key" -m SHA256SUMS)
}
script=served/v1.0.0/install.sh
installs() { sh $script "$@" >output 2>&1 || failed "install.sh $*"; }
# refuses REASON ARGUMENT...
refuses() {
    local before
    before=$(find home -type f -ls)
    ! sh "$script" "${@:2}" >output 2>&1 || failed "expected a refusal: $1"
    grep -qi "$1" output || failed "the output does not mention: $1"
    [ "$(find home -type f -ls)" = "$before" ] || failed "a refusal changed the installation: $1"
}

publish 1.0.0; publish 2.0.0; publish 3.0.0 1
cp "$(tarball 1.0.0)" intact
truncate -s -1 "$(tarball 1.0.0)"; refuses checksum
cp "$(tarball 2.0.0)" "$(tarball 1.0.0)"; refuses checksum
cp intact "$(tarball 1.0.0)"
sed '$d' $script >truncated.sh; script=truncated.sh refuses 'syntax error'
refuses 'needs a value' --prefix
refuses 'cannot download' --version 4.0.0
mkdir mac; printf '#!/bin/sh\necho Darwin\n' >mac/uname; chmod +x mac/uname
PATH=$work/mac:$PATH refuses 'only on Linux'
[ -z "$(ls -A home)" ] || failed "a refusal created a directory"

installs
[ "$(home/.local/bin/etcd-manager)" = 1.0.0 ] || failed "the program is not in ~/.local"
refuses 'do not run' --version 3.0.0
installs --version 2.0.0
[ "$(find home/.local -type f -printf '%P\n' | sort | xargs)" = 'bin/etcd-manager lib/etcd-manager/etcdctl share/doc/etcd-manager/2.0.0' ] ||
    failed "an upgrade left the wrong files"
cp intact "$(tarball 2.0.0)"; refuses checksum --version 2.0.0
(cd served/v2.0.0 && sha256sum etcd-manager* >SHA256SUMS); refuses signature --version 2.0.0
touch home/.local/lib/etcd-manager/service; refuses 'belongs to a package'

installs --prefix "ann's \$tools/"
[ "$(eval "$(tail -n 1 output)" && etcd-manager)" = 1.0.0 ] || failed "the advice for PATH does not work"
echo "passed: installer"
