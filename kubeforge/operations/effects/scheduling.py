"""Runs `control_plane.scheduler.what_if`, in a subprocess because the admin package must not import it."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Collection, Mapping, Sequence

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge import errors
from kubeforge.operations.effects.snapshot import Snapshot

TIMEOUT_SECONDS = 120.0


def unschedulable_pods(
    cluster: Snapshot,
    nodes: Mapping[str, Object],
    pods: Sequence[Object],
    *,
    evicted: Collection[str],
    probed: Collection[str],
) -> dict[str, str]:
    """Return why some of the pods with the UIDs in `evicted` and `probed` would get none of the nodes.

    Raises: errors.VerifyError if the simulation fails.
    """
    if not evicted and not probed:
        return {}
    request = {
        "nodes": list(nodes.values()),
        "pods": pods,
        "claims": cluster.all("PersistentVolumeClaim"),
        "volumes": cluster.all("PersistentVolume"),
        "namespaces": {meta.name_of(item): meta.labels_of(item) for item in cluster.all("Namespace")},
        "evicted": list(evicted),
        "probed": list(probed),
    }
    try:
        process = subprocess.run(
            [sys.executable, "-P", "-m", "control_plane.scheduler.what_if"],
            input=msgspec.json.encode(request),
            capture_output=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise errors.VerifyError(f"the scheduler's filters took over {TIMEOUT_SECONDS:.0f} s") from error
    if process.returncode:
        last_line = process.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise errors.VerifyError(f"the scheduler's filters failed: {last_line}")
    return msgspec.json.decode(process.stdout, type=dict[str, str])
