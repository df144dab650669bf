"""Imports the extra arguments of components; pure."""

import shlex
from collections.abc import Iterable
from typing import NamedTuple

from kubeforge.config import component_flags
from kubeforge.inventory.importers.result import Imported
from kubeforge.inventory.importers.tracking import TrackedValue

_PER_MACHINE_FLAGS = (
    *("advertise-address", "advertise-client-urls", "initial-advertise-peer-urls", "initial-cluster"),
    *("listen-client-urls", "listen-peer-urls", "name", "hostname-override", "provider-id"),
)
#: Flags that several components, or the installer, have to agree on.
_SETTINGS = {
    ("kube-apiserver", "service-cluster-ip-range"): "service_cidr",
    ("kube-apiserver", "service-node-port-range"): "node_port_range",
    ("kube-controller-manager", "cluster-cidr"): "pod_cidr",
    ("kube-controller-manager", "node-cidr-mask-size"): "node_cidr_mask_size",
    ("kube-controller-manager", "node-cidr-mask-size-ipv4"): "node_cidr_mask_size",
    ("kube-controller-manager", "node-cidr-mask-size-ipv6"): "node_cidr_mask_size_ipv6",
    ("kube-controller-manager", "service-cluster-ip-range"): "service_cidr",
}


class Argument(NamedTuple):
    """A component's flag and the place in the imported file that set it."""

    name: str
    value: str
    source: TrackedValue

    def reject(self, reason: str) -> None:
        self.source.reject(reason if self.name in self.source.name + reason else f"--{self.name}: {reason}")


def read(source: TrackedValue) -> list[Argument]:
    """Read a mapping, a list of `name=value` strings, or kubeadm's list of names and values."""
    arguments = [
        Argument(name.lstrip("-"), value.read_text(), value)
        for name, entry in source.entries().items()
        for value in entry.items() or [entry]
        if value.read_scalar() is not None
    ]
    for item in [source] if isinstance(source.value, str) else source.items():
        if text := item.read_text():
            name, equals, value = text.lstrip("-").partition("=")
            arguments.append(Argument(name, value if equals else "true", item))
        elif name := item["name"].read_text():
            arguments.append(Argument(name, item["value"].read_text(), item))
    return arguments


def parse_command_line(source: TrackedValue) -> dict[str, str | list[str]]:
    """Read shell words as flags by name, without dashes. A repeated flag has a list of values."""
    try:
        words = [word for text in source.read_strings() for word in shlex.split(text)]
    except ValueError as error:
        source.reject(f"cannot be split into arguments: {str(error).lower()}")
        return {}
    by_name: dict[str, list[str]] = {}
    words.reverse()
    while words:
        word = words.pop()
        name, equals, value = word.lstrip("-").partition("=")
        if not equals:
            takes_flags = name.endswith(("-arg", "-args"))
            has_value = word.startswith("-") and words and (takes_flags or not words[-1].startswith("-"))
            value = words.pop() if has_value else "true"
        by_name.setdefault(name, []).append(value)
    return {name: values if len(values) > 1 else values[0] for name, values in by_name.items()}


def supported_arguments(component: str, arguments: Iterable[Argument]) -> dict[str, Argument]:
    """Return the arguments that the component supports, with repeated list flags joined by commas."""
    table = component_flags.TABLES.get(component)
    by_name: dict[str, Argument] = {}
    arguments = list(arguments)
    others = {argument.name: argument.value for argument in arguments}
    for argument in arguments:
        name, value, _ = argument
        if name in _PER_MACHINE_FLAGS:
            argument.reject("KubeForge sets this flag for each machine")
        elif problem := component_flags.flag_error(component, name, value, others):
            argument.reject(problem)
        elif name not in by_name or by_name[name].value == value:
            by_name[name] = argument
        elif table and name in table.flags and table.flags[name].type in ("strings", "map"):
            by_name[name] = argument._replace(value=f"{by_name[name].value},{value}")
        else:
            by_name[name].reject("the flag is repeated, and only its last value was imported")
            by_name[name] = argument
    return by_name


def _import_as_setting(result: Imported, component: str, argument: Argument) -> bool:
    """Set the setting for a flag, and return whether there is one."""
    setting = _SETTINGS.get((component, argument.name))
    if setting is None:
        return False
    cidrs = str(result.get("pod_cidr") or "")
    if argument.name == "node-cidr-mask-size" and ":" in cidrs and "." not in cidrs:
        setting = "node_cidr_mask_size_ipv6"
    result.set_setting(
        setting, int(argument.value) if argument.value.isdecimal() else argument.value, argument.source
    )
    return True


def import_arguments(result: Imported, component: str, arguments: Iterable[Argument]) -> None:
    """Add arguments to `component_flags`, or to the settings that stand for them."""
    remaining_args = [
        argument for argument in arguments if not _import_as_setting(result, component, argument)
    ]
    for name, argument in supported_arguments(component, remaining_args).items():
        existing_flags = result.settings.setdefault("component_flags", {}).setdefault(component, {})
        if existing_flags.setdefault(name, argument.value) != argument.value:
            argument.reject("the flag already has another value, and applies to the whole cluster")
