"""Names, parses, links and removes container log files.

The runtime writes ``<pod directory>/<container>/<attempt>.log``, and rotation appends a timestamp. Log
collectors follow the symlinks in /var/log/containers.

Source: kubernetes pkg/kubelet/kuberuntime/kuberuntime_container.go (calcRestartCountByLogDir,
removeContainerLog), legacy.go.
"""

import contextlib
import glob
import json
import logging
import os
from typing import Final

from control_plane.lib.files import safe_remove

log = logging.getLogger(__name__)

_LINKS: Final = "/var/log/containers"
#: With ".log", this makes the longest possible file name.
_MAX_STEM: Final = 251


def parse_record(line: bytes) -> tuple[bytes, bytes] | None:
    """Returns a log record's timestamp and output, or None if it is malformed.

    The output of a partial record has no line feed. cri-dockerd's records are Docker's JSON objects.
    """
    if line.startswith(b"{"):
        try:
            record = json.loads(line.decode("utf-8", "replace"))
            return record["time"].encode(), record.get("log", "").encode(errors="replace")
        except ValueError, KeyError, AttributeError, RecursionError:
            return None
    parts = line.split(b" ", 3)
    if len(parts) < 3 or parts[1] not in (b"stdout", b"stderr"):
        return None
    text = parts[3] if len(parts) > 3 else b"\n"
    return parts[0], text.removesuffix(b"\n") if parts[2].startswith(b"P") else text


def next_attempt_number(directory: str) -> int:
    """Derives the next attempt number from the logs of a container that the runtime no longer has.

    All but the newest attempt's logs are removed, because they can no longer be requested.
    """
    try:
        names = os.listdir(directory)
    except FileNotFoundError:
        return 0
    numbers = {name: int(stem) for name in names if (stem := name.partition(".")[0]).isdigit()}
    newest_attempt = max(numbers.values(), default=-1)
    for name, attempt in numbers.items():
        if attempt < newest_attempt:
            _unlink(os.path.join(directory, name))
    return newest_attempt + 1


def remove(path: str) -> None:
    """Removes a log and its rotated files."""
    if path:
        for file in (path, *glob.glob(glob.escape(path) + ".*")):
            _unlink(file)


def create_symlink(path: str, pod: str, namespace: str, container: str, container_id: str) -> None:
    with contextlib.suppress(OSError):
        os.makedirs(_LINKS, exist_ok=True)
        stem = f"{pod}_{namespace}_{container}-{container_id}"[:_MAX_STEM]
        os.symlink(path, os.path.join(_LINKS, f"{stem}.log"))


def remove_container_symlinks(container_id: str, log_path: str = "") -> None:
    """Removes a container's symlink. One whose name was truncated is recognized by ``log_path``."""
    with contextlib.suppress(OSError):
        for name in os.listdir(_LINKS):
            symlink, stem = os.path.join(_LINKS, name), name.removesuffix(".log")
            if stem.endswith(f"-{container_id}") or (
                len(stem) == _MAX_STEM and _points_to(symlink, log_path)
            ):
                _unlink(symlink)


def _points_to(symlink: str, path: str) -> bool:
    try:
        return os.readlink(symlink) == path
    except OSError:
        return False


def remove_pod_logs(directory: str, pod: str, namespace: str) -> None:
    """Removes a pod's logs. The symlinks of a new pod with the same name are kept."""
    try:
        safe_remove.remove_tree(directory)
    except OSError as error:
        log.warning("cannot remove the logs of pod %s/%s: %s", namespace, pod, error)
    for symlink in glob.glob(os.path.join(_LINKS, f"{glob.escape(pod)}_{namespace}_*.log")):
        if not os.path.exists(symlink):
            _unlink(symlink)


def _unlink(path: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(path)
