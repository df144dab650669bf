"""Serves the installer's SSH sessions. Shell scripts are not run, but answered from the machine's files."""

import base64
import os
import re
import shutil
import time
import traceback
from collections.abc import Callable, Mapping
from typing import Any

from tests.interruptions import backups, effects, end_state, processes, programs, volumes
from tests.interruptions.machines import DATASTORE, UNITS, Machine

CONNECTION_BROKE = 255
_IDENTITY, _ARCHIVES = "etc/kubeforge/machine.json", "etc/kubeforge/state"


class Broken(Exception):
    """The connection broke before the machine received a write."""


class Logins:
    """`on_change` is called after each write."""

    def __init__(
        self,
        machines: Mapping[str, Machine],
        writes: effects.Effects,
        on_change: Callable[[], None],
        volume_programs: volumes.Programs,
    ) -> None:
        self._machines, self._writes, self._on_change = machines, writes, on_change
        self._volume_programs = volume_programs

    def call(self, name: str, program: str, params: dict[str, Any], *, check: bool) -> dict[str, Any]:
        """Run one of the collection's programs. Raises: Broken."""
        if (machine := self._machines[name]).is_off:
            raise Broken
        with self._writes.lock, self._writes.write(f"{name} {_describe_call(program, params)}") as write:
            if write.fails:
                raise Broken
            running = machine.running()
            reply, write.has_effect = programs.run(machine, program, params, check=check)
            if running != machine.running():
                self._on_change()
            return reply

    def serve(self, session: Any) -> int:
        (machine,) = (machine for machine in self._machines.values() if machine.address == session.address)
        try:
            if machine.is_off:
                raise Broken
            if session.runs_programs:
                for program, params, check in session.requests():
                    session.reply(self.call(machine.name, program, params, check=check))
            elif "flock -n 9" in session.command:
                for _ in session.stdin:
                    session.write("held\n")
            else:
                session.write(self._run_script(machine, session.command, session.stdin.read()))
        except Broken:
            raise BrokenPipeError from None
        except ConnectionError:
            raise
        except Exception:
            # The installer would take this for an unreachable machine, and might continue.
            traceback.print_exc()
            os._exit(processes.HARNESS_ERROR)
        return 0

    def _run_script(self, machine: Machine, command: str, stdin: bytes) -> str | bytes:
        script = command.removeprefix("sh -c '").removesuffix("'").replace("'\"'\"'", "'")
        script = re.sub(r'^export PATH="[^"]*"; ', "", script)
        with self._writes.lock:
            if match := re.search(r"/(volume-\w+) --request$", script):
                return self._answer_volume_request(machine, match[1], stdin)
            if "random/boot_id" in script and f'[ "$boot" = {machine.boot} ]' not in script:
                return f"{machine.boot}\n"
            for pattern, change in _WRITES.items():
                if match := re.search(pattern, script):
                    description = f"{machine.name} script {change.__name__.lstrip('_')}"
                    milestone = end_state.digest(base64.b64decode(stdin)) if change is _publish_state else ""
                    with self._writes.write(description, milestone) as write:
                        if write.fails:
                            raise Broken
                        output = change(machine, match, stdin)
                        self._on_change()
                        return output or ""
            for pattern, read in _READS.items():
                if match := re.search(pattern, script):
                    return read(machine, match)
        raise NotImplementedError(f"add this script to {__file__}:\n{script}")

    def _answer_volume_request(self, machine: Machine, program: str, stdin: bytes) -> str:
        request = volumes.decode(program, stdin)
        if not (description := volumes.describe_write(request)):
            return self._volume_programs.answer(machine, request)
        with self._writes.write(f"{machine.name} volume {description}") as write:
            if write.fails:
                raise Broken
            return self._volume_programs.answer(machine, request)


def _describe_call(program: str, params: dict[str, Any]) -> str:
    files = params.get("files") if program == "files" else ()
    details = [params.get("operation"), params.get("name"), params.get("state") == "stopped" and "stopped"]
    is_first_pass = (params.get("rollout") or {}).get("step") == "hold"
    words = [program, *details, files and files[-1]["dest"], is_first_pass and "(first pass)"]
    return " ".join(filter(None, words))


def _certificate(machine: Machine, kind: str) -> str:
    pem = machine.read(f"var/lib/kubelet/pki/kubelet-{kind}-current.pem")
    return "".join(pem.partition("-----END")[0].splitlines()[1:])


def _facts(machine: Machine, match: re.Match[str]) -> str:
    """Answers kubeforge/preflight/facts.py."""
    units = "".join(
        machine.read(f"{UNITS}/{unit}.service") for unit in ("kube-apiserver", "kube-controller-manager")
    )
    fixed = "cluster-cidr|service-cluster-ip-range|datastore|node-cidr-mask-size"
    kubelet, keepalived = (
        machine.read("var/lib/kubelet/config.yaml"),
        machine.read("etc/keepalived/keepalived.conf"),
    )
    flags = re.findall(rf"--((?:{fixed})=\S*)", units)
    flags += [f"cluster-domain={name}" for name in re.findall(r"^clusterDomain: (.*)", kubelet, re.MULTILINE)]
    flags += [f"cluster-dns={address}" for address in re.findall(r"clusterDNS:\n *- (.*)", kubelet)]
    has_own_network = bool(machine.unit_files("kube-network"))
    facts = {
        "uid": "0",
        "sudo": "yes",
        "os": "debian",
        "os_version": "12",
        "arch": "x86_64",
        "hostname": machine.name,
        "systemd": "yes",
        "cpus": 8,
        **dict.fromkeys(("memory", "memory_free", "disk", "disk_size"), 1 << 36),
        "cgroups": "cpu memory pids",
        "time": int(time.time()),
        "addresses": machine.address,
        "interfaces": f"eth0,{machine.address}/24,0",
        "identity": machine.read(_IDENTITY).replace("\n", ""),
        "former": "".join(path.name for path in machine.root.glob("opt/kubeforge/releases/[!.]*")),
        "kubelet_client": _certificate(machine, "client"),
        "kubelet_server": _certificate(machine, "server"),
        "flags": " ".join(flags),
        "own_units": " ".join(f"/{UNITS}/{path.name}" for path in machine.path(UNITS).glob("*.service")),
        "sqlite": machine.path(DATASTORE).exists() and "yes",
        "network_plugin": machine.read("etc/kubeforge/network-plugin").strip()
        or (has_own_network and "kubeforge"),
        "pod_ranges": machine.read("run/pod-ranges"),
        "port": "kube-apiserver" in machine.running() and "*:6443 kube-apiserver.service python3",
        "api_url": "".join(re.findall(r"server: (.*)", machine.read("etc/kubernetes/kubelet.conf"))),
        "api_vip": "".join(re.findall(r"virtual_ipaddress \{\s*([^/\s]*)", keepalived)),
        "api_vip_interface": "".join(re.findall(r"^ *interface (.*)", keepalived, re.MULTILINE)[:1]),
    }
    return "".join(f"{key}={value}\n" for key, value in facts.items() if value)


def _identity_line(machine: Machine) -> str:
    return machine.read(_IDENTITY).replace("\n", "") + "\n"


def _status(machine: Machine, match: re.Match[str]) -> str:
    states = ("active\n" if unit in machine.running() else "inactive\n" for unit in match[1].split())
    return "".join(states) + _identity_line(machine)


def _list_archives(machine: Machine, match: re.Match[str]) -> str:
    return _identity_line(machine) + "".join(
        f"{path.name}\n" for path in machine.path(_ARCHIVES).glob("*.gz*")
    )


def _read_files(machine: Machine, match: re.Match[str]) -> str:
    texts = {path: machine.read(f"{match[1]}/{path}") for path in match[2].split()}
    return "".join(
        f"{path} {base64.b64encode(text.encode()).decode()}\n" for path, text in texts.items() if text
    )


def _publish_state(machine: Machine, match: re.Match[str], stdin: bytes) -> None:
    shutil.rmtree(machine.path(_ARCHIVES), ignore_errors=True)
    machine.path(_ARCHIVES).mkdir(parents=True)
    machine.path(match[1]).write_bytes(base64.b64decode(stdin))


def _renew_kubelet_certificates(machine: Machine, match: re.Match[str], stdin: bytes) -> None:
    shutil.rmtree(machine.path("var/lib/kubelet/pki"))
    machine.systemctl("restart", "kubelet")


def _replace_kubeconfig(machine: Machine, match: re.Match[str], stdin: bytes) -> None:
    if machine.read(path := f"etc/kubernetes/{match[1]}"):
        machine.write(path, stdin.decode())


def _write_volume_keys(machine: Machine, match: re.Match[str], stdin: bytes) -> None:
    machine.write(volumes.KEYS, stdin.decode())


def _delete_kubelet_certificate(machine: Machine, match: re.Match[str], stdin: bytes) -> None:
    machine.path("var/lib/kubelet/pki/kubelet-client-current.pem").unlink(missing_ok=True)


def _restart(machine: Machine, match: re.Match[str], stdin: bytes) -> str:
    machine.systemctl("try-restart", match[1])
    return "restarted\n" if "echo restarted" in match.string else ""


def _reboot(machine: Machine, match: re.Match[str], stdin: bytes) -> str:
    boot = machine.boot
    machine.reboot()
    return f"{boot}\n"


_READS: dict[str, Callable[[Machine, re.Match[str]], str | bytes]] = {
    r"/cluster-backup (--list .*); fi; ls (\S+)": backups.describe_target,
    r"^(?:\[ ! -e \S+ \] \|\| ls -A|ls) (/var/backups\S*)": lambda machine, match: backups.list_directory(
        machine, match[1]
    ),
    r"^cat -- (/var/backups\S*)$": lambda machine, match: machine.path(match[1]).read_bytes(),
    "os_version=": _facts,
    r"^cd \S+ && timeout \d+ nice du ": lambda machine, match: "",
    r"^cd (\S+) && for file in ([^;]+); do .*base64 -w0": _read_files,
    r"^systemctl is-active ([\w. -]+)\n": _status,
    f"ls /{_ARCHIVES}": _list_archives,
    f"^ls /{volumes.DIRECTORY} ": lambda machine, match: "".join(
        f"{path.name}\n" for path in machine.path(volumes.DIRECTORY).glob("*")
    ),
    r"^cd /(\S+) .* for record in (\S+);": lambda machine, match: "".join(
        f"{path.relative_to(machine.path(match[1]))}\n" for path in machine.path(match[1]).glob(match[2])
    ),
    r"^base64 -w0 (\S+)$": lambda machine, match: base64.b64encode(
        machine.path(match[1]).read_bytes()
    ).decode(),
    # The login's test, the wait for a node's new range, the firewall's warnings, and the pods' tokens.
    r"^true$|does not use the new range|python3 -IS -c .* (- check|connect)|\^eyJ": lambda machine, match: "",
}
_WRITES: dict[str, Callable[[Machine, re.Match[str], bytes], str | None]] = {
    rf"mv /{_ARCHIVES}/.new (\S+)": _publish_state,
    r"cluster-backup && echo (\w+) >setup": backups.back_up,
    r"mv \.kube-proxy\.conf\.new (\S+)": _replace_kubeconfig,
    f"f=/{volumes.KEYS}; cat": _write_volume_keys,
    "^rm -f /var/lib/kubelet/pki/kubelet-client-": _delete_kubelet_certificate,
    "systemctl reboot": _reboot,
    "certificate_renewal.kubelet": _renew_kubelet_certificates,
    r"systemctl (?:try-)?restart (?:--no-block )?([\w-]+)": _restart,
}
