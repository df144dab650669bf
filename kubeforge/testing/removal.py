"""Deletes leftover test objects, including finalizers whose operator stopped with its test."""

import queue
import re
import threading
import time

from kubeforge.testing.client import ApiError, Client

#: Deleting a namespace takes dozens of requests, so it waits until none has been queued for this many
#: seconds.
_IDLE_SECONDS = 0.3
_DELETION_TIMEOUT_SECONDS = 10.0
_POLL_SECONDS = 0.01
_IMMEDIATE_DELETE_OPTIONS = {"gracePeriodSeconds": 0, "propagationPolicy": "Background"}
#: Finalizers that the cluster's own controllers remove.
_BUILTIN_FINALIZER = re.compile(r"^(orphan|foregroundDeletion|([\w.-]+\.)?(k8s|kubernetes)\.io(/.*)?)$")


def remove(client: Client, path: str) -> None:
    """Delete an object and remove all finalizers except those of built-in controllers.

    Raises: ApiError, OSError.
    """
    try:
        delete_response = client("DELETE", path, _IMMEDIATE_DELETE_OPTIONS)
    except ApiError as error:
        if error.code != 404:
            raise
        return
    finalizers = delete_response.get("metadata", {}).get("finalizers") or []
    builtin_finalizers = [name for name in finalizers if _BUILTIN_FINALIZER.match(name)]
    if builtin_finalizers != finalizers:
        try:
            client.merge(path, {"metadata": {"finalizers": builtin_finalizers}})
        except ApiError as error:
            if error.code != 404:  # already deleted
                raise


def wait_until_deleted(client: Client, path: str) -> None:
    """Wait until an object no longer exists.

    Raises: ApiError, OSError, TimeoutError.
    """
    deadline = time.monotonic() + _DELETION_TIMEOUT_SECONDS
    while client.get_or_none(path) is not None:
        if time.monotonic() > deadline:
            raise TimeoutError(f"{path} could not be deleted")
        time.sleep(_POLL_SECONDS)


class Namespaces:
    """Deletes namespaces in the background while tests are idle. It needs its own `client`."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._deletion_queue: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._thread = threading.Thread(
            target=self._run_deletion_loop, name="kubeforge-namespaces", daemon=True
        )
        self._thread.start()

    def remove(self, name: str) -> None:
        """Queue a namespace for deletion."""
        self._deletion_queue.put(name)

    def close(self) -> None:
        """Stop the thread. Remaining namespaces disappear with the cluster."""
        self._deletion_queue.put("")
        self._thread.join()
        self._client.close()

    def _run_deletion_loop(self) -> None:
        pending_names: list[str] = []
        while True:
            try:
                name = self._deletion_queue.get(timeout=_IDLE_SECONDS if pending_names else None)
                if not name:
                    return
                pending_names.append(name)
            except queue.Empty:
                try:
                    remove(self._client, f"/api/v1/namespaces/{pending_names.pop()}")
                except ApiError, OSError:
                    return  # the cluster has stopped, which the tests report
