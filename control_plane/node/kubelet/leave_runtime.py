"""Stops and removes the pods of the container runtime that the kubelet used before.

The kubelet's unit runs it before a start with another endpoint. The kubelet sees only the containers of its
own runtime, so it would start each pod a second time, on the same volumes.

Usage: python -m control_plane.node.kubelet.leave_runtime OLD_ENDPOINT NEW_ENDPOINT
"""

import asyncio
import os
import sys
from pathlib import Path

from control_plane.node.kubelet import remove_pods, stop_pods
from control_plane.node.kubelet.cri.client import RuntimeCallError, RuntimeClient


async def leave(old: str, new: str, cgroups: Path = Path("/sys/fs/cgroup")) -> str | None:
    """Returns why the kubelet must not start, if containers may still be running."""
    if len({os.path.realpath(endpoint.removeprefix("unix://")) for endpoint in (old, new)}) == 1:
        return None
    runtime = RuntimeClient(old)
    try:
        if errors := await stop_pods.stop_pods(runtime):
            return "\n".join(errors)
        for error in await remove_pods.remove_pods(runtime):  # A stopped pod does no harm.
            print(error, file=sys.stderr)
    except RuntimeCallError as error:
        if _has_pod_processes(cgroups):
            return (
                f"pods of the previous container runtime are still running, and {old} does not respond: "
                f"{error.details}; start that runtime again, or reboot this machine"
            )
    finally:
        await runtime.close()
    return None


def _has_pod_processes(cgroups: Path) -> bool:
    roots = (*cgroups.glob("kubepods*"), *cgroups.glob("*/kubepods*"))
    return any(path.read_bytes() for root in roots for path in root.rglob("cgroup.procs"))


if __name__ == "__main__":
    sys.exit(asyncio.run(leave(sys.argv[1], sys.argv[2])))
