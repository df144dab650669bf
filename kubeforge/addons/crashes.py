"""Recognizes a crash loop that waiting will not end, and reads the container's last log lines.

Programs often crash until their database is up. So a crash loop gets a tenth of the add-on's timeout, and
half of it while another workload of the add-on or of the container's namespace is starting.
"""

from collections.abc import Collection, Iterable, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.api.resources import PODS
from control_plane.client import rest
from kubeforge import terminal, waiting

MIN_RESTARTS = 3
"""The kubelet's third restart comes 30 seconds after the first crash."""
PATIENCE = 0.1
"""The share of the timeout that every crash loop gets."""
_LOG_LINES = 10
_MAX_LOG_BYTES = 1 << 20
_MAX_LINE_LENGTH = 300
_LOG_SECONDS = 10.0


class Crash(msgspec.Struct, frozen=True, kw_only=True):
    """A container that has failed. With `is_previous`, the kubelet has moved on to its next start."""

    namespace: str
    pod: str
    container: str
    restarts: int
    is_running: bool
    is_previous: bool


def find(pods: Iterable[Object]) -> Crash | None:
    """Return the failed container that has restarted most often."""
    found = []
    for pod in pods:
        status = pod.get("status") or {}
        for container in (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())):
            state = container.get("state") or {}
            ended = state.get("terminated") or (container.get("lastState") or {}).get("terminated") or {}
            is_in_back_off = (state.get("waiting") or {}).get("reason") == "CrashLoopBackOff"
            if (ended.get("exitCode") or is_in_back_off) and not container.get("ready"):
                found.append(
                    Crash(
                        namespace=meta.namespace_of(pod),
                        pod=meta.name_of(pod),
                        container=container["name"],
                        restarts=container.get("restartCount", 0),
                        is_running="running" in state,
                        is_previous="terminated" not in state,
                    )
                )
    return max(found, key=lambda crash: crash.restarts, default=None)


def count_starting(pods: Iterable[Object]) -> int:
    """Count the other workloads that are starting, such as a database that an operator has created."""
    starting, crashing = set(), set()
    for pod in pods:
        owner = controller["uid"] if (controller := meta.controller_of(pod)) else meta.uid_of(pod)
        is_task = pod["spec"].get("restartPolicy", "Always") != "Always"
        if find([pod]):
            crashing.add(owner)
        elif (is_task or not meta.is_condition_true(pod, "Ready")) and not meta.is_deleting(pod):
            starting.add(owner)
    return len(starting - crashing)


class Detector:
    """Follows one wait of `timeout` seconds.

    Programs often crash until what they depend on is up. So a loop is final only after a tenth of the
    timeout, or half of it while other workloads are starting, and if the container has crashed again since
    the last workload became ready.
    """

    def __init__(self, timeout: float) -> None:
        self._timeout, self._started = timeout, waiting.now()
        self._unready_count = 0
        self._first_seen: dict[tuple[str, str, str], int] = {}

    def final_crash(
        self, crashes: Sequence[Crash | None], ignored_pods: Collection[str] = ()
    ) -> Crash | None:
        """`crashes` has an entry for each workload that is not ready."""
        if len(crashes) < self._unready_count:
            self._first_seen.clear()
        self._unready_count = len(crashes)
        is_late = waiting.now() - self._started >= self._timeout * (PATIENCE if all(crashes) else 0.5)
        final = None
        for crash in filter(None, crashes):
            first = self._first_seen.setdefault((crash.namespace, crash.pod, crash.container), crash.restarts)
            is_looping = crash.restarts >= max(MIN_RESTARTS, first + 1) and not crash.is_running
            if is_late and is_looping and crash.pod not in ignored_pods:
                final = final or crash
        return final


async def last_log_lines(api: rest.Client, crash: Crash) -> list[str]:
    """Return a heading and the lines, each marked so that it cannot pass for a message of ours."""
    subject = f"container {crash.container} of pod {crash.namespace}/{crash.pod}"
    params = {"container": crash.container, "tailLines": str(_LOG_LINES), "limitBytes": str(_MAX_LOG_BYTES)}
    try:
        log = await api.raw(
            "GET",
            PODS.path(crash.namespace, crash.pod, "log"),
            params=params | ({"previous": "true"} if crash.is_previous else {}),
            timeout=_LOG_SECONDS,
            max_bytes=2 * _MAX_LOG_BYTES,
        )
    except api_errors.StatusError, rest.Unavailable:
        return [terminal.escape_line(f"The log of {subject} cannot be read.")]
    lines = terminal.escape(log.decode(errors="replace")).splitlines()[-_LOG_LINES:]
    heading = f"The last log lines of {subject}:" if lines else f"The log of {subject} is empty."
    return [terminal.escape_line(heading), *(f"  | {line[:_MAX_LINE_LENGTH]}" for line in lines)]
