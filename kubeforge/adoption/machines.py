"""Reads how a machine runs its Kubernetes components and etcd. Nothing on the machine changes."""

import base64
import posixpath
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from string.templatelib import Template
from typing import Any

import msgspec

from control_plane.api import yamltext
from kubeforge import errors
from kubeforge.config import upstream
from kubeforge.inventory import model
from kubeforge.remote_state import machines as remote
from kubeforge.ssh import client as ssh

type Shell = Callable[[Template], str]
MANIFESTS = "/etc/kubernetes/manifests"
ADMIN_KUBECONFIG = "/etc/kubernetes/admin.conf"
ETCD_DATA = "/var/lib/etcd"
UNITS = "/etc/systemd/system"
RENEWAL_TIMER = "k8s-certs-renew.timer"
_MAX_FILES = 200
_REFERENCE_KEYS = frozenset(
    {"path", "kubeConfigFile", "certificate-authority", "client-certificate", "client-key", "tokenFile"}
)
"""Keys in the API server's configuration files that name other files."""


class Program(msgspec.Struct, frozen=True, kw_only=True):
    """A component. `flags` has every value of each flag. `files` has what they name, by its own paths."""

    version: str
    flags: dict[str, list[str]]
    files: dict[str, bytes] = {}
    environment: tuple[str, ...] = ()
    sidecars: tuple[str, ...] = ()

    def flag_value(self, name: str, default: str = "") -> str:
        return self.flags.get(name, [default])[-1]

    def flag_file_content(self, flag: str) -> bytes:
        return self.files.get(self.flag_value(flag), b"")


class Survey(msgspec.Struct, frozen=True, kw_only=True):
    """What runs on one machine. `static_pods` are the manifests of anything else.

    `etcd_directory` is etcd's data directory if that is not ETCD_DATA, which may then be occupied.
    `has_renewal_timer` and `has_kubelet_ip_filter` are kubespray's `auto_renew_certificates` and
    `kubelet_systemd_hardening`.
    """

    machine: model.Machine
    programs: dict[str, Program]
    static_pods: tuple[str, ...] = ()
    admin_kubeconfig: bytes = b""
    etcd_directory: str = ""
    is_etcd_path_occupied: bool = False
    has_renewal_timer: bool = False
    has_kubelet_ip_filter: bool = False


def _read_files_script(paths: Sequence[Template | str]) -> Template:
    return t"""
for file in {paths}; do
  [ -f "$file" ] && [ "$(stat -Lc %s "$file")" -lt 4194304 ] && echo "$(base64 -w0 "$file") $file"
done
true
"""


def _unit_script(name: str) -> Template:
    return t"""
pid=$(systemctl show --property=MainPID --value {name})
[ "$(cat /proc/$pid/comm 2>/dev/null)" = {name} ] || exit 0
base64 -w0 /proc/$pid/cmdline; echo
base64 -w0 /proc/$pid/environ; echo
/proc/$pid/exe --version | head -n 1
"""


def _etcd_directory_script(actual: str, usual: str) -> Template:
    return t"""
[ "$(readlink -f {actual})" = "$(readlink -f {usual})" ] && exit
if [ -L {usual} ] || mountpoint -q {usual} || [ -n "$(ls -A {usual} 2>/dev/null)" ]; then echo occupied
else echo free; fi
"""


def survey_machine(machine: model.Machine, known_hosts: Path) -> Survey:
    """Read one machine over SSH.

    Raises: errors.MachineError.
    """
    try:
        with ssh.connect(machine, known_hosts) as client:
            return read(machine, lambda script: remote.as_root(client, machine, script))
    except ssh.Unreachable as error:
        raise errors.MachineError([str(error)], hint=error.hint) from error


def read(machine: model.Machine, shell: Shell) -> Survey:
    """Read one machine through `shell`, which runs a script as root. Raises: errors.MachineError."""
    try:
        return _read_survey(machine, shell)
    except (ValueError, AttributeError, RecursionError) as error:
        problem = f"{machine.name}: the configuration of its components cannot be read: {error}"
        raise errors.MachineError([problem], hint="repair the machine, or remove its node") from error


def _read_survey(machine: model.Machine, shell: Shell) -> Survey:
    files = _read_files(shell, [t"{MANIFESTS}/*", ADMIN_KUBECONFIG])
    kubeconfig, programs = files.pop(ADMIN_KUBECONFIG, b""), {}
    for name in ("etcd", *upstream.CONTROL_PLANE):
        if manifest := files.pop(f"{MANIFESTS}/{name}.yaml", None):
            try:
                programs[name] = _read_static_pod(shell, parse_mapping(manifest)["spec"])
            except (LookupError, TypeError) as error:
                problem = f"{machine.name}: {MANIFESTS}/{name}.yaml is not a valid pod"
                raise errors.MachineError([problem], hint="repair the cluster first") from error
    for name in ("etcd", "kubelet"):
        output = "" if name in programs else shell(_unit_script(name))
        # A shell script that starts etcd in Docker has the process name etcd too.
        if output and (name != "etcd" or "\netcd Version" in output):
            programs[name] = _read_systemd_unit(shell, output)
    units = _read_files(shell, [f"{UNITS}/kubelet.service", t"{UNITS}/*.wants/{RENEWAL_TIMER}"])
    directory = programs["etcd"].flag_value("data-dir").rstrip("/") if "etcd" in programs else ETCD_DATA
    script = _etcd_directory_script(directory, ETCD_DATA)
    default_path = shell(script).strip() if directory != ETCD_DATA else ""
    return Survey(
        machine=machine,
        programs=programs,
        static_pods=tuple(map(posixpath.basename, files)),
        admin_kubeconfig=kubeconfig,
        etcd_directory=directory if default_path else "",
        is_etcd_path_occupied=default_path == "occupied",
        has_renewal_timer=any(path.endswith(RENEWAL_TIMER) for path in units),
        has_kubelet_ip_filter=b"\nIPAddressDeny=" in units.get(f"{UNITS}/kubelet.service", b""),
    )


def parse_mapping(content: bytes | str) -> dict[str, Any]:
    """Return a YAML or JSON mapping. Other content, such as a certificate, gives an empty one.

    The parser is that of Kubernetes, which limits what aliases expand to.
    """
    try:
        parsed_document = yamltext.load(content.encode() if isinstance(content, str) else content)
    except ValueError:
        return {}
    return parsed_document if isinstance(parsed_document, dict) else {}


def parse_flags(arguments: Sequence[str]) -> dict[str, list[str]]:
    """Parse `--name=value`, `--name value` and `--name`."""
    flags: dict[str, list[str]] = {}
    for argument, next_argument in zip(arguments, [*arguments[1:], "-"], strict=False):
        if argument.startswith("-"):
            name, equals, value = argument.lstrip("-").partition("=")
            if not equals:
                value = "true" if next_argument.startswith("-") else next_argument
            flags.setdefault(name.replace("_", "-"), []).append(value)
    return flags


def is_loopback(host: str | None) -> bool:
    """Return whether a host name or address means the machine that uses it."""
    return bool(re.fullmatch(r"127(\.\d+){3}|::1|(.+\.)?localhost(\.localdomain)?", host or ""))


def ca_key_path(certificate: str) -> str:
    """Return where kubeadm (`ca.key`) or kubespray (`ca-key.pem`) keeps the key of a CA."""
    stem, extension = posixpath.splitext(certificate)
    return f"{stem}-key.pem" if extension == ".pem" else f"{stem}.key"


def flag_paths(flag: str, value: str) -> list[str]:
    """Return the absolute paths in a flag's value."""
    parts = value.partition(":")[0].split(",") if flag == "tls-sni-cert-key" else [value]
    return [candidate for candidate in parts if candidate.startswith("/")]


def referenced_paths(path: str, content: bytes) -> set[str]:
    """Return the absolute paths of the files that a configuration file names."""

    def iter_referenced_paths(value: Any) -> Iterator[str]:
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            if isinstance(item, dict | list):
                yield from iter_referenced_paths(item)
            elif key in _REFERENCE_KEYS and item and isinstance(item, str):
                yield posixpath.normpath(posixpath.join(posixpath.dirname(path), item))

    return set(iter_referenced_paths(parse_mapping(content)))


def _parse_version(text: str) -> str:
    match = re.search(r"[0-9]+\.[0-9]+\.[0-9]+", text)
    return match[0] if match else ""


def _etcd_flags_from_environment(environment: Mapping[str, str]) -> dict[str, list[str]]:
    return {
        name.removeprefix("ETCD_").lower().replace("_", "-"): [value]
        for name, value in environment.items()
        if name.startswith("ETCD_")
    }


def _read_static_pod(shell: Shell, spec: Mapping[str, Any]) -> Program:
    container, *sidecars = spec["containers"]
    environment = {variable["name"]: variable.get("value", "") for variable in container.get("env") or ()}
    flags = _etcd_flags_from_environment(environment) | parse_flags(
        [*container.get("command", ()), *container.get("args", ())]
    )
    volumes = {
        volume["name"]: volume["hostPath"]["path"]
        for volume in spec.get("volumes") or ()
        if "hostPath" in volume
    }
    mounts = {
        volume_mount["mountPath"].rstrip("/"): volumes[volume_mount["name"]].rstrip("/")
        for volume_mount in container.get("volumeMounts") or ()
        if volume_mount["name"] in volumes
    }

    def to_host_path(path: str) -> str:
        mount = max((mount for mount in mounts if f"{path}/".startswith(f"{mount}/")), key=len, default="")
        return f"{mounts.get(mount, '')}{path.removeprefix(mount)}"

    if "data-dir" in flags:
        flags["data-dir"] = [to_host_path(flags["data-dir"][-1])]
    return Program(
        version=_parse_version(container["image"].partition("@")[0].rpartition("/")[2]),
        flags=flags,
        files=_read_referenced_files(shell, flags, to_host_path),
        environment=tuple(name for name in environment if not name.startswith("ETCD_")),
        sidecars=tuple(sidecar["name"] for sidecar in sidecars),
    )


def _read_systemd_unit(shell: Shell, output: str) -> Program:
    lines = output.splitlines()
    arguments, variables = (base64.b64decode(line).decode().rstrip("\0").split("\0") for line in lines[:2])
    flags = _etcd_flags_from_environment(
        dict(variable.partition("=")[::2] for variable in variables)
    ) | parse_flags(arguments)
    file_flags: dict[str, list[str]] = {
        name: flags[name] for name in ("config", "trusted-ca-file", "peer-trusted-ca-file") if name in flags
    }
    files = _read_referenced_files(shell, file_flags, str)
    files |= _read_files(
        shell, [t"{directory}/*.conf" for directory in flags.get("config-dir", ()) if directory]
    )
    return Program(version=_parse_version(" ".join(lines[2:])), flags=flags, files=files)


def _read_referenced_files(
    shell: Shell, flags: Mapping[str, list[str]], host_path_of: Callable[[str], str]
) -> dict[str, bytes]:
    """Read the files that flags name, the keys of CAs, and the files that those files name."""
    flag_files = [
        (name, path) for name, values in flags.items() for value in values for path in flag_paths(name, value)
    ]
    pending_paths = {path for name, path in flag_files if name != "audit-log-path"}
    pending_paths |= {ca_key_path(path) for name, path in flag_files if name.endswith("ca-file")}
    files: dict[str, bytes] = {}
    while pending_paths:
        if len(files) + len(pending_paths) > _MAX_FILES:
            raise ValueError(f"one of them refers to more than {_MAX_FILES} files")
        contents = _read_files(shell, [host_path_of(path) for path in sorted(pending_paths)])
        new_files = {
            path: contents[host_path_of(path)] for path in pending_paths if host_path_of(path) in contents
        }
        files |= new_files
        pending_paths = {
            reference for path, content in new_files.items() for reference in referenced_paths(path, content)
        } - files.keys()
    return files


def _read_files(shell: Shell, paths: Sequence[Template | str]) -> dict[str, bytes]:
    """Read the files that exist. Only a Template can have wildcards."""
    lines = shell(_read_files_script(paths)).splitlines() if paths else []
    return {path: base64.b64decode(text) for text, _, path in (line.partition(" ") for line in lines)}
