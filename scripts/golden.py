#!/usr/bin/env python3
"""Records the golden files of a release by running its programs.

Usage, as root: scripts/golden.py PROGRAMS ETCD OUTPUT SCENARIO...

PROGRAMS holds the release's etcd-manager and etcd-node, and ETCD holds stock etcd 3.4 and its
etcdctl. The scenarios are backups, single-host, split, three-hosts, v2-backups, stock, store,
tokens, endpoints, job, limits, binary, eject, choices, offboard, production, v2-entries, deep-txn,
writers, hosts and stock-hosts; single-host, v2-backups, endpoints and job must follow backups, and
offboard, hosts and stock-hosts each need a run of their own. Each adds its own files to OUTPUT, and
fails if they exist. Everything runs in private namespaces under /srv, so the files contain no local
paths or names, and no process outlives the script.
"""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

ROOT = Path("/srv")
MANAGER = "/srv/bin/etcd-manager"
# A PKI directory's .gitignore would keep its files out of the repository.
NOT_RECORDED = shutil.ignore_patterns("*.lock", ".gitignore")


def run(*command: str, expect: Iterable[int] = (0,), stdin: str = "") -> str:
    """Runs a command, checks its exit status and returns its standard output."""
    done = subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=180, check=False
    )
    if done.returncode not in expect:
        raise RuntimeError(f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_for(description: str, condition: Callable[[], object]) -> None:
    """Polls until the condition is true; a failing command counts as false."""
    print(f"waiting until {description}", flush=True)
    deadline, failure = time.monotonic() + 120, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except RuntimeError as error:
            failure = error
        time.sleep(0.3)
    raise TimeoutError(f"timed out waiting until {description}") from failure


def agent_listens(host: int) -> bool:
    return any(Path(f"h{host}").glob("**/agent.sock"))


def spawn(*command: str) -> subprocess.Popen[bytes]:
    """Starts a background process that logs to /srv/background.log."""
    with (ROOT / "background.log").open("ab") as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def enter(name: str) -> Path:
    """Creates /srv/NAME and makes it the working directory."""
    directory = ROOT / name
    directory.mkdir()
    os.chdir(directory)
    return directory


def save_with_log(source: Path, target: Path) -> None:
    """Copies a control or member directory without the preallocated space of its log."""
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("*.tmp"))
    trim_logs(target)


def trim_logs(directory: Path) -> None:
    """Cuts the preallocated space off each log below a directory."""
    for segment in directory.glob("**/wal/*.wal"):
        used = len(segment.read_bytes().rstrip(b"\0"))
        # Frames are aligned to eight bytes and may end with zeros themselves.
        os.truncate(segment, (used + 71) // 8 * 8)


@contextmanager
def saving_versions(file: Path, target: Path) -> Iterator[None]:
    """Saves each new content of a short-lived file as TARGET/NAME-1, TARGET/NAME-2 and so on."""
    versions: list[bytes] = []
    done = threading.Event()

    def poll() -> None:
        while not done.wait(0.0002):
            with suppress(FileNotFoundError):
                if (content := file.read_bytes()) not in versions:
                    versions.append(content)

    threading.Thread(target=poll, daemon=True).start()
    yield
    done.set()
    if not versions:
        raise RuntimeError(f"{file} was never seen: run this script again")
    target.mkdir(exist_ok=True)
    for number, content in enumerate(versions, 1):
        (target / f"{file.name}-{number}").write_bytes(content)


def etcdctl(*arguments: str, stdin: str = "") -> str:
    """Runs etcdctl against the single-host cluster."""
    return run("/srv/bin/etcdctl", *arguments, stdin=stdin)


def single_host_spec(name: str, sections: str) -> None:
    """Writes the spec of a one-node cluster on loopback."""
    node = '[[node]]\nname = "n1"\nhost = "127.0.0.1"\n'
    Path("cluster.toml").write_text(f'[cluster]\nname = "{name}"\n{sections}{node}')


def await_revision(revision: int) -> None:
    """Waits until a verified backup and its deltas reach the revision."""

    def is_recorded() -> bool:
        backups = json.loads(run(MANAGER, "backup", "list", "--output", "json"))
        return any(it["verified_ms"] and it["reaches_revision"] == revision for it in backups)

    wait_for(f"revision {revision} is recorded", is_recorded)


def record_backups(output: Path) -> None:
    """Records the same data without and with encryption."""
    record_backup(output / "backups", "plain", is_encrypted=False)
    record_backup(output / "backups", "encrypted", is_encrypted=True)


def record_backup(output: Path, name: str, is_encrypted: bool) -> None:
    """Takes a backup at revision 6 and records deltas up to revision 11."""
    directory = enter(name)
    sections = '[auth]\nuser = "root"\npassword-file = "password"\n'
    Path("password").write_text("root-password")
    Path("password").chmod(0o600)
    single_host_spec("shop", sections)
    run(MANAGER, "apply")
    etcdctl("put", "config/colour", "red")
    etcdctl("put", "config/size", "small")
    etcdctl("put", "orders/1", "open")
    etcdctl("put", "orders/2", "open")
    etcdctl("put", "sessions/ann", "here", "--lease", etcdctl("lease", "grant", "9000").split()[1])
    etcdctl("lease", "grant", "8000")
    etcdctl("role", "add", "reader")
    etcdctl("role", "grant-permission", "reader", "read", "config/", "--prefix")
    etcdctl("user", "add", "ann:ann-password")
    etcdctl("user", "grant-role", "ann", "reader")
    etcdctl("user", "add", "root:root-password")
    etcdctl("auth", "enable")
    sections += '[backup]\nto = "backups"\ndelta-every = "1s"\n'
    if is_encrypted:
        run(MANAGER, "backup", "keygen", "backup.key")
        sections += 'key-file = "backup.key"\n'
    single_host_spec("shop", sections)
    run(MANAGER, "apply")
    await_revision(6)
    root = "--user=root:root-password"
    etcdctl(root, "put", "config/colour", "green")
    etcdctl(root, "del", "orders/1")
    await_revision(8)
    etcdctl(root, "txn", stdin="\nput orders/2 paid\nput orders/3 open\ndel config/size\n\n\n")
    lease = etcdctl(root, "lease", "grant", "7000").split()[1]
    etcdctl(root, "put", "sessions/bob", "here", "--lease", lease)
    await_revision(10)
    etcdctl(root, "put", "config/colour", "blue")
    await_revision(11)
    run(MANAGER, "stop", "--with-agent")
    shutil.copytree(directory / "backups", output / name, ignore=shutil.ignore_patterns("scratch"))
    if is_encrypted:
        shutil.copy("backup.key", output)


def record_v2_backups(output: Path) -> None:
    """Backs up API v2 keys and one v3 key: from stock etcd, and encrypted from etcd-node."""
    for name, binary in (("v2-stock", "/srv/bin/etcd"), ("v2-encrypted", "in-tree")):
        directory = enter(name)
        sections = f'[defaults]\nbinary = "{binary}"\nflags = {{ enable-v2 = true }}\n'
        single_host_spec("shop", sections)
        run(MANAGER, "apply")
        etcdctl("put", "v3", "value")
        for key in ("app/plain?value=good", "app/_hidden?value=secret", "empty?dir=true"):
            url = f"http://127.0.0.1:2379/v2/keys/{key}"
            urllib.request.urlopen(urllib.request.Request(url, method="PUT"), timeout=30).close()
        sections += '[backup]\nto = "backups"\n'
        if name == "v2-encrypted":
            sections += f'key-file = "{shutil.copy(output / "backups/backup.key", directory)}"\n'
            Path("backup.key").chmod(0o600)
        single_host_spec("shop", sections)
        run(MANAGER, "apply")
        await_revision(2)
        run(MANAGER, "stop", "--with-agent")
        ignore = shutil.ignore_patterns("scratch")
        shutil.copytree("backups", output / "backups" / name, ignore=ignore)


def status() -> Any:
    """Returns the parsed output of `status` for the spec in the working directory."""
    return json.loads(run(MANAGER, "status", "--output=json", expect=range(10)))


def record_stock(output: Path) -> None:
    """Repairs a corrupt member of stock etcd, recovers from two lost disks, and converts."""
    directory = enter("stock")

    def apply(binary: str, mode: str) -> None:
        text = f'[cluster]\nname = "shop"\n[defaults]\nbinary = "{binary}"\n'
        text += f'[recovery]\nmode = "{mode}"\nafter = "2s"\nmax-loss = "any"\n'
        text += '[backup]\nto = "backups"\ndelta-every = "1s"\n'
        for node in (1, 2, 3):
            text += f'[[node]]\nname = "n{node}"\nhost = "127.0.0.1"\n'
            text += f"client-port = {node}2379\npeer-port = {node}2380\n"
        Path("cluster.toml").write_text(text)
        run(MANAGER, "apply")

    apply("/srv/bin/etcd", "auto")
    # etcd keeps a copy of a very small key space in memory, which would hide the changed file.
    etcdctl("--endpoints=127.0.0.1:12379", "put", "padding", "v" * 2000)
    etcdctl("--endpoints=127.0.0.1:12379", "put", "key", "GOOD-VALUE")
    await_revision(3)
    with Path("data/n3/member/snap/db").open("r+b") as store:
        for found in re.finditer(b"GOOD-VALUE", store.read()):
            os.pwrite(store.fileno(), b"F", found.start())
    # The members are compared after one of them starts.
    run(MANAGER, "restart", "n1")
    wait_for("n3 is repaired", lambda: "no longer divergent" in run(MANAGER, "events"))
    wait_for("the cluster has converged", lambda: status()["converged"])
    apply("/srv/bin/etcd", "ask")
    for member in status()["members"][1:]:
        Path(member["data_dir"]).rename(f"lost-{member['pid']}")
        os.kill(member["pid"], signal.SIGKILL)
    preview = (MANAGER, "recover", "--dry-run", "--output=json")
    wait_for("a recovery is possible", lambda: json.loads(run(*preview))["verdict"] == "choose")
    run(MANAGER, "recover", "--yes", "--accept-loss=any")
    apply("in-tree", "ask")
    run(MANAGER, "stop", "--with-agent")
    save_with_log(directory / "data/agent/control", output / "control/stock")


def record_store(output: Path) -> None:
    """Records a member in store format 2, with values that are whole or cut into pieces."""
    enter("store")
    node = spawn("/srv/bin/etcd-node", "--name=n1", "--data-dir=data")
    wait_for("the node serves", lambda: etcdctl("get", "key", "--write-out=json"))
    for key, count in (("small", 10), ("medium", 200), ("large", 3000), ("deleted", 1000)):
        etcdctl("put", key, "".join(f"{number:04} " for number in range(count)))
    etcdctl("del", "deleted")
    etcdctl("defrag")
    hashes = etcdctl("endpoint", "hashkv", "--write-out=json")
    node.terminate()
    node.wait()
    save_with_log(Path("data/member"), output / "store/member")
    (output / "store/hashkv.json").write_text(hashes)


def record_v2_entries(output: Path) -> None:
    """Records a new member, whose log has its attributes and version as API v2 requests."""
    enter("v2-entries")
    node = spawn("/srv/bin/etcd-node", "--name=m0", "--data-dir=data")
    wait_for("the node serves", lambda: etcdctl("put", "key", "value"))
    url = "http://127.0.0.1:2379/version"
    wait_for("the cluster has a version", lambda: '"3.5.0"' in run("curl", "-fsS", url))
    node.terminate()
    node.wait()
    save_with_log(Path("data/member"), output / "v2-entries/member")


def field(tag: int, body: bytes) -> bytes:
    """Encodes a length-delimited protobuf field of less than 16 KiB."""
    high, low = divmod(len(body), 128)
    return bytes([tag << 3 | 2, *([low | 128, high] if high else [low])]) + body


def record_deep_txn(output: Path) -> None:
    """Records a member that has exited on a committed transaction, which it cannot decode."""
    enter("deep-txn")
    node = spawn("/srv/bin/etcd-node", "--name=m0", "--data-dir=data")
    wait_for("the node serves", lambda: etcdctl("put", "key", "value"))
    txn = field(2, field(2, field(1, b"depth/49")))
    for _ in range(49):
        txn = field(2, field(4, txn))
    Path("request").write_bytes(len(txn).to_bytes(5, "big") + txn)
    grpc = ("--http2-prior-knowledge", "-HContent-Type:application/grpc", "--data-binary")
    run("curl", *grpc, "@request", "127.0.0.1:2379/etcdserverpb.KV/Txn", expect=range(100))
    if node.wait(30) != 1:
        raise RuntimeError("the node did not fail")
    save_with_log(Path("data/member"), output / "deep-txn/member")


def record_writers(output: Path) -> None:
    """Records pairs of writers without job records: of one cluster, and of two with equal IDs."""
    enter("writers")
    url = "http://127.0.0.1:2380"
    flags = (f"--initial-advertise-peer-urls={url}", f"--initial-cluster=m0={url}", "--name=m0")

    @contextmanager
    def new_cluster(directory: str) -> Iterator[None]:
        command = ("/srv/bin/etcd-node", *flags, "--initial-cluster-token=it")
        node = spawn(*command, f"--data-dir={directory}")
        wait_for("the node serves", lambda: etcdctl("get", "key", "--write-out=json"))
        yield
        node.terminate()
        node.wait()

    def back_up(to: str, state: str) -> None:
        source = ("--endpoints=http://127.0.0.1:2379", "--cluster")
        run(MANAGER, "backup", "create", *source, f"--to={to}", f"--state-dir={state}")

    with new_cluster("first"):
        for key in "abc":
            etcdctl("put", f"/app/{key}", f"old-{key}")
        back_up("one-cluster", "1")
        etcdctl("put", "x", "1")
        back_up("one-cluster", "2")
        back_up("two-clusters", "1")
    with new_cluster("second"):
        for number in range(1, 61):
            etcdctl("put", f"k{number}", "x")
        etcdctl("compaction", "--physical", "61")
        back_up("two-clusters", "2")
    for name in ("one-cluster", "two-clusters"):
        shutil.copytree(name, output / "backups" / name, ignore=NOT_RECORDED)


def record_hosts(output: Path, name: str, *, is_stock: bool) -> None:
    """Records all files of three hosts on loopback and of their workstation, after a full stop."""
    directory, hosts = enter("hosts"), [f"127.0.0.{number}" for number in (15, 16, 17)]
    # The certificates last as long as their CA.
    tls = f'[tls]\nmode = "managed"\ndir = "{directory}/pki"\nrenew = true\nlifetime = "3650d"\n'
    spec = f'[cluster]\nname = "shop"\ndir = "{directory}/data"\n'
    spec += '[defaults]\nbinary = "/srv/bin/etcd"\n' if is_stock else tls
    for number, host in enumerate(hosts, 1):
        spec += f'[[node]]\nname = "n{number}"\nhost = "{host}"\n'
        config = f'[agent]\nhost = "{host}"\nstate-dir = "{directory}/agent{number}"\n'
        config += '[allow]\nbinaries = "/srv/bin"\n' if is_stock else '[tls]\ndir = "pki"\n'
        Path(f"agent{number}.toml").write_text(config)
    Path("cluster.toml").write_text(spec)
    connection, client = ["--agent", f"{hosts[0]}:2378"], [f"--endpoints={hosts[0]}:2379"]
    if not is_stock:
        run(MANAGER, "pki", "init", "--file", "cluster.toml")
        for holder, kind in (("admin", "operator"), ("app", "client"), ("viewer", "reader")):
            run(MANAGER, "pki", "issue", holder, "--for", kind, "--days", "3650")
        for option, file in (("cacert", "ca"), ("cert", "client"), ("key", "client-key")):
            connection += [f"--{option}", f"pki/people/admin/{file}.pem"]
            client += [f"--{option}", f"pki/people/app/{file}.pem"]
    for number in (1, 2, 3):
        spawn(MANAGER, "agent", "--config", f"agent{number}.toml")
        wait_for(f"agent {number} runs", Path(f"agent{number}/agent.sock").exists)
    run(MANAGER, "apply", "cluster.toml", *connection)
    etcdctl(*client, "put", "small", "kept")
    etcdctl(*client, "put", "large", "x" * 9000)
    Path("status.json").write_text(run(MANAGER, "status", "--output=json", *connection))
    for number in (1, 2, 3):
        run(MANAGER, "agent", "--stop", "--config", f"agent{number}.toml")
    trim_logs(directory)
    excluded = (f"--exclude={pattern}" for pattern in ("*.tmp", "*.log", "*.sock"))
    with (output / f"{name}.tar.gz").open("xb") as archive:
        subprocess.run(["tar", "-cz", *excluded, "-C", ROOT, "hosts"], stdout=archive, check=True)


def record_tokens(output: Path) -> None:
    """Records the file in which a stopped member keeps a login, and the client's token."""
    enter("tokens")
    node = spawn("/srv/bin/etcd-node", "--name=n1", "--data-dir=data")
    wait_for("the node serves", lambda: etcdctl("put", "key", "value"))
    etcdctl("user", "add", "root:root-password")
    etcdctl("auth", "enable")
    url = "http://127.0.0.1:2379/v3/auth/authenticate"
    login = json.dumps({"name": "root", "password": "root-password"}).encode()
    with urllib.request.urlopen(url, login, timeout=30) as response:
        token = json.load(response)["token"]
    node.terminate()
    node.wait()
    (output / "tokens").mkdir()
    shutil.copy("data/member/kv/tokens", output / "tokens")
    (output / "tokens/root.token").write_text(token)


def record_endpoints(output: Path) -> None:
    """Backs up stock etcd by its endpoint: at revision 2, and encrypted at revision 3."""
    enter("endpoints")
    etcd = spawn("/srv/bin/etcd", "--name=n1", "--data-dir=data")
    wait_for("etcd serves", lambda: etcdctl("get", "key", "--write-out=json"))
    Path(shutil.copy(output / "backups/backup.key", ".")).chmod(0o600)
    create = (MANAGER, "backup", "create", "--endpoints=http://127.0.0.1:2379")
    for key, options in (("first", ()), ("second", ("--key-file=backup.key",))):
        etcdctl("put", key, "value")
        run(*create, "--to=backups", "--state-dir=state", *options)
    etcd.terminate()
    etcd.wait()
    shutil.copytree("backups", output / "backups/endpoints")
    shutil.copytree("state", output / "backups/endpoints-state")


def record_job(output: Path) -> None:
    """Runs a job with included files before and after a loss of data, and accepts the loss."""
    directory = enter("job")
    etcd = spawn("/srv/bin/etcd", "--name=n1", "--data-dir=data")
    wait_for("etcd serves", lambda: etcdctl("get", "key", "--write-out=json"))
    Path(shutil.copy(output / "backups/backup.key", ".")).chmod(0o600)
    Path("config").mkdir()
    Path("config/token").write_text("secret\n")
    create = (MANAGER, "backup", "create", "--endpoints=http://127.0.0.1:2379", "--to=backups")
    options = ["--job=hourly", f"--include={directory}/config"]
    options += ["--key-file=backup.key", "--state-dir=state"]
    for number in range(20):
        etcdctl("put", f"orders/{number}", "open")
    run(*create, *options)
    etcdctl("del", "orders/", "--prefix")
    after_loss = json.loads(run(*create, *options, "--output=json", expect=[1]))
    verify = (MANAGER, "backup", "verify", "--from=backups", "--offline-key=backup.key")
    run(*verify, "--accept-loss", after_loss["id"])
    etcd.terminate()
    etcd.wait()
    shutil.copytree("backups", output / "backups/job")


def record_limits(output: Path) -> None:
    """Restores a state far below an adopted cluster's revision, and applies the backups' limits."""
    directory = enter("limits")
    node = spawn("/srv/bin/etcd", "--name=n1", "--data-dir=low")
    wait_for("etcd serves", lambda: etcdctl("put", "key", "value"))
    etcdctl("snapshot", "save", "low.db")
    node.terminate()
    node.wait()
    member = ("--name=n1", f"--data-dir={directory}/high")
    bump = ("--for-etcd=3.4", "--bump-revision=5000000000000", "--mark-compacted")
    cluster = "--initial-cluster=n1=http://localhost:2380"
    run("/srv/bin/etcd-node", "restore", *member, *bump, cluster, "low.db")
    node = spawn("/srv/bin/etcd", *member)
    wait_for("etcd serves", lambda: etcdctl("put", "key", "later"))
    # The agent waits for the process to disappear when it stops the node.
    threading.Thread(target=node.wait, daemon=True).start()
    run(MANAGER, "adopt", "--name=shop")
    limits = 'fit-disk = true\nmax-local-bytes = "1GiB"\nmax-copy-bytes-per-second = "10MiB"\n'
    with Path("cluster.toml").open("a") as spec:
        spec.write(f'[backup]\nto = "backups"\n{limits}')
    run(MANAGER, "apply")
    wait_for(
        "the member record has the revision",
        lambda: any(b'"revision":5000' in it.read_bytes() for it in directory.glob("**/n1/stock")),
    )
    run(MANAGER, "restore", "--from-snapshot=low.db", "--confirm=shop")
    run(MANAGER, "stop", "--with-agent")
    save_with_log(next(directory.glob("**/control")), output / "control/limits")


def record_binary(output: Path) -> None:
    """Lets an agent store its etcd. A launcher for the real one keeps the copy small."""
    enter("binary")
    binary = ROOT / "bin/small-etcd"
    source = '#include <unistd.h>\nint main(int n, char **v) { return execv("/srv/bin/etcd", v); }'
    run("cc", "-s", "-Wl,-z,noseparate-code", "-xc", "-", "-o", str(binary), stdin=source)
    run(MANAGER, "backup", "keygen", "offline.key")
    recipient = re.findall("age1[a-z0-9]+", Path("offline.key").read_text())[0]
    run(MANAGER, "backup", "keygen", "backup.key")
    sections = f'[defaults]\nbinary = "{binary}"\n[backup]\nto = "backups"\ninclude-ca = true\n'
    single_host_spec("shop", f'{sections}key-file = "backup.key"\nrecipients = ["{recipient}"]\n')
    run(MANAGER, "apply")
    wait_for("the binary is stored", lambda: list(Path("backups").glob("*/binaries/*")))
    run(MANAGER, "stop", "--with-agent")
    stored = next(Path("backups").glob("*/binaries"))
    shutil.copytree(stored, output / "backups/binary" / stored.parent.name / stored.name)


def record_eject(output: Path) -> None:
    """Releases a member of stock etcd to a plain unit, which is installed but never started."""
    directory = enter("eject")
    single_host_spec("shop", '[defaults]\nbinary = "/srv/bin/etcd"\n')
    run(MANAGER, "apply")
    pid = status()["members"][0]["pid"]
    run(MANAGER, "eject", "--write=units")
    run(MANAGER, "pause")
    units = Path("/etc/systemd/system")
    units.mkdir(exist_ok=True)
    shutil.copy("units/127.0.0.1/etcd-shop-n1.service", units)
    wait_for("the cluster is released", lambda: run(MANAGER, "eject", "--release"))
    run(MANAGER, "stop", "--with-agent")
    os.kill(pid, signal.SIGKILL)
    save_with_log(directory / "data/agent/control", output / "control/ejected")


def record_single_host(output: Path) -> None:
    """Adopts and releases a stock etcd; restores a backup into a new cluster and destroys it."""
    directory = enter("single")
    etcd = spawn("/srv/bin/etcd", "--name=n1", f"--data-dir={directory}/stock")
    wait_for("etcd serves", lambda: etcdctl("put", "key", "value"))
    run(MANAGER, "adopt")
    run(MANAGER, "adopt", "--undo")
    run(MANAGER, "stop", "--with-agent")
    etcd.terminate()
    etcd.wait()
    save_with_log(next(directory.glob("**/control")), output / "control/adopted")

    directory = enter("restored")
    shutil.copy(ROOT / "plain/password", "password")
    single_host_spec("copy", '[auth]\nuser = "root"\npassword-file = "password"\n')
    run(MANAGER, "restore", "--from", "/srv/plain/backups", "--confirm", "copy")
    run(MANAGER, "destroy", "--confirm", "copy")
    run(MANAGER, "stop", "--with-agent")
    save_with_log(directory / "data/agent/control", output / "control/restored")


def address(host: int) -> str:
    """Returns the IP address of a host."""
    return f"10.0.34.{host}"


class Hosts:
    """A cluster on hosts 15 to 17, each a network namespace with an agent."""

    def __init__(self, name: str) -> None:
        self.directory = enter(name)
        self.agents: dict[int, subprocess.Popen[bytes]] = {}
        self.data_dirs = {host: f"data/n{host}" for host in (15, 16, 17)}
        self.incarnations = dict.fromkeys(self.data_dirs, 1)
        self.sections = {"supervise": 'backoff-min = "100ms"\nrestart-limit = 3'}
        for host in self.data_dirs:
            self.start_agent(host)

    def start_agent(self, host: int) -> None:
        """Starts the agent of a host."""
        config = self.directory / f"agent{host}.toml"
        config.write_text(
            f'[agent]\nhost = "{address(host)}"\nstate-dir = "{self.directory}/agent{host}"\n'
            f'insecure = true\n[allow]\nhooks = "{self.directory}"\n'
        )
        command = (MANAGER, "agent", "--config", str(config))
        self.agents[host] = spawn("ip", "netns", "exec", f"h{host}", *command)
        wait_for(f"agent {host} runs", (self.directory / f"agent{host}/agent.sock").exists)

    def power_off(self, host: int) -> None:
        """Kills every process of a host."""
        while pids := run("ip", "netns", "pids", f"h{host}").split():
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)
            self.agents[host].wait()
        (self.directory / f"agent{host}/agent.sock").unlink(missing_ok=True)

    def manager(self, *arguments: str, host: int = 15, expect: Iterable[int] = (0,)) -> str:
        """Runs a command against the agent of a host."""
        return run(MANAGER, *arguments, "--agent", f"{address(host)}:2378", expect=expect)

    def status(self, host: int = 15) -> Any:
        """Returns the parsed output of `status`."""
        return json.loads(self.manager("status", "--output=json", host=host, expect=range(10)))

    def write_spec(self) -> None:
        """Writes cluster.toml from the current settings."""
        text = '[cluster]\nname = "shop"\n'
        text += "".join(f"[{name}]\n{keys}\n" for name, keys in self.sections.items())
        for host, data_dir in self.data_dirs.items():
            text += f'[[node]]\nname = "n{host}"\nhost = "{address(host)}"\n'
            text += f'data-dir = "{data_dir}"\nincarnation = {self.incarnations[host]}\n'
        Path("cluster.toml").write_text(text)

    def apply(self, *arguments: str, expect: Iterable[int] = (0,)) -> None:
        """Writes the spec and applies it."""
        self.write_spec()
        self.manager("apply", *arguments, expect=expect)

    def await_event(self, text: str, host: int = 15) -> None:
        """Waits until `events` prints the text."""
        wait_for(f"the events show '{text}'", lambda: text in self.manager("events", host=host))

    def await_converged(self, host: int = 15) -> None:
        """Waits until the cluster matches its spec."""
        wait_for("the cluster has converged", lambda: self.status(host)["converged"])

    def lose_data(self, host: int) -> None:
        """Restarts a host without its data directory."""
        self.power_off(host)
        shutil.rmtree(self.data_dirs[host])
        self.start_agent(host)


def change_settings(hosts: Hosts) -> None:
    """Triggers every outcome of a trial and of a goal."""
    hosts.sections["defaults.flags"] = "snapshot-count = 5000"
    hosts.apply("--deadline=1ms", expect=[6])
    hosts.apply()
    hosts.sections["defaults.flags"] += '\nlisten-metrics-urls = "http://10.0.34.99:2381"'
    hosts.apply(expect=[1])
    hosts.sections["defaults.flags"] = "snapshot-count = 6000"
    hosts.sections["update"] = 'soak = "10m"'
    hosts.write_spec()
    interrupted = spawn(MANAGER, "apply", "--agent", f"{address(15)}:2378")
    wait_for("a trial runs", lambda: hosts.status()["trials"])
    interrupted.send_signal(signal.SIGINT)
    interrupted.wait()
    del hosts.sections["update"]
    hosts.sections["defaults.flags"] = "snapshot-count = 5000"
    hosts.apply()
    hosts.manager("restart", "n16")
    hosts.manager("stop", "n17")
    hosts.manager("restart", "n16", "--timeout=5s", expect=[1, 5])
    hosts.manager("start", "n17")
    hosts.manager("pause", "--reason", "maintenance")
    hosts.sections["space"] = "defrag-percent = 50"
    hosts.apply(expect=[6])
    hosts.manager("resume")
    hosts.await_converged()
    del hosts.sections["space"]
    hosts.power_off(17)
    hosts.sections["defaults.flags"] = "snapshot-count = 7000"
    hosts.apply("--timeout=5s", expect=[1, 6])
    hosts.start_agent(17)
    hosts.await_converged()


def replace_member(hosts: Hosts) -> None:
    """Replaces a member, then records an outdated spec during a pause, which is refused later."""
    hosts.incarnations[17] = 2
    hosts.apply()
    hosts.manager("pause")
    hosts.incarnations[17] = 1
    hosts.apply(expect=[6])
    hosts.manager("resume")
    hosts.apply(expect=[5])
    hosts.incarnations[17] = 2
    hosts.apply()


def move_data(hosts: Hosts) -> None:
    """Moves a data directory, after an attempt during which a hook occupies the destination."""
    hook = hosts.directory / "occupy"
    hook.write_text(f"#!/bin/sh\nmkdir -p {hosts.directory}/moved/n17/occupied\n")
    hook.chmod(0o755)
    hosts.data_dirs[17] = "moved/n17"
    hosts.sections["hooks"] = 'before = "occupy"'
    hosts.apply(expect=[1])
    shutil.rmtree("moved")
    del hosts.sections["hooks"]
    hosts.apply()


def recover(hosts: Hosts) -> None:
    """Replaces one member automatically, then recovers from the loss of a disk and a host."""
    hosts.sections["recovery"] = 'mode = "auto"\nafter = "2s"'
    hosts.apply()
    hosts.lose_data(16)
    wait_for("the member is replaced", lambda: list(Path("data").glob("n16/member")))
    hosts.await_converged()
    hosts.sections["recovery"] = 'mode = "ask"'
    hosts.apply()
    hosts.lose_data(16)
    hosts.power_off(17)
    command = ("recover", "--yes", "--accept-loss=any")
    # A directory in place of the image makes the first attempt abort.
    obstacle = Path("data/n15.e2.image/occupied")
    obstacle.mkdir(parents=True)
    wait_for(
        "the first attempt is aborted",
        lambda: re.search(
            "no image|cannot create the recovered database",
            hosts.manager(*command, expect=[1]) + hosts.manager("report"),
        ),
    )
    shutil.rmtree(obstacle.parent)
    hosts.manager(*command, expect=[6])
    hosts.start_agent(17)
    hosts.await_converged()


def back_up(hosts: Hosts) -> None:
    """Takes a backup, finds it damaged, fails to take the next, and turns encryption on."""
    hosts.sections["backup"] = 'to = "backups"\ndeltas = false'
    hosts.apply()
    hosts.await_event("is verified")
    next(Path("backups").glob("*/*.db.zst")).write_bytes(b"damaged")
    hosts.manager("backup", "verify", expect=[1, 5])
    Path("backups").rename("unmounted")
    hosts.sections["backup"] += '\nevery = "2s"'
    hosts.apply()
    hosts.await_event("a backup failed")
    hosts.sections["backup"] = 'to = "backups"\ndeltas = false'
    hosts.apply()
    Path("unmounted").rename("backups")
    run(MANAGER, "backup", "keygen", "backup.key")
    hosts.sections["backup"] += '\nkey-file = "backup.key"'
    hosts.apply()
    hosts.manager("backup", "create")


def record_three_hosts(output: Path) -> None:
    """Records the control log of host 15, its snapshot, and the records of its node."""
    hosts = Hosts("three")
    hosts.apply()

    def add_entries() -> None:
        hosts.manager("pause")
        hosts.manager("resume")

    # A snapshot is written after 1,000 entries and keeps only the latest events, so pad first.
    for _ in range(270):
        add_entries()
    change_settings(hosts)
    replace_member(hosts)
    move_data(hosts)
    with saving_versions(next(Path("agent15-records").glob("*/n15/fence")), output / "transient"):
        recover(hosts)
    back_up(hosts)
    snapshots = hosts.directory / "agent15/control/snap"
    if any(snapshots.glob("*.snap")):
        raise RuntimeError("the snapshot was written before the scenario ended: pad less")
    while not any(snapshots.glob("*.snap")):
        add_entries()
    for host in hosts.agents:
        hosts.power_off(host)
    save_with_log(snapshots.parent, output / "control/three-hosts")
    shutil.copytree("agent15-records", output / "records", ignore=shutil.ignore_patterns("lock"))


def record_split(output: Path) -> None:
    """Lets host 15 continue alone during a partition, then keeps the other side."""
    hosts = Hosts("split")
    hosts.apply()

    def partition(verb: str) -> None:
        for host in (16, 17):
            run("ip", "-n", "h15", "route", verb, "blackhole", address(host))
            run("ip", "route", verb, "blackhole", address(host))

    partition("add")
    lost = ("--yes", "--confirm-lost", address(16), "--confirm-lost", address(17))
    with saving_versions(Path("agent15/control/given-up"), output / "transient"):
        wait_for(
            "host 15 forms its own group",
            lambda: re.search(
                "begins the next group|starts a new control group",
                hosts.manager("control", "recover", "--yes", "--lost", address(16), address(17)),
            ),
        )
    hosts.manager("recover", "--accept-loss=any", *lost)
    partition("del")
    findings = [Path(f"agent{host}/control/superseded") for host in (16, 17)]
    wait_for(
        "hosts 16 and 17 have found the later cluster",
        lambda: all(file.exists() and '"epoch":2' in file.read_text() for file in findings),
    )
    for host in hosts.agents:
        hosts.power_off(host)
    save_with_log(Path("agent15/control"), output / "control/split-later")
    for host in (16, 17):
        hosts.start_agent(host)
    log = next(Path("agent16/control/wal").glob("*.wal"))
    wait_for("the epoch is recorded as used", lambda: b"epoch-used" in log.read_bytes())
    for host in (16, 17):
        hosts.power_off(host)
    save_with_log(Path("agent16/control"), output / "control/split-earlier")


def on_host(host: int, *command: str) -> tuple[str, ...]:
    """Wraps a command so that it runs with a host's own network and directories."""
    mounts = ""
    for directory in ("/etc/etcd-manager", "/var/lib", "/var/backups"):
        own = Path(f"/srv/production/h{host}{directory}")
        own.mkdir(parents=True, exist_ok=True)
        mounts += f"mount --bind {own} {directory} && "
    return ("ip", "netns", "exec", f"h{host}", "sh", "-c", f'{mounts}exec "$@"', "sh", *command)


def hang_node() -> None:
    """Applies the keys of entry version 18, and freezes a node until its agent restarts it."""
    spec = Path("cluster.toml")
    timers = 'restart-hung-after = "5s"\nstop-timeout = "5s"'
    text = re.sub("(?m)^restart-hung-after.*", timers, spec.read_text())
    text = text.replace("[tls]\n", '[tls]\nextra-names = ["etcd.example.com"]\n')
    text += '[apply]\nprotect = true\n[[role]]\nname = "team@example.com"\nread = ["/team/"]\n'
    spec.write_text(text)
    run(MANAGER, "apply")
    wait_for("the cluster has converged", lambda: status()["converged"])
    pid = status()["members"][1]["pid"]
    os.kill(pid, signal.SIGSTOP)
    wait_for("the hung node is stopped", lambda: not Path(f"/proc/{pid}").exists())
    wait_for("the node serves again", lambda: status()["quorum"]["healthy"] == 3)


def operate(control: Path, target: Path) -> None:
    """Adds and revokes users, restores, defragments, drains a host and removes it."""
    run(MANAGER, "user", "add", "app", "--prefix", "/app/")
    for name, kind in (("viewer", "reader"), ("former", "operator")):
        run(MANAGER, "pki", "issue", name, "--for", kind)
    shutil.copytree("pki/people/former", target / "revoked-operator", ignore=NOT_RECORDED)
    run(MANAGER, "pki", "revoke", "former", "--yes")
    files = (("cacert", "ca.pem"), ("cert", "client.pem"), ("key", "client-key.pem"))
    viewer = (f"--{option}=pki/people/viewer/{file}" for option, file in files)
    run(MANAGER, "pause", "--agent", address(15), *viewer, expect=range(1, 11))
    run(MANAGER, "ctl", "put", "key", "value")
    run(MANAGER, "backup", "create")
    run(MANAGER, "ctl", "put", "key", "mistake")
    run(MANAGER, "restore", "--confirm", "prod", "--revision", "2")
    run(MANAGER, "defrag")
    spec = Path("cluster.toml")
    spec.write_text(spec.read_text().replace('name = "n1"\n', 'name = "n1"\nleader = "prefer"\n'))
    run(MANAGER, "apply")
    hang_node()
    run(MANAGER, "drain", address(17), "--reason", "new disk")
    # The audit logs are copied before the padding makes them large.
    for host in (15, 16, 17):
        shutil.copytree(f"h{host}/var/lib/etcd-manager/agent/audit", target / f"audit/h{host}")
    shutil.copytree(ROOT / ".config/etcd-manager/audit", target / "audit/workstation")
    while not any((control / "snap").glob("*.snap")):
        run(MANAGER, "pause")
        run(MANAGER, "resume")
    run(MANAGER, "undrain", address(17))
    shutil.copytree("h17/etc/etcd-manager/pki/hosts/10.0.34.17", target / "removed-host")
    run(MANAGER, "member", "remove", "n3", "--yes")
    wait_for(
        "host 17 is revoked",
        lambda: "revoked the certificates of 10.0.34.17" in run(MANAGER, "events"),
    )
    run(MANAGER, "backup", "create")
    wait_for("the rebuild kit is current", lambda: status()["backup"]["rebuild"]["ready"])


def initialize(hosts: Iterable[int]) -> Path:
    """Runs `init` for these hosts, and returns the directory of the off-host backups."""
    enter("production")
    # `join` creates the user etcd.
    layers = [ROOT / "etc-upper", ROOT / "etc-work"]
    for layer in layers:
        layer.mkdir()
    options = f"lowerdir=/etc,upperdir={layers[0]},workdir={layers[1]}"
    run("mount", "-t", "overlay", "overlay", "-o", options, "/etc")
    Path("/etc/etcd-manager").mkdir(exist_ok=True)
    off_host = ROOT / "off-host"
    off_host.mkdir()
    run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", str(off_host))
    run(MANAGER, "init", "prod", *map(address, hosts), "--auth", "--backup-to", str(off_host))
    return off_host


def form(hosts: Iterable[int]) -> Path:
    """Joins the hosts and creates the cluster. Returns the first host's control directory."""
    for host in hosts:
        token = f"pki/tokens/{address(host)}.token"
        run(*on_host(host, MANAGER, "join", "--no-start", "--token-file", token))
        spawn(*on_host(host, MANAGER, "agent", "--config", "/etc/etcd-manager/agent.toml"))
        wait_for(f"agent {host} runs", partial(agent_listens, host))
    run(MANAGER, "apply")
    return Path("h15/var/lib/etcd-manager/agent/control")


def record_choices(output: Path) -> None:
    """Records a spec that states nothing about TLS, backups or the loss that it accepts."""
    directory = enter("choices")
    node = f'[[node]]\nname = "n1"\nhost = "{address(100)}"\n'
    Path("cluster.toml").write_text(f'[cluster]\nname = "shop"\n[recovery]\nmode = "auto"\n{node}')
    run(MANAGER, "apply")
    run(MANAGER, "stop", "--with-agent")
    save_with_log(next(directory.glob("**/control")), output / "control/choices")


def record_offboard(output: Path) -> None:
    """Records an `offboard` that waits for the operator."""
    initialize([15])
    control = form([15])
    run(MANAGER, "pki", "issue", "former", "--for", "operator")
    run(MANAGER, "offboard", "former", "--offline-key=offline.key", "--yes", expect=[6])
    run(*on_host(15, MANAGER, "agent", "--stop", "--config", "/etc/etcd-manager/agent.toml"))
    save_with_log(control, output / "control/offboard")
    shutil.copy("pki/offboarding.json", output)


def record_production(output: Path) -> None:
    """Records a cluster from `init` and `join`, with authentication and off-host backups."""
    target, hosts = output / "production", (15, 16, 17)
    off_host = initialize(hosts)
    shutil.copytree("pki", target / "pki-after-init", ignore=NOT_RECORDED)
    shutil.copy("cluster.toml", target)
    control = form(hosts)
    operate(control, target)
    for host in hosts:
        run(*on_host(host, MANAGER, "agent", "--stop", "--config", "/etc/etcd-manager/agent.toml"))
    save_with_log(control, output / "control/production")
    shutil.copytree("pki", target / "pki", ignore=NOT_RECORDED)
    shutil.copytree("h15/etc/etcd-manager", target / "host", ignore=NOT_RECORDED)
    shutil.copy(ROOT / ".config/etcd-manager/contexts.toml", target)
    shutil.copy("offline.key", target)
    kit = next(off_host.glob("*/rebuild.json.age"))
    shutil.copytree(kit.parent / "kits", target / "off-host" / kit.parent.name / "kits")
    backup = max(kit.parent.glob("*.verified.json")).name.split(".")[0]
    for file in (kit, *kit.parent.glob(f"{backup}.*")):
        shutil.copy(file, target / "off-host" / kit.parent.name)


SCENARIOS: dict[str, Callable[[Path], None]] = {
    "backups": record_backups,
    "single-host": record_single_host,
    "split": record_split,
    "three-hosts": record_three_hosts,
    "v2-backups": record_v2_backups,
    "stock": record_stock,
    "store": record_store,
    "tokens": record_tokens,
    "endpoints": record_endpoints,
    "job": record_job,
    "limits": record_limits,
    "binary": record_binary,
    "eject": record_eject,
    "choices": record_choices,
    "offboard": record_offboard,
    "production": record_production,
    "v2-entries": record_v2_entries,
    "deep-txn": record_deep_txn,
    "writers": record_writers,
    "hosts": partial(record_hosts, name="hosts", is_stock=False),
    "stock-hosts": partial(record_hosts, name="stock-hosts", is_stock=True),
}


def prepare(programs: Path, etcd: Path) -> None:
    """Sets up the private file systems and the network."""
    socket.sethostname("localhost")
    # Adoption looks for init scripts and units, and must not find those of this machine.
    for directory in ("/srv", "/run", "/etc/init.d", "/etc/systemd"):
        if Path(directory).is_dir():
            run("mount", "-t", "tmpfs", "tmpfs", directory)
    (ROOT / "bin").mkdir()
    for program in ("etcd-manager", "etcd-node"):
        shutil.copy(programs / program, ROOT / "bin")
    for program in ("etcd", "etcdctl"):
        shutil.copy(etcd / program, ROOT / "bin")
    commands = ["link set lo up", "link add br0 type bridge", "link set br0 up"]
    commands.append(f"addr add {address(100)}/24 dev br0")
    for host in (15, 16, 17):
        commands += [
            f"netns add h{host}",
            f"link add v{host} type veth peer name eth0 netns h{host}",
            f"link set v{host} master br0 up",
            f"-n h{host} addr add {address(host)}/24 dev eth0",
            f"-n h{host} link set eth0 up",
            f"-n h{host} link set lo up",
        ]
    for command in commands:
        run("ip", *command.split())


def main() -> None:
    """Enters the namespaces and records the scenarios."""
    is_isolated = sys.argv[1:2] == ["--isolated"] and os.getpid() == 1
    arguments = sys.argv[2:] if is_isolated else sys.argv[1:]
    if len(arguments) < 4 or not set(arguments[3:]) <= set(SCENARIOS):
        sys.exit(__doc__)
    programs, etcd, output = (Path(argument).resolve() for argument in arguments[:3])
    if not is_isolated:
        unshare = ["unshare", "--mount", "--net", "--pid", "--uts", "--kill-child", "--mount-proc"]
        command = [*unshare, sys.executable, __file__, "--isolated", *arguments]
        os.execvpe("unshare", command, {"PATH": "/usr/sbin:/sbin:/usr/bin:/bin", "HOME": "/srv"})
    output.mkdir(parents=True, exist_ok=True)
    prepare(programs, etcd)
    for scenario in arguments[3:]:
        SCENARIOS[scenario](output)


if __name__ == "__main__":
    try:
        main()
    except (RuntimeError, TimeoutError):
        logs = map(str, ROOT.glob("**/*.log"))
        print(run("tail", "-v", "-n20", *logs, expect=[0, 1]), file=sys.stderr)
        raise
