"""Network namespaces as machines and pods, built with ip(8) and entered by the test's threads.

Needs root. ``Namespaces.close`` removes everything that was created.
"""

import contextlib
import ctypes
import secrets
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator

_CLONE_NEWNET = 0x40000000
_libc = ctypes.CDLL(None, use_errno=True)


def run(*command: str, stdin: str = "") -> str:
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=30)
    assert result.returncode == 0, f"{' '.join(command)}: {result.stdout}{result.stderr}"
    return result.stdout


class Namespace:
    """One network namespace; ``call`` runs a function inside it."""

    def __init__(self, name: str) -> None:
        self.name = name

    def ip(self, *lines: str) -> None:
        """Runs lines with ``ip -batch``."""
        run("ip", "-n", self.name, "-batch", "-", stdin="\n".join(lines) + "\n")

    def exec(self, *command: str, stdin: str = "") -> str:
        return run("ip", "netns", "exec", self.name, *command, stdin=stdin)

    def call[T](self, function: Callable[[], T]) -> T:
        """Runs a function in a thread in this namespace and returns its result. Its sockets stay there."""
        results: list[T] = []
        errors: list[BaseException] = []

        def work() -> None:
            try:
                with open(f"/run/netns/{self.name}", "rb") as file:
                    if _libc.setns(file.fileno(), _CLONE_NEWNET):
                        raise OSError(ctypes.get_errno(), "setns")
                results.append(function())
            except BaseException as error:
                errors.append(error)

        thread = threading.Thread(target=work)
        thread.start()
        thread.join(60)
        if errors:
            raise errors[0]
        return results[0]


@contextlib.contextmanager
def enter_namespace(space: Namespace) -> Iterator[None]:
    """Moves this thread, with the sockets and processes that it creates, into a namespace for a block."""
    with open("/proc/thread-self/ns/net", "rb") as original, open(f"/run/netns/{space.name}", "rb") as target:
        if _libc.setns(target.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "setns")
        try:
            yield
        finally:
            _libc.setns(original.fileno(), _CLONE_NEWNET)


class Namespaces:
    """Creates namespaces with unique names, and removes them."""

    def __init__(self) -> None:
        # A process ID is not unique enough, because a killed test run leaves its namespaces.
        self._prefix = f"kf{secrets.token_hex(4)}"
        self._namespaces: list[Namespace] = []
        self._servers: list[Server] = []

    def get(self, name: str) -> Namespace:
        return Namespace(f"{self._prefix}-{name}")

    def add(self, name: str) -> Namespace:
        space = self.get(name)
        run("ip", "netns", "add", space.name)
        self._namespaces.append(space)
        space.ip("link set lo up")
        return space

    def pod(self, node: Namespace, name: str, address: str, gateway: str, *ipv6: str) -> Namespace:
        """A namespace on a node's cni0 bridge, as CNI creates it. ``ipv6`` is empty, or address and
        gateway."""
        space = self.add(name)
        node.ip(
            f"link add veth-{name} type veth peer name eth0 netns {space.name}",
            f"link set veth-{name} master cni0 up",
            f"link set veth-{name} type bridge_slave hairpin on",
        )
        space.ip(f"addr add {address}/24 dev eth0", "link set eth0 up", f"route add default via {gateway}")
        if ipv6:
            space.ip(f"addr add {ipv6[0]}/64 dev eth0 nodad", f"route add default via {ipv6[1]}")
        return space

    def serve(self, space: Namespace, port: int, answer: str, *, udp: bool = False) -> Server:
        """Starts a server in a namespace that responds with its name and the client's address."""
        server = Server(space, port, answer, udp=udp)
        self._servers.append(server)
        return server

    def close(self) -> None:
        for server in self._servers:
            server.close()
        for space in reversed(self._namespaces):
            subprocess.run(["ip", "netns", "del", space.name], check=False, capture_output=True)


class Server:
    def __init__(self, space: Namespace, port: int, reply_name: str, *, udp: bool) -> None:
        kind = socket.SOCK_DGRAM if udp else socket.SOCK_STREAM

        def listen() -> socket.socket:
            listener = socket.socket(socket.AF_INET6, kind)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            listener.bind(("::", port))
            if not udp:
                listener.listen(64)
            return listener

        self._socket = space.call(listen)
        self._reply_name = reply_name
        self._thread = threading.Thread(target=self._serve_udp if udp else self._serve_tcp, daemon=True)
        self._thread.start()

    def _serve_tcp(self) -> None:
        while True:
            try:
                connection, peer = self._socket.accept()
            except OSError:
                return
            threading.Thread(target=self._handle_connection, args=(connection, peer[0]), daemon=True).start()

    def _handle_connection(self, connection: socket.socket, peer: str) -> None:
        with connection:
            try:
                while connection.recv(1024):
                    connection.sendall(self._reply_for(peer))
            except OSError:
                return

    def _serve_udp(self) -> None:
        while True:
            try:
                data, peer = self._socket.recvfrom(1024)
                if not data:
                    return
                self._socket.sendto(self._reply_for(peer[0]), peer)
            except OSError:
                return

    def _reply_for(self, peer: str) -> bytes:
        return f"{self._reply_name} {peer.removeprefix('::ffff:')}\n".encode()

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()
        self._thread.join(5)


def query_server(
    address: str, port: int, *, udp: bool = False, timeout: float = 10.0, source: int = 0
) -> list[str]:
    """Returns the responder's name and the client address it saw. Raises OSError on no response."""
    kind = socket.SOCK_DGRAM if udp else socket.SOCK_STREAM
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, kind) as client:
        client.settimeout(timeout)
        if source:
            client.bind(("", source))
        # With the number of the interface that a link-local address names.
        client.connect(socket.getaddrinfo(address, port, family, kind)[0][4])
        client.sendall(b"?")
        return client.recv(1024).decode().split()


def free_udp_and_tcp_port() -> int:
    """A port on 127.0.0.1 that is free for both UDP and TCP."""
    while True:
        with (
            socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp,
            socket.socket(socket.AF_INET, socket.SOCK_STREAM) as tcp,
        ):
            udp.bind(("127.0.0.1", 0))
            port = int(udp.getsockname()[1])
            try:
                tcp.bind(("127.0.0.1", port))
            except OSError:
                continue
            return port
