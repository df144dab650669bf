"""A D-Bus with a fake logind, for testing the kubelet's graceful node shutdown."""

import os
import socket
import struct
import threading
from typing import Self

from control_plane.node.kubelet.node import dbus


class FakeLogind:
    """Serves one client at a time. ``lock`` is the other end of the last ``Inhibit`` call's lock."""

    def __init__(self, path: str, longest: int = 3600) -> None:
        self.longest = longest
        self.calls: list[str] = []
        self.lock = -1
        self._client = socket.socket(socket.AF_UNIX)
        self._server = socket.socket(socket.AF_UNIX)
        self._server.bind(path)
        self._server.listen()
        self._thread = threading.Thread(target=self._serve)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()
        self._thread.join(10)
        self._client.close()
        if self.lock >= 0:
            os.close(self.lock)

    def signal_shutdown(self, down: bool) -> None:
        """Signals that the machine is shutting down, or that the shutdown was cancelled."""
        fields = ((3, "s", "PrepareForShutdown"), (8, "g", "b"))
        self._client.sendall(dbus.encode(dbus.SIGNAL, 1, fields, struct.pack("<I", down)))

    @property
    def is_inhibited(self) -> bool:
        """Whether a shutdown would wait."""
        if self.lock < 0:
            return False
        try:
            return os.read(self.lock, 1) != b""
        except BlockingIOError:
            return True

    def _serve(self) -> None:
        while True:
            try:
                client, _ = self._server.accept()
            except OSError:
                return
            self._client.close()
            self._client = client
            self._serve_client()

    def _serve_client(self) -> None:
        data = b""
        for auth_reply in (b"OK 1234\r\n", b"AGREE_UNIX_FD\r\n", b""):
            while b"\r\n" not in data:
                data += self._client.recv(4096)
            data = data.partition(b"\r\n")[2]
            self._client.sendall(auth_reply)
        while True:
            while (decoded := dbus.decode(data)) is None:
                chunk = self._client.recv(4096)
                if not chunk:
                    return
                data += chunk
            message, length = decoded
            self._reply_to_call(message.member, struct.unpack_from("<I", data, 8)[0])
            data = data[length:]

    def _reply_to_call(self, member: str, serial: int) -> None:
        reply: tuple[tuple[int, str, str | int], ...] = ((5, "u", serial),)
        if member == "Get":
            body = b"\x01t\0" + bytes(5) + struct.pack("<Q", self.longest * 1_000_000)
            self._client.sendall(dbus.encode(dbus.RETURN, 2, (*reply, (8, "g", "v")), body))
        elif member == "Inhibit":
            self.lock, client_fd = os.pipe()
            os.set_blocking(self.lock, False)
            message = dbus.encode(dbus.RETURN, 2, (*reply, (8, "g", "h"), (9, "u", 1)), struct.pack("<I", 0))
            socket.send_fds(self._client, [message], [client_fd])
            os.close(client_fd)
        else:
            self._client.sendall(dbus.encode(dbus.RETURN, 2, reply, b""))
        self.calls.append(member)
