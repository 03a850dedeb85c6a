"""Exercises the JSON gateway with the Python client `etcd3gw`. argv[1] is the endpoint, and argv[2] the API path."""
import json
import sys

import etcd3gw
from etcd3gw.exceptions import Etcd3Exception

host, port = sys.argv[1].rsplit(":", 1)
client = etcd3gw.client(host=host, port=int(port), timeout=20, api_path=f"/{sys.argv[2]}/")


def plain(value):
    if isinstance(value, (list, tuple)):
        return [plain(item) for item in value]
    return value.decode("latin-1") if isinstance(value, bytes) else value


def say(what, *values):
    print(json.dumps([what, *map(plain, values)], sort_keys=True), flush=True)


def fails(what, call):
    try:
        say(what, "no error", call())
    except Etcd3Exception as error:
        say(what, type(error).__name__, str(getattr(error, "detail_text", None)))


def key_values(answers):
    return [[value, {name: meta[name] for name in meta}] for value, meta in answers]


say("put", client.put("k/1", "one"), client.put("k/2", "two"), client.put("k/3", b"\x00\xff binary"))
say("get", client.get("k/1"), client.get("k/3"), client.get("k/none"))
value, meta = client.get("k/1", metadata=True)[0]
say("metadata", value, {n: v if isinstance(v, str) else v.decode() for n, v in meta.items()})
say("prefix", [value for value, _ in client.get_prefix("k/", sort_order="descend", sort_target="key")])
say("limit", [value for value in client.get("k/", range_end="k0", limit=2)])
say("create", client.create("k/4", "four"), client.create("k/4", "again"))
say("replace", client.replace("k/4", "four", "vier"), client.replace("k/4", "four", "fyra"))
say("txn", sorted(client.transaction({
    "compare": [{"key": "ay8x", "result": "GREATER", "target": "VERSION", "version": 0}],
    "success": [{"requestPut": {"key": "ay81", "value": "Zg=="}}, {"request_range": {"key": "ay8x"}}],
    "failure": [],
}).keys()))
say("delete", client.delete("k/4"), client.delete("k/4"), client.delete_prefix("k/5"))
lease = client.lease(ttl=60)
client.put("l/1", "a", lease=lease)
say("lease", 50 < lease.ttl() <= 60, lease.keys(), lease.refresh(), lease.revoke())
say("gone", client.get("l/1"), lease.ttl())
events, cancel = client.watch_prefix("w/", prev_kv=True)
client.put("w/1", "a")
client.put("w/1", "b")
client.delete("w/1")
for event in (next(events) for _ in range(3)):
    say("event", sorted(event), event.get("type"), event["kv"]["key"], event["kv"].get("value"))
cancel()
lock = client.lock("mutex", ttl=30)
say("lock", lock.acquire(), lock.is_acquired(), client.lock("mutex").acquire(), lock.release(), lock.is_acquired())
ADDED_IN_3_6 = {"storageVersion", "dbSizeQuota", "downgradeInfo"}
say("status", sorted(set(client.status()) - ADDED_IN_3_6), sorted(client.members()[0]))


def post(path, body):
    answer = client.session.post(client.get_url(path), json=body)
    is_json = answer.headers["content-type"].startswith("application/json")
    text = answer.json() if is_json else answer.text
    if isinstance(text, dict):
        text.pop("header", None)
    say(path, body, answer.status_code, answer.headers["content-type"], text)


post("/kv/range", {"key": "ay8x", "count_only": True})
post("/kv/range", {"key": ""})
post("/kv/range", {"key": "not base64!"})
post("/kv/range", {"no": "such field"})
post("/kv/put", {"key": "bA==", "lease": "4711"})
post("/kv/compaction", {"revision": "100000"})
post("/lease/revoke", {"ID": "4711"})
post("/lease/timetolive", {"ID": 4711, "keys": True})
post("/auth/status", {})
post("/auth/authenticate", {"name": "nobody", "password": "x"})
post("/auth/user/list", {})
post("/kv/nothing", {})
