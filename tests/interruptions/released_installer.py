"""Runs the commands of an earlier release, with that release's own copy of the stand-in machines.

`released.py` starts this in the release's source tree, and sends it requests. It forks for each of them.
"""

import os
import pickle
from pathlib import Path

import kubeforge
from tests.interruptions import effects, installer, processes


def serve() -> None:
    assert Path(kubeforge.__file__).is_relative_to(Path.cwd()), kubeforge.__file__

    def run(output: Path, log: Path, pending: effects.Interruptions | None, arguments: tuple) -> int:
        pid = processes.start(lambda: installer.run(*arguments, effects.Effects(log, pending)), output)
        return processes.wait(pid)

    with open(os.dup(0), "rb") as requests:
        while requests.peek(1):
            print(run(*pickle.load(requests)), flush=True)


if __name__ == "__main__":
    serve()
