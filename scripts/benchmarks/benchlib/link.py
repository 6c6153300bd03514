"""A network namespace for mounts, joined to the servers by a link that delays and counts packets. It needs no netem."""

import fcntl
import json
import os
import socket
import statistics
import struct
from pathlib import Path

from .probes import seconds
from .sandbox import HOST, Failure, Scope

NAMESPACE, MOUNTS_HOST = "mounts", "10.0.0.2"
SERVERS_END, MOUNTS_END = "to-mounts", "to-servers"
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
# As with segmentation offload, most messages are one packet.
MTU = 60_000
# What forwarding adds to each direction by itself.
FORWARDING_NS = 50_000


def open_tun(scope: Scope, name: str) -> int:
    try:
        device = os.open("/dev/net/tun", os.O_RDWR)
    except OSError as error:
        raise Failure(f"the delayed link needs the kernel module tun: {error}") from error
    scope.callback(os.close, device)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    return device


class Link:
    """Servers are not delayed among themselves."""

    # Runs a command on the mounts' side. `ip netns exec` would hide its mounts.
    enter = ("nsenter", f"--net=/run/netns/{NAMESPACE}")

    def __init__(self, scope: Scope, round_trip_ms: float) -> None:
        self.scope = scope
        near, far = open_tun(scope, SERVERS_END), open_tun(scope, MOUNTS_END)
        scope.run("ip", "netns", "add", NAMESPACE)
        scope.run("ip", "link", "set", MOUNTS_END, "netns", NAMESPACE)
        scope.run(*self.enter, "ip", "link", "set", "lo", "up")
        for ip, end, own, other in ((["ip"], SERVERS_END, HOST, MOUNTS_HOST), ([*self.enter, "ip"], MOUNTS_END, MOUNTS_HOST, HOST)):
            scope.run(*ip, "address", "add", own, "peer", other, "dev", end)
            scope.run(*ip, "link", "set", end, "mtu", str(MTU), "up")
        scope.run("gcc", "-O2", "-o", scope.dir / "delay", Path(__file__).with_name("delay.c"))
        delay_ns = max(0, round(round_trip_ms * 1e6 / 2) - FORWARDING_NS)
        for source, sink in ((near, far), (far, near)):
            scope.start(scope.dir / "delay", str(delay_ns), stdin=source, stdout=sink)

    def packets(self) -> int:
        """All that mounts have sent so far, to servers and to the store, TCP's acknowledgements included."""
        [device] = json.loads(self.scope.output("ip", "-json", "-statistics", "link", "show", SERVERS_END))
        return int(device["stats64"]["rx"]["packets"])

    def round_trip_ms(self) -> float:
        """Measured as the time in which the other side refuses a connection."""
        with socket.socket() as probe:
            return 1000 * statistics.median(seconds(probe.connect_ex, (MOUNTS_HOST, 1)) for _ in range(100))
