"""Reads a container's termination message from its file or the end of its log."""

import logging
import os
from typing import Final

from control_plane.node.kubelet import limits
from control_plane.node.kubelet.cri import labels
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import log_files
from control_plane.node.kubelet.volumes import safe_open

log = logging.getLogger(__name__)
_LOG_LINES: Final = 80
_LOG_BYTES: Final = 2048
#: How much of the log is read. It holds several records, which containerd limits to 16 KiB by default.
_LOG_WINDOW: Final = 64 << 10


def termination_message(status: cri.ContainerStatus) -> str:
    """Reads a container's termination message, falling back to its log if the policy says so.

    Source: pkg/kubelet/kuberuntime/kuberuntime_container.go (getTerminationMessage).
    """
    path = status.annotations.get(labels.TERMINATION_MESSAGE_PATH, "")
    # The kubelet's own file is mounted last. An earlier mount at the same path is one of the pod's volumes.
    files = [
        mount.host_path for mount in status.mounts if path and mount.container_path in (path, f"/{path}")
    ]
    if files and (text := _read_message(files[-1])):
        return text
    policy = status.annotations.get(labels.TERMINATION_MESSAGE_POLICY, "")
    if policy == "FallbackToLogsOnError" and status.exit_code != 0 and status.reason != "ContainerCannotRun":
        return _log_tail(status.log_path)
    return ""


def _read_message(path: str) -> str:
    try:
        with safe_open.open_no_follow(path) as handle, safe_open.open_regular_file(handle) as stream:
            stream.seek(max(0, os.fstat(stream.fileno()).st_size - limits.TERMINATION_MESSAGE_BYTES))
            return stream.read(limits.TERMINATION_MESSAGE_BYTES).decode("utf-8", "replace")
    except OSError as error:
        log.info("cannot read the termination message in %s: %s", path, error)
        return ""


def _log_tail(path: str) -> str:
    try:
        with open(path, "rb") as stream:
            if stream.seek(max(0, os.fstat(stream.fileno()).st_size - _LOG_WINDOW)):
                stream.readline(_LOG_WINDOW)  # The window starts inside this record.
            records = stream.read(_LOG_WINDOW).removesuffix(b"\n").split(b"\n")
    except OSError:
        return ""
    output = bytearray()
    for record in records[-_LOG_LINES:]:
        if parsed_record := log_files.parse_record(record + b"\n"):
            output += parsed_record[1]
    return output[-_LOG_BYTES:].decode("utf-8", "replace")
