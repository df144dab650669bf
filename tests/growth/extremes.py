"""Gives the example objects extreme magnitudes and unusual spellings. A case is a list of edits.

The numbers and quantities come from the API schemas, so a new field is covered.
"""

import copy
import functools
import re
from collections.abc import Callable, Iterator

from tests.growth import examples, fields

type Edit = Callable[[dict], None]
_LARGEST = {"int32": 2**31 - 1, "int64": 2**63 - 1}
#: These ask for that many pods.
_COUNTS = r"\.(replicas|parallelism|completions|maxReplicas|minReplicas)$"
_ADDRESS = re.compile(r"10\.\d+\.\d+\.\d+")


def example(kind: str) -> dict:
    """An object with an item in each list, except those that would keep a pod from starting."""
    left_out = rf"{examples.BLOCKING}|ephemeralContainers|\.template$"
    return fields.grow(kind, {path: 1 for path in fields.growable() if not re.search(left_out, path)})


def _set(path: str, value: object, obj: dict) -> None:
    """Sets the field in the first place where the object has its parent, if there is one."""
    _, *parents, last = path.split(".")
    nodes = [obj]
    for name in parents:
        children = [node[name] for node in nodes if name in node]
        nodes = [item for child in children for item in (child if isinstance(child, list) else [child])]
    if nodes:
        nodes[0][last] = copy.deepcopy(value)


def _scalar_edits(kind: str, value_of: Callable[[str], object]) -> Iterator[Edit]:
    for path, form in fields.scalars(kind).items():
        if (value := value_of(form)) is not None and not re.search(rf"{_COUNTS}|\.status\.", path):
            yield functools.partial(_set, path, value)


def _quantities(amount: str, kind: str) -> Iterator[Edit]:
    yield from _scalar_edits(kind, {"quantity": amount}.get)
    amounts = dict.fromkeys(("cpu", "memory", "ephemeral-storage"), amount)
    for path in ("Pod.spec.containers.resources", "Pod.spec.initContainers.resources"):
        yield functools.partial(_set, path, {"requests": amounts, "limits": amounts})
    if kind == "PersistentVolumeClaim":
        yield functools.partial(_set, f"{kind}.spec.resources", {"requests": {"storage": amount}})


def _limits(amount: str, kind: str) -> Iterator[Edit]:
    """With small requests, the pod fits on the node, and the kubelet converts its limits."""
    resources = ("cpu", "memory", "ephemeral-storage")
    value = {"requests": dict.fromkeys(resources, "1m"), "limits": dict.fromkeys(resources, amount)}
    if kind == "Pod":
        yield functools.partial(_set, "Pod.spec.containers.resources", value)
        yield from _scalar_edits(kind, {"quantity": amount}.get)


def _respell(spell: Callable[[str], str], node: object) -> None:
    for key, value in node.items() if isinstance(node, dict) else enumerate(node):
        if isinstance(value, dict | list):
            _respell(spell, value)
        elif isinstance(value, str) and _ADDRESS.fullmatch(value):
            node[key] = spell(value)


def _addresses(spell: Callable[[str], str], _: str) -> Iterator[Edit]:
    yield functools.partial(_respell, spell)


def _deep_hosts(kind: str) -> Iterator[Edit]:
    hosts = [f"h{number}.{'a.' * 121}b" for number in range(3000)]
    if kind == "Ingress":
        yield functools.partial(_set, "Ingress.spec.rules", [{"host": host} for host in hosts[:1500]])
        yield functools.partial(_set, "Ingress.spec.tls", [{"hosts": hosts[1500:], "secretName": "a"}])
    elif kind.endswith("Route"):
        yield functools.partial(_set, f"{kind}.spec.hostnames", [f"*.{host[6:]}" for host in hosts[:1]])


CASES: dict[str, Callable[[str], Iterator[Edit]]] = {
    "largest integers": lambda kind: _scalar_edits(kind, _LARGEST.get),
    "huge quantities": functools.partial(_quantities, "1e30"),
    "largest 64-bit quantities": functools.partial(_quantities, str(2**63 - 1)),
    "tiny quantities": functools.partial(_quantities, "1n"),
    "huge limits": functools.partial(_limits, "1e30"),
    "mapped addresses": functools.partial(_addresses, lambda address: f"::ffff:{address}"),
    "addresses with leading zeros": functools.partial(_addresses, lambda address: f"0{address}"),
    "hosts with many labels": _deep_hosts,
}

#: What a kubelet can write about its own Node.
NODE_STATUSES = {
    "huge capacity": dict.fromkeys(
        ("capacity", "allocatable"), dict.fromkeys(("cpu", "memory", "ephemeral-storage"), "1e30")
    ),
    "many addresses": {
        "addresses": [{"type": "InternalIP", "address": f"198.18.{n >> 8}.{n & 255}"} for n in range(28_000)]
    },
    "other spellings of addresses": {
        "addresses": [{"type": "InternalIP", "address": text} for text in ("::ffff:c612:1", "198.018.0.2")]
    },
    "huge image": {"images": [{"names": [examples.IMAGE], "sizeBytes": 2**63 - 1}]},
}
