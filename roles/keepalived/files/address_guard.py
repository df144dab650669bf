# Written by KubeForge; `kubeforge up` writes it again.
"""Keeps a virtual IP on one machine, and on one that can serve it, when VRRP alone would not.

A machine that hears no VRRP advertisements takes the address, and wins the neighbors' ARP caches even if a
firewall has cut it off, because IP filters do not affect ARP. They do not affect other Ethernet frames
either, so such a machine first asks on the link who holds the address, and yields to a higher priority.
A machine that cannot serve lowers its priority. It never gives up an address that nobody else has taken.

A holder cannot see that its own port is blocked or its link congested. So the other load balancers connect to
the API's virtual IP as clients do, and broadcast their verdicts.

keepalived runs this program as its `vrrp_notify_fifo_script`, and reads the results from track files. It
needs only the standard library, because load balancers have no KubeForge services.

Usage: address_guard.py CONFIGURATION FIFO
"""

from __future__ import annotations

import collections
import contextlib
import csv
import ipaddress
import json
import math
import os
import select
import socket
import struct
import subprocess
import sys
import syslog
import threading
import time
from pathlib import Path
from typing import Any, NamedTuple

ETHERTYPE = 0x88B5
"""IEEE 802's local experimental EtherType."""
MAGIC = b"KubeForge VIP 1\0"
CLAIM = struct.Struct("!16s16s?B")
"""A virtual IP, the sender's address, whether it holds the virtual IP, and its priority."""
CLAIMS_PER_FRAME = 32
VERDICT_MAGIC = b"KubeForge VIP 2\0"
VERDICT = struct.Struct("!16s16s?")
"""A virtual IP, the sender's address, and whether the sender could connect to it."""
BROADCAST = b"\xff" * 6
VRRP = 112
PENALTY = -75
"""Ranks a machine below the seven after it. It is no multiple of their distance, so there are no ties."""
DEMOTION = -33
"""Ranks a machine below the three after it, but above those with the penalty."""
# In seconds:
TICK = 0.1
CLAIM_LIFETIME = 0.6
IDLE_CLAIM_INTERVAL = 2.0
ANNOUNCE_AFTER_CONFLICT = 2.0
ANNOUNCE_INTERVAL = 0.5
UNREADY_TOLERANCE = 5.0
"""All API servers are unready while etcd elects a leader, which is no reason to move the address."""
RECOVERY = 3.0
"""After a failure of all machines, the holder gets this head start, so that the address stays with it."""
ECHO_LIFETIME = 1.7
PROBE_INTERVAL = 0.25
SLOW_ROUND_TRIP = 0.1
VERDICT_LIFETIME = 1.0
PROBATION = 5.0
HANDOVER = 1.5
"""A rejected holder yields for this long, which moves the address sooner than a lower priority does."""
VERDICT_GRACE = 1.5
"""A new holder ignores verdicts for this long, because they may be about the previous one."""
COMPLAINT_PERIOD = 10.0
"""Complaints end this long after the last success, or a rule on all machines would move the IP forever."""


def pack_ip_address(address: str) -> bytes:
    return ipaddress.ip_address(address).packed.rjust(16, b"\0")


def write_number(path: str, number: int) -> None:
    """Update a track file in place, because keepalived watches it."""
    if read_number(path) != number:
        Path(path).write_text(f"{number}\n")


def read_number(path: str) -> int:
    try:
        return int(Path(path).read_text())
    except (FileNotFoundError, ValueError):
        return 0


def log(message: str) -> None:
    syslog.syslog(f"address guard: {message}")  # keepalived closes the standard streams


class HaproxyCheck:
    """Passes while HAProxy reaches at least half of the API servers, and one of them is ready."""

    def __init__(self, path: str) -> None:
        self._stats_socket_path = path
        self._ready_at = time.monotonic()
        self.servers: list[tuple[str, int]] = []
        self._names: list[str] = []

    def _call(self, command: str) -> str:
        with socket.socket(socket.AF_UNIX) as admin:
            admin.settimeout(3)
            admin.connect(self._stats_socket_path)
            admin.sendall(f"{command}\n".encode())
            return b"".join(iter(lambda: admin.recv(65536), b"")).decode()

    def close_connections(self) -> None:
        """Otherwise watches would stay silent until they time out, and each client's next request fail."""
        self._call("; ".join(f"shutdown sessions server kube-apiserver/{name}" for name in self._names))

    def problem(self) -> str:
        time.sleep(0.25)
        rows = list(csv.DictReader(self._call("show stat -1 4 -1").removeprefix("# ").splitlines()))
        self._names = [row["svname"] for row in rows if row["pxname"] == "kube-apiserver"]
        if any(row["pxname"] == "readyz" and row["status"].startswith("UP") for row in rows):
            self._ready_at = time.monotonic()
        endpoints = (row["addr"].rpartition(":") for row in rows if row["pxname"] == "kube-apiserver")
        self.servers = [(host.strip("[]"), int(port)) for host, _, port in endpoints if port]
        # The last check's result shows a failure earlier than the server's state.
        results = [row["check_status"] for row in rows if row["pxname"] == "kube-apiserver"]
        reachable_count = sum(result.endswith(("OK", "INI")) for result in results)
        if 2 * reachable_count < len(results):
            return f"HAProxy reaches {reachable_count} of {len(results)} API servers"
        return "no API server is ready" if time.monotonic() > self._ready_at + UNREADY_TOLERANCE else ""


class EchoCheck:
    """Passes while more than half of the witnesses, which may include this machine, respond to ping."""

    def __init__(self) -> None:
        self.witness_addresses: list[str] = []
        self._last_reply_at: dict[str, float] = {}

    def problem(self) -> str:
        ping_targets = self.witness_addresses
        is_ipv6 = any(":" in ping_target for ping_target in ping_targets)
        family = (socket.AF_INET6, socket.SOCK_RAW, 58) if is_ipv6 else (socket.AF_INET, socket.SOCK_RAW, 1)
        request = struct.pack("!BBHI", 128, 0, 0, 0) if is_ipv6 else struct.pack("!BBHI", 8, 0, 0xF7FF, 0)
        deadline = time.monotonic() + 0.5
        with socket.socket(*family) as icmp:
            icmp.setblocking(False)
            for ping_target in ping_targets:
                self._last_reply_at.setdefault(ping_target, deadline)
                with contextlib.suppress(OSError):  # a local firewall rule, or no route
                    icmp.sendto(request, (ping_target, 0))
            while (remaining_seconds := deadline - time.monotonic()) > 0 and select.select(
                [icmp], [], [], remaining_seconds
            )[0]:
                data, sender = icmp.recvfrom(128)
                is_reply = data[:1] == b"\x81" if is_ipv6 else data[4 * (data[0] & 15) :][:1] == b"\0"
                if is_reply and sender[0] in ping_targets:
                    self._last_reply_at[sender[0]] = time.monotonic()
        reachable_count = sum(
            self._last_reply_at[ping_target] > deadline - ECHO_LIFETIME for ping_target in ping_targets
        )
        is_cut_off = bool(ping_targets) and 2 * reachable_count <= len(ping_targets)
        return f"only {reachable_count} of {len(ping_targets)} nodes respond to ping" if is_cut_off else ""


def connect_quickly(endpoints: list[tuple[str, int]]) -> set[tuple[str, int]]:
    """Return the endpoints that accept a connection without delay. This takes `PROBE_INTERVAL`."""
    with contextlib.ExitStack() as stack:
        sockets = {}
        for endpoint in endpoints:
            family = socket.AF_INET6 if ":" in endpoint[0] else socket.AF_INET
            sockets[endpoint] = sock = stack.enter_context(socket.socket(family))
            sock.setblocking(False)
            sock.connect_ex(endpoint)
        time.sleep(PROBE_INTERVAL)
        quick_endpoints = set()
        for endpoint, sock in sockets.items():
            # The kernel's measurement does not depend on how busy this process is. Source: linux/tcp.h.
            state, round_trip = struct.unpack(
                "B67xI", sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 72)
            )
            if state in (1, 8) and round_trip < SLOW_ROUND_TRIP * 1e6:  # ESTABLISHED or CLOSE_WAIT
                quick_endpoints.add(endpoint)
    return quick_endpoints


class HolderCheck:
    """Judges the holder of the API's virtual IP from another machine, and counts such verdicts on the holder.

    A rejected holder is demoted, so that it does not take the address back from a healthy machine. That ends
    when it has to hold the address again, or when a fault that it could see itself is over.
    """

    def __init__(self) -> None:
        self._failures: collections.deque[bool] = collections.deque(maxlen=4)
        self._succeeded_at = self._not_held_at = -math.inf
        self._verdicts: dict[bytes, tuple[float, bool]] = {}
        self._failed_at = self.demoted_at = -math.inf
        self.is_rejected = self.is_demoted = self._can_see_fault = False

    def receive_verdict(self, sender: bytes, is_reachable: bool, now: float) -> None:
        self._verdicts = {**self._verdicts, sender: (now, is_reachable)}  # Another thread reads it.

    def note_local_problem(self) -> None:
        """Record that this machine's own check fails, which explains a rejection and shows its end."""
        if self.is_demoted:
            self._can_see_fault = True

    def probe(self, instance: Instance, port: int, servers: list[tuple[str, int]]) -> bool | None:
        """Return whether the virtual IP works, or None if this machine may be at fault itself."""
        self.is_rejected, self._not_held_at = False, time.monotonic()
        virtual_ip, peers = (instance.address, port), instance.peers
        references = {server for server in servers if server[0] != instance.own}
        # With one peer there is no second opinion, so the holder's own address must fail too.
        holder = {(peers[0], port)} if len(peers) == 1 else set()
        is_suspect = bool(self._failures) and self._failures[-1]
        reached = connect_quickly([virtual_ip, *(references | holder if is_suspect else ())])
        self._failures.append(virtual_ip not in reached)
        if virtual_ip in reached:
            self._succeeded_at = time.monotonic()
            if self._can_see_fault and self._succeeded_at > self._failed_at + PROBATION:
                self.is_demoted = False
            return True
        self._failed_at = time.monotonic()
        is_certain = sum(self._failures) >= 3 and reached & references and not reached & holder
        return False if is_certain and time.monotonic() < self._succeeded_at + COMPLAINT_PERIOD else None

    def count_verdicts(self, instance: Instance, servers: list[tuple[str, int]]) -> None:
        """Decide on the holder whether the others reject it. One of several peers cannot do that alone."""
        time.sleep(TICK)
        self._failures.clear()
        self._succeeded_at, now = -math.inf, time.monotonic()
        since = max(now - VERDICT_LIFETIME, self._not_held_at + VERDICT_GRACE)
        verdicts = [
            is_reachable for received_at, is_reachable in self._verdicts.values() if received_at > since
        ]
        complaints = verdicts.count(False)
        self.is_rejected = complaints >= max(1, min(2, len(instance.peers))) and complaints > verdicts.count(
            True
        )
        if self.is_rejected:
            self._failed_at = now
            if not self.is_demoted:
                self.is_demoted, self.demoted_at = True, now
                self._can_see_fault = not connect_quickly(
                    [server for server in servers if server[0] != instance.own]
                )
        elif now > self._failed_at + PROBATION:
            self.is_demoted = False


class Instance(NamedTuple):
    """A VRRP instance. The numbers in `offset_files` are added to `priority`, as keepalived does."""

    address: str
    interface: str
    own: str
    peers: list[str]
    router_id: int
    priority: int
    offset_files: list[str]
    yield_file: str


class Address:
    """What this machine knows about a virtual IP. Times are monotonic seconds."""

    def __init__(self, instance: Instance, now: float) -> None:
        self.instance = instance
        self.peers = set(map(pack_ip_address, instance.peers))
        self.is_held = False
        self.is_yielding = bool(read_number(instance.yield_file))
        # After a reload, a machine keeps yielding until the holder has had time to respond.
        self.outranked_at = now if self.is_yielding else -math.inf
        self.advertised_at = -math.inf if self.is_yielding else now
        self.claim_received_at = self.contested_at = self.claim_sent_at = self.announced_at = -math.inf

    def rank(self) -> tuple[int, bytes]:
        """Return the effective priority, and the address that breaks a tie."""
        priority = self.instance.priority + sum(map(read_number, self.instance.offset_files))
        return max(1, priority), pack_ip_address(self.instance.own)

    def receive_claim(self, sender: bytes, holds: bool, priority: int, now: float) -> None:
        if sender not in self.peers:
            return
        self.claim_received_at = now
        if holds and (priority, sender) > self.rank():
            self.outranked_at = now
        elif holds:
            self.outranked_at, self.contested_at = -math.inf, now


def announce_to_neighbors(address: str, interface: str, mac: bytes) -> None:
    """Point the neighbors' caches at this machine. Source: RFC 5227, section 2.3; RFC 4861, section 7.2.6."""
    target = ipaddress.ip_address(address).packed
    if ":" in address:
        with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as icmp:
            icmp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            # Without the router flag, neighbors would drop their routes through this machine.
            message = struct.pack("!BBHI16sBB6s", 136, 0, 0, 0xA0000000, target, 2, 1, mac)
            icmp.sendto(message, ("ff02::1", 0, 0, socket.if_nametoindex(interface)))
    else:
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as link:
            message = struct.pack("!HHBBH6s4s6s4s", 1, 0x0800, 6, 4, 1, mac, target, bytes(6), target)
            link.sendto(message, (interface, 0x0806, 0, 0, BROADCAST))


class Guard:
    """Exchanges claims with the other machines, and writes keepalived's track files."""

    def __init__(self, path: str, fifo: str) -> None:
        self._config_path, self._config_mtime = path, 0
        self._settings: dict[str, Any] = {}
        self._virtual_ips: dict[bytes, Address] = {}
        self._vips_by_router_id: dict[tuple[bool, int], Address] = {}
        self._mac_by_interface: dict[str, bytes] = {}
        self._echo_check = EchoCheck()
        self._holder_check = HolderCheck()
        self._fifo_fd = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK)
        self._link_layer_socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETHERTYPE))
        self._vrrp_sockets = [socket.socket(socket.AF_INET, socket.SOCK_RAW, VRRP)]
        with contextlib.suppress(OSError):  # a kernel without IPv6
            self._vrrp_sockets.append(socket.socket(socket.AF_INET6, socket.SOCK_RAW, VRRP))
        for sock in (self._link_layer_socket, *self._vrrp_sockets):
            sock.setblocking(False)
        self._reload_settings()
        self._haproxy = HaproxyCheck(self._settings["haproxy"]) if "haproxy" in self._settings else None

    def run(self) -> None:
        """Run until keepalived closes the FIFO."""
        threading.Thread(target=self._check_health, daemon=True).start()
        parent, error_before = os.getppid(), ""
        while os.getppid() == parent:
            has_changed = bool(select.select([self._fifo_fd], [], [], TICK)[0])
            if has_changed and not os.read(self._fifo_fd, 65536):
                return
            try:
                self._reload_settings()
                if has_changed:
                    self._follow_state_change()
                self._receive_packets(time.monotonic())
                self._reconcile_addresses(time.monotonic())
            except (OSError, subprocess.SubprocessError) as error:  # such as an interface that is down
                if str(error) != error_before:
                    log(error_before := str(error))

    def stop_yielding(self) -> None:
        for address in self._virtual_ips.values():
            write_number(address.instance.yield_file, 0)

    def _reload_settings(self) -> None:
        mtime_ns = os.stat(self._config_path).st_mtime_ns
        if mtime_ns == self._config_mtime:
            return
        self._settings = json.loads(Path(self._config_path).read_text())
        self._echo_check.witness_addresses = self._settings.get("witnesses", [])
        instances = [Instance(**fields) for fields in self._settings["instances"]]
        self._virtual_ips = {
            pack_ip_address(item.address): Address(item, time.monotonic()) for item in instances
        }
        self._vips_by_router_id = {
            (":" in address.instance.address, address.instance.router_id): address
            for address in self._virtual_ips.values()
        }
        self._read_interfaces()
        self._config_mtime = mtime_ns

    def _follow_state_change(self) -> None:
        held = [address for address in self._virtual_ips.values() if address.is_held]
        self._read_interfaces()
        if self._haproxy and not all(address.is_held for address in held):
            self._haproxy.close_connections()

    def _read_interfaces(self) -> None:
        links = json.loads(subprocess.check_output(["ip", "-json", "address", "show"], timeout=30))
        assigned_addresses = {
            (link["ifname"], pack_ip_address(item["local"]))
            for link in links
            for item in link.get("addr_info", ())
        }
        self._mac_by_interface = {
            link["ifname"]: bytes.fromhex(link["address"].replace(":", ""))
            for link in links
            if link.get("link_type") == "ether"
        }
        for key, address in self._virtual_ips.items():
            address.is_held = (address.instance.interface, key) in assigned_addresses

    def _check_health(self) -> None:
        check = self._haproxy or self._echo_check
        if self._haproxy:
            threading.Thread(target=self._check_holder, args=(self._haproxy,), daemon=True).start()
        failed_at, reported_problem = -math.inf, ""
        while True:
            try:
                problem = check.problem()
            except Exception as error:  # also a truncated response; this thread must not end
                problem = f"the health check fails: {error!r}"
                time.sleep(TICK)
            if problem:
                self._holder_check.note_local_problem()
            elif self._holder_check.is_rejected:
                problem = "the other load balancers cannot use the virtual IP"
            if problem:
                failed_at = time.monotonic()
            elif any(address.is_held for address in self._virtual_ips.values()):
                failed_at = -math.inf
            if problem != reported_problem:
                log(f"lowering the priority: {problem}" if problem else "this machine can serve again")
                reported_problem = problem
            demotion = DEMOTION if self._holder_check.is_demoted else 0
            penalty = PENALTY if time.monotonic() < failed_at + RECOVERY else demotion
            write_number(self._settings["penalty_file"], penalty)

    def _check_holder(self, haproxy: HaproxyCheck) -> None:
        check = self._holder_check
        while True:
            ((key, address),) = self._virtual_ips.items()
            if not (port := self._settings.get("port")):
                time.sleep(PROBE_INTERVAL)
                continue
            try:
                if address.is_held:
                    check.count_verdicts(address.instance, haproxy.servers)
                elif (verdict := check.probe(address.instance, port, haproxy.servers)) is not None:
                    frame = VERDICT_MAGIC + VERDICT.pack(key, pack_ip_address(address.instance.own), verdict)
                    self._link_layer_socket.sendto(
                        frame, (address.instance.interface, ETHERTYPE, 0, 0, BROADCAST)
                    )
            except OSError:  # such as an interface that is down; without verdicts, the holder stays
                time.sleep(PROBE_INTERVAL)

    def _receive_packets(self, now: float) -> None:
        for vrrp in self._vrrp_sockets:
            is_ipv6 = vrrp.family == socket.AF_INET6
            for data, sender in _read_pending_packets(vrrp):
                message = data if is_ipv6 else data[4 * (data[0] & 15) :]
                address = self._vips_by_router_id.get((is_ipv6, message[1])) if len(message) > 1 else None
                if address and pack_ip_address(sender[0]) in address.peers:
                    address.advertised_at = now
        for data, sender in _read_pending_packets(self._link_layer_socket):
            if data.startswith(VERDICT_MAGIC) and len(data) >= len(VERDICT_MAGIC) + VERDICT.size:
                key, peer, is_reachable = VERDICT.unpack_from(data, len(VERDICT_MAGIC))
                address = self._virtual_ips.get(key)
                if address and peer in address.peers and address.instance.interface == sender[0]:
                    self._holder_check.receive_verdict(peer, is_reachable, now)
            claims = data[len(MAGIC) :] if data.startswith(MAGIC) else b""
            for key, *claim in CLAIM.iter_unpack(claims[: len(claims) - len(claims) % CLAIM.size]):
                address = self._virtual_ips.get(key)
                if address and address.instance.interface == sender[0]:
                    address.receive_claim(claim[0], claim[1], claim[2], now)

    def _reconcile_addresses(self, now: float) -> None:
        claims: dict[str, list[bytes]] = {}
        contested_addresses = []
        for key, address in self._virtual_ips.items():
            instance = address.instance
            # keepalived takes over after three missed advertisements, so there is time to ask.
            is_silent = now - address.advertised_at > 1.3 * self._settings["advert_interval"]
            should_yield = (is_silent or address.is_held) and now - address.outranked_at < CLAIM_LIFETIME
            should_yield |= now < self._holder_check.demoted_at + HANDOVER
            if should_yield != address.is_yielding:
                log(
                    f"{instance.address}: "
                    f"{'yielding to its holder' if should_yield else 'no longer yielding'}"
                )
                write_number(instance.yield_file, int(should_yield))
                address.is_yielding = should_yield
            if instance.interface not in self._mac_by_interface or not instance.peers:
                continue
            is_due = (
                now - address.claim_received_at < CLAIM_LIFETIME
                or now - address.claim_sent_at > IDLE_CLAIM_INTERVAL
            )
            if is_due if address.is_held else is_silent:
                priority, local_address = address.rank()
                claim = CLAIM.pack(key, local_address, address.is_held, priority)
                claims.setdefault(instance.interface, []).append(claim)
                address.claim_sent_at = now
            if address.is_held and not should_yield and now - address.contested_at < ANNOUNCE_AFTER_CONFLICT:
                contested_addresses.append(address)
        for interface, entries in claims.items():
            for start in range(0, len(entries), CLAIMS_PER_FRAME):
                frame = MAGIC + b"".join(entries[start : start + CLAIMS_PER_FRAME])
                self._link_layer_socket.sendto(frame, (interface, ETHERTYPE, 0, 0, BROADCAST))
        for address in contested_addresses:
            if now - address.announced_at > ANNOUNCE_INTERVAL:
                address.announced_at, interface = now, address.instance.interface
                announce_to_neighbors(address.instance.address, interface, self._mac_by_interface[interface])


def _read_pending_packets(source: socket.socket) -> list[tuple[bytes, Any]]:
    """Return the packets that have arrived. Their number is limited, so that a flood cannot stop the loop."""
    packets: list[tuple[bytes, Any]] = []
    with contextlib.suppress(BlockingIOError):
        while len(packets) < 1000:
            packets.append(source.recvfrom(2048))
    return packets


def main() -> None:
    address_guard = Guard(*sys.argv[1:3])
    try:
        address_guard.run()
    except Exception as error:
        log(f"exiting: {error!r}")
        address_guard.stop_yielding()  # keepalived does not restart this program, and has to work without it
        raise


if __name__ == "__main__":
    main()
