"""Change notifications for a driver's watches. Several may be open, as a killed kubelet leaves one."""

import threading
from collections.abc import Iterator

import grpc


class ChangeNotifier:
    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._count = 0
        self._closed = False

    def notify(self) -> None:
        with self._changed:
            self._count += 1
            self._changed.notify_all()

    def end(self) -> None:
        self._closed = True
        self.notify()

    def changes(self, context: grpc.ServicerContext) -> Iterator[None]:
        """Yields immediately and after each change, until the gRPC caller disconnects."""
        context.add_callback(self.notify)
        last_version = -1
        while True:
            with self._changed:
                while self._count == last_version:
                    self._changed.wait()
                last_version = self._count
            if self._closed or not context.is_active():
                return
            yield
