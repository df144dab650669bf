"""Runs a kubelet in an emulated machine, on a scripted runtime whose containers write to their volume.

A container first checks every block that earlier ones have written, and then adds blocks. It prints
``verified POD COUNT``, and ``wrote POD COUNT`` once a block is on the disk.
"""

import asyncio
import hashlib
import itertools
import os
import sys
import threading
from pathlib import Path

from control_plane.lib.files import atomic_write
from control_plane.lib.grpc.server import Server
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from tests.parity.kubelet.runtime import PodRecord, Runtime
from tests.parity.kubelet.scenarios import Scenario

RUNTIME_SOCKET = "/run/runtime.sock"


def block(number: int) -> bytes:
    return hashlib.sha256(str(number).encode()).digest() * 512


def check_and_write(pod: str, volume: Path, stop: threading.Event) -> None:
    count = len(list(volume.glob("block-*[0-9]")))
    if damaged := [
        number for number in range(count) if (volume / f"block-{number}").read_bytes() != block(number)
    ]:
        print(f"damaged {pod} {damaged}", flush=True)
        return
    print(f"verified {pod} {count}", flush=True)
    for number in itertools.count(count):
        atomic_write.write(volume / f"block-{number}", block(number))
        os.sync()
        print(f"wrote {pod} {number + 1}", flush=True)
        if stop.wait(1):
            return


class WritingRuntime(Runtime):
    def __init__(self) -> None:
        super().__init__({}, Path("/run"))
        self._writers: dict[str, tuple[threading.Thread, threading.Event]] = {}

    def RunPodSandbox(self, request: cri.RunPodSandboxRequest) -> cri.RunPodSandboxResponse:
        name = request.config.metadata.name
        self._pods[name] = PodRecord(Scenario(name, {}))
        return super().RunPodSandbox(request)

    def StartContainer(self, request: cri.StartContainerRequest) -> None:
        super().StartContainer(request)
        container, stop = self._containers[request.container_id], threading.Event()
        volume = next(mount.host_path for mount in container.status.mounts if mount.container_path == "/data")
        pod = container.sandbox.status.metadata.name
        writer = threading.Thread(target=check_and_write, args=(pod, Path(volume), stop), daemon=True)
        self._writers[request.container_id] = writer, stop
        writer.start()

    def StopContainer(self, request: cri.StopContainerRequest) -> None:
        writer, stop = self._writers[request.container_id]
        stop.set()
        writer.join()
        super().StopContainer(request)


async def main(flags: list[str]) -> None:
    await Server(WritingRuntime().methods()).start(RUNTIME_SOCKET)
    kubelet = await asyncio.create_subprocess_exec(sys.executable, "-m", "control_plane.node.kubelet", *flags)
    await kubelet.wait()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
