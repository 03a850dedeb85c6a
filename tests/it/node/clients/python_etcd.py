"""Exercises API v2 with the Python client `python-etcd`, which Patroni uses. argv[1] is the endpoint."""
import json
import sys
import threading
import time

import etcd

host, port = sys.argv[1].rsplit(":", 1)
client = etcd.Client(host=host, port=int(port), read_timeout=20, allow_reconnect=True)


def plain(value):
    if not isinstance(value, etcd.EtcdResult):
        return value
    leaves = sorted((leaf.key or "", leaf.value or "") for leaf in value.leaves)
    previous = getattr(value, "_prev_node", None)
    return [value.action, value.key, value.value, value.dir, value.newKey, value.ttl and value.ttl > 0,
            value.modifiedIndex, value.createdIndex, value.etcd_index, leaves, previous and previous.value]


def say(what, *values):
    print(json.dumps([what, *map(plain, values)], sort_keys=True), flush=True)


def fails(what, call):
    try:
        say(what, "no error", call())
    except etcd.EtcdException as error:
        say(what, type(error).__name__, error.payload)


# Setting the cluster version takes an index too.
while json.loads(client.api_execute("/version", "GET").data)["etcdcluster"] == "not_decided":
    time.sleep(0.1)

first = client.write("/service/leader", "one", ttl=100, prevExist=False)
say("acquire", first)
fails("acquire again", lambda: client.write("/service/leader", "two", ttl=100, prevExist=False))
say("renew", client.write("/service/leader", "one", ttl=100, prevValue="one"))
fails("renew as another", lambda: client.test_and_set("/service/leader", "two", "two"))
say("refresh", client.refresh("/service/leader", 200))
say("read", client.read("/service/leader"), client.read("/service/leader", quorum=True))
member = client.write("/service/members/a", json.dumps({"url": "http://a/?x=1&y=<é>"}))
member.value += " "
say("update", client.update(member))
fails("stale update", lambda: client.update(member))
say("hidden", client.write("/service/_secret", "s"), client.read("/service/_secret"))
say("tree", client.read("/service", recursive=True))
say("contains", "/service/leader" in client, "/none" in client)
say("directory", client.write("/queue", None, dir=True))
say("append", client.write("/queue", "1", append=True), client.write("/queue", "2", append=True))
say("order", [leaf.value for leaf in client.read("/queue", sorted=True).leaves])
fails("missing", lambda: client.read("/none"))
fails("not a file", lambda: client.write("/queue", "x"))
fails("not a directory", lambda: client.write("/service/leader/x", "x"))
fails("not empty", lambda: client.delete("/queue", dir=True))
fails("root", lambda: client.delete("/", recursive=True))
say("history", client.watch("/service", index=first.modifiedIndex + 1, recursive=True))
fails("timeout", lambda: client.watch("/none", timeout=0.3))

short = client.write("/short", "1", ttl=1)
expired = client.watch("/short", index=short.modifiedIndex + 1)
say("expiry", expired.action, expired.key, expired.modifiedIndex)
events = client.eternal_watch("/events", index=expired.modifiedIndex + 1, recursive=True)
writer = threading.Thread(target=lambda: [client.write(f"/events/{n}", n) for n in range(3)])
writer.start()
say("events", [(event.key, event.value) for event, _ in zip(events, range(2), strict=False)])
writer.join()

holder, waiter = etcd.Lock(client, "job"), etcd.Lock(client, "job")
say("lock", holder.acquire(lock_ttl=100), waiter.acquire(blocking=False), holder.is_acquired)
holder.release()
say("next lock", waiter.acquire(timeout=20), waiter.is_acquired)
waiter.release()

say("release", client.delete("/service/leader", prevValue="one"))
say("pop", client.pop("/service/_secret").value)
say("delete", client.delete("/service", recursive=True))
say("machines", client.machines == [f"http://{sys.argv[1]}"])
say("leader", client.leader["name"], list(client.members) == [client.leader["id"]])
say("stats", client.stats["state"], client.leader_stats["followers"], client.store_stats["expireCount"])
say("versions", client.cluster_version)
