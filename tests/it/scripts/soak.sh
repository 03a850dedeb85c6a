#!/usr/bin/env bash
# Tests scripts/soak in a new repository, with stand-ins for cargo and the clock. Usage: soak.sh REPO EMPTY_DIRECTORY
set -euo pipefail
repo=$1
cd "$2"
unset CARGO_TARGET_DIR PROGRAMS_DIR "${!GIT_@}"
export PATH=$PWD/bin:$PATH JOBS=1 GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_NOSYSTEM=1
mkdir -p bin scripts/lib
cp "$repo/scripts/soak" scripts/
echo 'say() { echo "$*" >&2; }' >scripts/setup
echo 'need_nextest() { :; }; use_memory_for_temporary_files() { :; }' >scripts/lib/tools
# Each line in `clock` is a minute. The build takes 100, and a test takes one.
echo 'seq 100 >>clock' >scripts/test
cat >bin/date <<'END'
echo $(($(wc -l <clock) * 60))
END
cat >bin/cargo <<'END'
#!/usr/bin/env bash
last=${*: -1}
if [ "$2" = list ]; then
    cases() {
        for name in "$@"; do
            [[ $last == json || $name == *"$last"* ]] && status=matches || status=mismatch
            echo "\"$name\": {\"filter-match\": {\"status\": \"$status\"}}"
        done | paste -sd ,
    }
    printf '{"rust-suites": {"it": {"testcases": {%s}}, "lineage::model": {"testcases": {%s}}}}' \
        "$(cases A B C D)" "$(cases tests::soak_rivals_two_terms)"
    exit
fi
name=${last##*=} name=${name%)}
echo >>clock
echo "$name" | tee -a ran
[ -z "${HANG:-}" ] || { echo $$ >>pids; exec sleep 60; }
[ "$name" != "${VIOLATE:-}" ] || mkdir "$BROKEN_DIR"
[ "$name" != "${FAIL:-}" ]
END
chmod +x bin/* scripts/test
echo '*' >.gitignore
git init --quiet

commit() { git -c user.name=test -c user.email=test@example.com commit --quiet --allow-empty -m test; }
same() { [ "$1" = "$2" ] || { echo "line ${BASH_LINENO[-2]}: got '$1', expected '$2'" | cat - out err >&2; exit 1; }; }
# soak STATUS ARGUMENT...
soak() {
    local status=0
    : >ran
    scripts/soak "${@:2}" >out 2>err || status=$?
    same "$status" "$1"
}
listed() { cut -d ' ' -f 2 out | sort | xargs; }
counts() { tail -n 1 err | tr -cs 0-9 ' ' | xargs; }
commit

# Bad arguments start no build.
for arguments in --minutes{,' 0',' 1.5'} --shard{,' 1',' 0/2',' 3/2',' 1/2/3'} --unknown; do
    # shellcheck disable=SC2086
    soak 2 $arguments
done
JOBS=x soak 2
PROGRAMS_DIR=bin soak 2
same "$(find . -name clock)" ''

# The longest scenarios exist, and are selected only by name.
sed -n '/^longest=/,/)/p' scripts/soak | grep -o 'soak_\w*' | while read -r name; do
    same "$(grep -ow "$name" "$repo/src/shared/lineage/model/tests.rs")" "$name"
done
soak 1 --list; same "$(listed) $(grep -o 'soak_\w*' err)" 'A B C D soak_rivals_two_terms'
soak 1 --list --all; same "$(wc -l <out)" 5
soak 2 missing
soak 2 rivals
soak 0 soak_rivals_two_terms; same "$(<ran)" tests::soak_rivals_two_terms

# Shards are fixed, and may be empty.
soak 1 --list --shard 1/2; same "$(listed)" 'A C'
soak 1 --list --shard 2/2; same "$(listed)" 'B D'
soak 0 --shard 1/1000; same "$(<ran)" ''

# Tests without a pass are shuffled.
soak 1 --list
first=$(<out) shuffled=no
for _ in {1..10}; do
    soak 1 --list
    [ "$(<out)" = "$first" ] || { shuffled=yes; break; }
done
same $shuffled yes

# The order spans commits, the deadline excludes the build, and a plain run resumes.
for name in C A D; do soak 0 $name; done
commit
soak 0 --minutes 2; same "$(xargs <ran), $(counts)" 'B C, 2 0 2'
soak 0; same "$(xargs <ran)" 'A D'
soak 0 --list; same "$(listed)" ''

# A failure or a safety violation cancels earlier passes.
FAIL=C VIOLATE=A soak 1 --minutes 3; same "$(xargs <ran), $(counts)" 'B C A, 1 2 1'
soak 1 --list; same "$(listed)" 'A C'
FAIL=C soak 1; same "$(listed | grep -ow C)" C

# A signal stops the running tests, and changes no result. Without job control, a background job ignores SIGINT.
set -m
for signal in INT TERM; do
    : >pids
    HANG=1 JOBS=2 scripts/soak --minutes 9 >out 2>err &
    SECONDS=0 status=0
    until [ "$(wc -l <pids)" = 2 ] || [ $SECONDS -gt 50 ]; do sleep 0.1; done
    kill -$signal -- -$!
    wait $! || status=$?
    same "$(kill -l $status), $(counts), $((SECONDS < 60))" "$signal, 0 0 2 2, 1"
    while read -r pid; do same "$(kill "$pid" 2>/dev/null && echo running)" ''; done <pids
done
soak 1 --list; same "$(listed)" C
