"""Deletes leftover test objects, including finalizers whose operator stopped with its test."""

from __future__ import annotations

import queue
import re
import threading
import time

from kubeforge.testing.client import ApiError, Client

#: Deleting a namespace takes dozens of requests, so it waits until none has been queued for this many
#: seconds.
_QUIET = 0.3
_GONE = 10.0
_POLL = 0.01
_AT_ONCE = {"gracePeriodSeconds": 0, "propagationPolicy": "Background"}
#: Finalizers that the cluster's own controllers remove.
_SERVED = re.compile(r"^(orphan|foregroundDeletion|([\w.-]+\.)?(k8s|kubernetes)\.io(/.*)?)$")


def remove(client: Client, path: str) -> None:
    """Delete an object and remove all finalizers except those of built-in controllers.

    Raises: ApiError, OSError.
    """
    try:
        left = client("DELETE", path, _AT_ONCE)
    except ApiError as error:
        if error.code != 404:
            raise
        return
    finalizers = left.get("metadata", {}).get("finalizers") or []
    served = [name for name in finalizers if _SERVED.match(name)]
    if served != finalizers:
        try:
            client.merge(path, {"metadata": {"finalizers": served}})
        except ApiError as error:
            if error.code != 404:  # already deleted
                raise


def wait_gone(client: Client, path: str) -> None:
    """Wait until an object no longer exists.

    Raises: ApiError, OSError, TimeoutError.
    """
    deadline = time.monotonic() + _GONE
    while client.has(path) is not None:
        if time.monotonic() > deadline:
            raise TimeoutError(f"{path} could not be deleted")
        time.sleep(_POLL)


class Namespaces:
    """Deletes namespaces in the background while tests are idle. It needs its own `client`."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._names: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._work, name="kubeforge-namespaces", daemon=True)
        self._thread.start()

    def remove(self, name: str) -> None:
        """Queue a namespace for deletion."""
        self._names.put(name)

    def close(self) -> None:
        """Stop the thread. Remaining namespaces disappear with the cluster."""
        self._names.put("")
        self._thread.join()
        self._client.close()

    def _work(self) -> None:
        waiting: list[str] = []
        while True:
            try:
                name = self._names.get(timeout=_QUIET if waiting else None)
                if not name:
                    return
                waiting.append(name)
            except queue.Empty:
                try:
                    remove(self._client, f"/api/v1/namespaces/{waiting.pop()}")
                except (ApiError, OSError):
                    return  # the cluster has stopped, which the tests report
