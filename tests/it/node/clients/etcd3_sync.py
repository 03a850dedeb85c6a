"""Exercises the Python client `etcd3`, and prints one line of JSON per result. argv[1] is the endpoint."""
import io
import json
import sys
import threading

import etcd3
import grpc

host, port = sys.argv[1].rsplit(":", 1)
client = etcd3.client(host=host, port=int(port), timeout=20)


def say(what, *values):
    plain = [v.decode("latin-1") if isinstance(v, bytes) else v for v in values]
    print(json.dumps([what, *plain]), flush=True)


def fails(what, call):
    try:
        call()
        say(what, "no error")
    except grpc.RpcError as error:
        say(what, error.code().name, error.details())
    except Exception as error:
        cause = getattr(error, "__cause__", None)
        detail = cause.details() if isinstance(cause, grpc.RpcError) else None
        say(what, type(error).__name__, detail)


def pairs(answers):
    return [[value.decode(), meta.key.decode(), meta.version, meta.mod_revision] for value, meta in answers]


say("put", client.put("k/1", "one").header.revision)
say("put with prev", client.put("k/1", "uno", prev_kv=True).prev_kv.value)
client.put("k/2", "two")
client.put("k/3", b"\x00\xff binary")
value, meta = client.get("k/1")
say("get", value, meta.version, meta.create_revision, meta.mod_revision)
say("get of nothing", client.get("k/nothing")[0])
say("serializable", client.get("k/2", serializable=True)[0])
say("prefix", [[v.decode("latin-1"), m.key.decode()] for v, m in client.get_prefix("k/", sort_order="descend", sort_target="mod")])
say("range", pairs(client.get_range("k/1", "k/3")))
say("keys only", [m.key.decode() for _, m in client.get_prefix("k/", keys_only=True)])
say("put if not exists", client.put_if_not_exists("k/4", "four"), client.put_if_not_exists("k/4", "again"))
say("replace", client.replace("k/4", "four", "vier"), client.replace("k/4", "four", "fyra"))
t = client.transactions
done, answers = client.transaction(
    compare=[t.value("k/4") == "vier", t.version("k/1") > 1, t.mod("k/2") < 100, t.create("k/9") == 0],
    success=[t.put("k/5", "five"), t.get("k/1"), t.delete("k/3")],
    failure=[t.get("k/2")],
)
say("txn", done, len(answers), pairs(answers[1]))
done, answers = client.transaction(compare=[t.version("k/1") == 0], success=[], failure=[t.get("k/2")])
say("txn, else", done, pairs(answers[0]))
say("delete", client.delete("k/5"), client.delete("k/5"))
say("delete prefix", client.delete_prefix("k/2").deleted)

lease = client.lease(60)
client.put("l/1", "a", lease=lease)
client.put("l/2", "b", lease=lease)
say("lease", lease.granted_ttl, 50 < lease.remaining_ttl <= 60, sorted(k.decode() for k in lease.keys))
say("refresh", [answer.TTL for answer in lease.refresh()])
lease.revoke()
say("revoked", client.get("l/1")[0], client.get_lease_info(lease.id).TTL)
fails("revoke again", lease.revoke)
fails("put with no such lease", lambda: client.put("l/3", "c", lease=4711))

events, cancel = client.watch_prefix("w/", prev_kv=True)
first = client.put("w/1", "a").header.revision
client.put("w/1", "b")
client.put("elsewhere", "x")
client.delete("w/1")
for event in (next(events) for _ in range(3)):
    say("event", type(event).__name__, event.key, event.value, event.prev_value, event.mod_revision, event.version)
cancel()
events, cancel = client.watch("w/1", start_revision=first)
say("from the past", [[type(e).__name__, e.mod_revision] for e in (next(events) for _ in range(3))])
cancel()
arrived = threading.Event()
number = client.add_watch_callback("w/2", lambda answer: arrived.set())
client.put("w/2", "c")
say("callback", arrived.wait(20))
client.cancel_watch(number)

with client.lock("mutex", ttl=30) as lock:
    say("lock", lock.is_acquired())
say("released", lock.is_acquired())

before = client.put("k/1", "last").header.revision
client.compact(before, physical=True)
fails("compact again", lambda: client.compact(before))
fails("compact the future", lambda: client.compact(before + 1000))
events, cancel = client.watch("k/1", start_revision=1)
fails("watch what is compacted", lambda: next(events))
status = client.status()
say("status", status.leader is not None, status.db_size > 0, status.raft_term > 0)
say("members", [[m.name, len(m.peer_urls), len(m.client_urls)] for m in client.members])
say("hash", client.hash() > 0)
client.defragment()
say("alarms", list(client.list_alarms()))
raised = client.create_alarm(member_id=1)
say("alarm", [[a.alarm_type, a.member_id] for a in raised])
fails("put under it", lambda: client.put("k/1", "x"))
say("disarmed", len(client.disarm_alarm(member_id=1)))
say("put after it", client.put("k/1", "y") is not None)
backup = io.BytesIO()
client.snapshot(backup)
say("snapshot", len(backup.getvalue()) % 512, len(backup.getvalue()) > 16384)
client.close()
