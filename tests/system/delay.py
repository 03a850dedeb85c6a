"""Delays Ethernet frames between pairs of TAP devices, for kernels without netem.

Usage, in the devices' network namespace: delay.py FILE A:B...

FILE holds the delay in milliseconds, and is read again every second.
"""

import collections
import fcntl
import os
import pathlib
import select
import struct
import sys
import time

TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000


def attach(name):
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return device


def main():
    other_end = {}
    for pair in sys.argv[2:]:
        a, b = map(attach, pair.split(":"))
        other_end.update({a: b, b: a})
    queue, reload_at = collections.deque(), 0
    while True:
        now = time.monotonic()
        if now >= reload_at:
            delay, reload_at = int(pathlib.Path(sys.argv[1]).read_text()) / 1000, now + 1
        while queue and queue[0][0] <= now:
            _, device, frame = queue.popleft()
            os.write(device, frame)
        for device in select.select(list(other_end), [], [], queue[0][0] - now if queue else 1)[0]:
            queue.append((time.monotonic() + delay, other_end[device], os.read(device, 65536)))


main()
