"""Describes a cluster without what differs between uninterrupted runs: keys, times and generated names."""

import hashlib
import ipaddress
import json
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from pathlib import Path

from control_plane.api import meta
from kubeforge.remote_state import archive
from kubeforge.state import local as states
from tests.interruptions import invariants, machines, volumes

_KEY = re.compile(
    r"-----BEGIN [^-]+-----[^-]+-----END [^-]+-----|LS0tLS1CRUdJT[\w+/=]+|(?<=secret: )\S+"
    r"|[\w+/]{43}=(?= key)|\$ANSIBLE_VAULT;.*[\n0-9a-f]+"
)
_VARYING = re.compile(
    r"\b1[789]\d{8}\b|\d{4}-\d\d-\d\dT[\d:.]+Z|(?<=name: )key-?\w+|(?<=> key)\d+|(?<=/case-)\d+"
    r"""|(?<="resourceVersion": ")\d+|\d{4}-\d\d-\d\d \d\d:\d\d UTC"""
)
_RANDOM_UID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}")
_REPLACED_VOLUME = re.compile(r"replaced-(pvc-[\w-]{36})-[\d-]+")
_IGNORED_FILES = re.compile(
    r"^(run|tmp|etc/kubeforge/state|var/lib/kube-apiserver|var/backups/kubeforge"
    r"|var/lib/kubeforge/cluster-backup)/"
)
"""`status` judges the backups."""


def keys_in(directory: Path) -> frozenset[str]:
    """Return the keys and certificates on the machines."""
    return frozenset(
        key
        for machine in machines.all_machines(directory).values()
        for _, text in _files(machine)
        for key in _KEY.findall(text)
    )


def describe(
    directory: Path, state: states.ClusterState, objects: list[meta.Object], old_keys: Collection[str]
) -> dict[str, str]:
    """Return a text for each file, service and object. Keys appear only as old or new."""

    def mask(text: str) -> str:
        return _VARYING.sub("*", _KEY.sub(lambda match: "<old>" if match[0] in old_keys else "<new>", text))

    result, stand_ins = dict(_objects(objects, mask)), machines.all_machines(directory)
    for name, machine in stand_ins.items():
        result |= {
            f"{name} /{path}": mask(text)
            for path, text in _files(machine)
            if not _is_duplicate(machine, path)
        }
        for unit, process in machine.running().items():
            files = machine.inputs(unit)
            stale = [path for path in files if files[path] != process["files"].get(path)]
            result[f"{name} runs {unit}"] = f"with earlier versions of {stale}"
    shared = archive.read_files(state, sealed=False)
    (copy,) = stand_ins["cp1"].path("etc/kubeforge/state").glob("*.gz*")
    published = archive.unpack_archive(copy.read_bytes(), volumes.PASSPHRASE)
    result |= {f"state {path}": mask(content.decode()) for path, content in shared.items()}
    result["unpublished state"] = str(sorted({path for path, _ in shared.items() ^ published.items()}))
    texts = dict[str, set[str]]()  # Several new volumes have the same name without their UIDs.
    for key, text in result.items():
        name = _RANDOM_UID.sub("*", key)
        texts[name] = {_RANDOM_UID.sub("*", text), *(texts.get(name, ()) if "pvc-*" in name else ())}
    return {_REPLACED_VOLUME.sub(r"replaced-\1", key): "\n".join(sorted(texts[key])) for key in texts}


def _is_duplicate(machine: machines.Machine, path: str) -> bool:
    """A restore that had finished before its run was killed is repeated, and keeps the restored files too."""
    if not (match := _REPLACED_VOLUME.search(path)):
        return False
    rows = f"{path[: match.end()]}/rows"
    return machine.read(rows) == machine.read(_REPLACED_VOLUME.sub(r"\1", rows))


def digest(published: bytes) -> str:
    """Return a digest of a published state that is the same in every run, and tells its steps apart."""
    files, numbers = sorted(archive.unpack_archive(published, volumes.PASSPHRASE).items()), dict[str, str]()
    # That record has whole PersistentVolumes. The journal's entry names its step too.
    text = "".join(f"{path}\n{content.decode()}" for path, content in files if "volume-transfer" not in path)
    text = _KEY.sub(lambda match: numbers.setdefault(match[0], f"<{len(numbers)}>"), text)
    return hashlib.sha256(_VARYING.sub("*", text).encode()).hexdigest()[:8]


def _files(machine: machines.Machine) -> Iterator[tuple[str, str]]:
    for path in machine.root.rglob("*"):
        if path.is_file() and not _IGNORED_FILES.match(name := str(path.relative_to(machine.root))):
            yield name, path.read_text()


def _objects(objects: list[meta.Object], mask: Callable[[str], str]) -> Iterator[tuple[str, str]]:
    pods = Counter[str]()
    for obj in objects:
        kind, metadata = obj["kind"], obj["metadata"]
        if kind == "Pod":
            state = "ready" if invariants.is_ready(obj) else obj["status"].get("phase")
            name = meta.labels_of(obj).get("app") or metadata.get("generateName") or metadata["name"]
            pods[
                f"{state} pods {metadata['namespace']}/{name} in {_network(obj['status'].get('podIP'))}"
            ] += 1
            continue
        if meta.key_of(obj) == ("default", "kubernetes"):
            obj["spec"].pop("ports")  # The API server of each case has another port.
        fields = {key: value for key, value in obj.items() if key not in ("apiVersion", "metadata", "status")}
        fields |= {
            key: metadata.get(key) for key in ("labels", "annotations", "finalizers", "deletionTimestamp")
        }
        for key in ("clusterIP", "podCIDR"):
            if address := fields.get("spec", {}).get(key):
                fields["spec"] = fields["spec"] | {key: _network(address), f"{key}s": None}
        text = json.dumps(fields, indent=1, sort_keys=True).replace("\\n", "\n")
        yield f"{kind} {meta.key_of(obj)}", mask(text)
    yield from ((name, str(count)) for name, count in pods.items())


def _network(address: str | None) -> str:
    """Return a network that is large enough to tell only the old CIDR from the new one."""
    if not address or address == "None":
        return "no network"
    return str(ipaddress.ip_network(f"{address.partition('/')[0]}/16", strict=False))
