"""Runs concurrent calls and watches on one connection of the asyncio client `aetcd`. argv[1] is the endpoint."""
import asyncio
import json
import sys

import aetcd


def say(what, *values):
    plain = [v.decode("latin-1") if isinstance(v, bytes) else v for v in values]
    print(json.dumps([what, *plain]), flush=True)


async def collect(watch, count):
    seen = []
    async for event in watch:
        seen.append([str(event.kind), event.kv.key.decode(), event.kv.value.decode(), event.kv.mod_revision])
        if len(seen) == count:
            await watch.cancel()
    return seen


async def main():
    host, port = sys.argv[1].rsplit(":", 1)
    async with aetcd.Client(host=host, port=int(port), timeout=20) as client:
        start = (await client.put(b"first", b"x")).header.revision
        watches = [await client.watch_prefix(b"w/%d/" % n, start_revision=start) for n in range(10)]
        gathered = [asyncio.create_task(collect(watch, 20)) for watch in watches]
        for at in range(20):
            await asyncio.gather(*(client.put(b"w/%d/%d" % (n, at), b"%d" % at) for n in range(10)))
        for n, task in enumerate(gathered):
            seen = await asyncio.wait_for(task, 20)
            revisions = [event[3] for event in seen]
            say("watch", n, [event[:3] for event in seen], revisions == sorted(revisions))
        read = await client.get_prefix(b"w/3/", sort_order="descend", sort_target="mod")
        say("range", [kv.value.decode() for kv in read])
        leases = await asyncio.gather(*(client.lease(60) for _ in range(20)))
        say("leases", len({lease.id for lease in leases}), {lease.ttl for lease in leases} == {60})
        await asyncio.gather(*(client.put(b"l/%d" % n, b"x", lease=lease) for n, lease in enumerate(leases)))
        await asyncio.gather(*(lease.revoke() for lease in leases))
        say("gone", [kv.key.decode() for kv in await client.get_prefix(b"l/")])
        async with client.lock(b"mutex", ttl=30) as lock:
            say("lock", await lock.is_acquired())
        done, answers = await client.transaction(
            compare=[client.transactions.version(b"w/0/0") == 1],
            success=[client.transactions.delete(b"w/0/0"), client.transactions.get(b"w/0/1")],
            failure=[],
        )
        say("txn", done, len(answers))
        say("members", [[len(member.peer_urls), member.name] async for member in client.members()])
        try:
            await client.compact(10**9)
        except Exception as error:
            say("compact the future", type(error).__name__, str(error))


asyncio.run(main())
