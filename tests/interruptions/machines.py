"""A stand-in machine: a directory, and a model of systemd that remembers which files each unit has read."""

import functools
import json
import re
import time
from pathlib import Path
from typing import Any

ADDRESSES = {"cp1": "10.112.0.1", "w1": "10.112.0.2", "w2": "10.112.0.3"}
"""The development cluster refuses to connect to this range."""
UNITS = "etc/systemd/system"
DATASTORE = "var/lib/kube-apiserver/state.db"
BOOTS = "var/log/boots"
BAD_NODE_PORT_ADDRESSES = "192.0.2.0/24"
"""With this value, kube-proxy starts and serves no NodePort. Only the admin host's health gate notices."""
BAD_RELEASE = "1.1.0+0badc0de"
"""Its kube-proxy has the same problem."""
_CONFIGURATION = re.compile(r"/(?:etc/kubernetes|var/lib/kubelet)/[\w./-]+")
_OTHER_INPUTS = (
    "/opt/kubeforge/venv/pyvenv.cfg",
    "/etc/haproxy/haproxy.cfg",
    "/etc/keepalived/keepalived.conf",
)
_parse = functools.lru_cache(16)(json.loads)


class Machine:
    """`root` is the machine's directory, or `/` after a chroot."""

    def __init__(self, root: Path, name: str) -> None:
        self.root, self.name, self.address = root, name, ADDRESSES[name]

    def path(self, path: str) -> Path:
        return self.root / path.lstrip("/")

    def read(self, path: str) -> str:
        return self.path(path).read_text() if self.path(path).is_file() else ""

    def write(self, path: str, text: str) -> None:
        """Replace a file atomically, because the cluster's process may be reading it."""
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        self.path(f"{path}.new").write_text(text)
        self.path(f"{path}.new").replace(self.path(path))

    def create(self) -> None:
        for directory in ("run", "tmp", "etc/cni/net.d", UNITS):
            self.path(directory).mkdir(parents=True, exist_ok=True)
        self.write("etc/passwd", "root:x:0:0::/root:/bin/sh\n")
        self.write("proc/self/mountinfo", "")
        self.write("etc/group", "root:x:0:\n")

    @property
    def is_off(self) -> bool:
        """Only its logins fail then. Its simulated kubelet keeps working."""
        return bool(self.read("run/unreachable"))

    @property
    def boot(self) -> str:
        return f"{self.name}/{self.read(BOOTS).count('boot')}"

    def reboot(self) -> None:
        """Start the running units again. `run/boots-badly` can name one that does not start."""
        self.write(BOOTS, f"{self.read(BOOTS)}boot\n")
        self.path("run/reboot-required").unlink(missing_ok=True)
        self.systemctl("restart", *self.running())
        if self.read("run/boots-badly"):
            self.systemctl("stop", self.read("run/boots-badly"))

    def running(self) -> dict[str, dict[str, Any]]:
        """Return each active unit's time of start, and the `files` that it read then."""
        return dict(_parse(self.read("run/units.json") or "{}"))

    def flag(self, unit: str, name: str) -> str:
        """Return a flag of a running unit."""
        files = self.running().get(unit, {}).get("files", {})
        values = re.findall(rf'--{name}=([^\s"]*)', files.get(f"/{UNITS}/{unit}.service", ""))
        return values[-1] if values else ""

    def unit_files(self, unit: str) -> list[str]:
        path = self.path(f"{UNITS}/{unit if '.' in unit else f'{unit}.service'}")
        paths = [*([path] if path.exists() else []), *sorted(Path(f"{path}.d").glob("*.conf"))]
        return [f"/{path.relative_to(self.root)}" for path in paths]

    def inputs(self, unit: str) -> dict[str, str]:
        """Return the content of a unit's files, and of the files that they name."""
        files = {path: self.read(path) for path in self.unit_files(unit)}
        text = "".join(files.values())
        paths = [
            *_CONFIGURATION.findall(text),
            *(path for path in _OTHER_INPUTS if path.split("/")[2] in text),
        ]
        paths += ["/etc/kubernetes/pki/ca.crt"] if unit == "kubelet" else []
        return files | {
            path: self.read(path) for path in paths if self.read(path) and "bootstrap" not in path
        }

    def problem(self, unit: str) -> str:
        if unit == "kube-proxy" and (
            self.flag(unit, "nodeport-addresses") == BAD_NODE_PORT_ADDRESSES
            or BAD_RELEASE in self.running().get(unit, {}).get("files", {}).values()
        ):
            return "nodePortAddresses selects none of this node's addresses"
        return ""

    def systemctl(self, *arguments: str) -> tuple[int, str]:
        """Return the exit code and output."""
        verb, *names = (argument for argument in arguments if not argument.startswith("-"))
        names, running = [name.removesuffix(".service") for name in names], self.running()
        if verb == "show":
            return 0, "\n".join(self._show(name, running.get(name)) for name in names)
        for name in names:
            link = self.path(f"{UNITS}/multi-user.target.wants/{name if '.' in name else f'{name}.service'}")
            if verb == "enable":
                link.parent.mkdir(exist_ok=True)
                link.touch()
            elif verb == "disable":
                for other in self.path(UNITS).glob(f"*.wants/{link.name}"):
                    other.unlink()
            action = {"enable": "start", "disable": "stop"}[verb] if "--now" in arguments else verb
            if action == "stop":
                running.pop(name, None)
            elif action in ("restart", "reload-or-restart") or action in (
                ("reload", "try-restart") if name in running else ("start",)
            ):
                if not self.unit_files(name):
                    return 5, f"Unit {name}.service not found."
                running[name] = {"started": time.time(), "files": self.inputs(name)}
        if running != self.running():
            self.write("run/units.json", json.dumps(running))
        return 0, ""

    def _show(self, name: str, process: dict[str, Any] | None) -> str:
        files = self.unit_files(name)
        started = round(process["started"] * 1e6) if process else 0
        properties = {
            "LoadState": "loaded" if files else "not-found",
            "ActiveState": "active" if process else "inactive",
            "UnitFileState": "disabled" if files else "",
            "NeedDaemonReload": "no",
            "InactiveExitTimestampMonotonic": started,
            "StateChangeTimestampMonotonic": started,
            "FragmentPath": "".join(path for path in files if not path.endswith(".conf")),
            "DropInPaths": " ".join(path for path in files if path.endswith(".conf")),
        }
        return "".join(f"{key}={value}\n" for key, value in properties.items())


def all_machines(directory: Path) -> dict[str, Machine]:
    return {name: Machine(directory / "machines" / name, name) for name in ADDRESSES}
