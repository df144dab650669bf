"""Runs the BIRD routing daemon for a router or a node."""

import subprocess
from pathlib import Path

from tests.component.netns import Namespace
from tests.support.waiting import eventually


class Bird:
    """A BIRD instance in a network namespace, with its own files."""

    def __init__(self, space: Namespace, directory: Path) -> None:
        self.space = space
        self.folder = directory
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        files = ["-c", f"{self.folder}/bird.conf", "-s", f"{self.folder}/bird.ctl"]
        command = ["ip", "netns", "exec", self.space.name, "bird", "-f", *files]
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(command, stderr=log)
        eventually(lambda: (self.folder / "bird.ctl").exists(), "BIRD listens")

    def stop(self) -> None:
        if self.process is not None:
            self.process.terminate()
            self.process.wait(60)
            self.process = None

    def birdc(self, *arguments: str) -> str:
        return self.space.exec("birdc", "-s", f"{self.folder}/bird.ctl", *arguments)

    def routes(self) -> dict[str, str]:
        """Next hop by network."""
        lines = [line.split() for line in self.birdc("show", "route").splitlines()]
        next_hops, network = {}, ""
        for fields in lines:
            network = fields[0] if "/" in fields[0] else network
            if "via" in fields:
                next_hops[network] = fields[fields.index("via") + 1]
        return next_hops
