"""Writes inventories, and collects their errors."""

import textwrap
from pathlib import Path

import pytest

from kubeforge import errors
from kubeforge.inventory import load


def write(directory: Path, settings: str = "", children: str = "", name: str = "my.yml") -> Path:
    children = children or "control_plane: {hosts: {cp1: {ansible_host: 192.0.2.11}}}"
    text = f"all:\n  vars:\n    kubeforge:\n      name: test\n{textwrap.indent(settings, ' ' * 6)}\n"
    text += f"  children:\n{textwrap.indent(textwrap.dedent(children), ' ' * 4)}\n"
    path = directory / name
    path.write_text(text)
    return path


def host_group_yaml(group: str, *addresses: str) -> str:
    prefix = {"control_plane": "cp", "workers": "w", "etcd": "e", "load_balancer": "lb"}[group]
    entries = ", ".join(f"{prefix}{n}: {{ansible_host: {a}}}" for n, a in enumerate(addresses, 1))
    return f"{group}: {{hosts: {{{entries}}}}}\n"


def load_errors(path: Path) -> str:
    def unknown(name: str) -> str:
        raise OSError(name)

    with pytest.raises(errors.ConfigError) as raised:
        load.load(path, resolve=unknown)
    assert raised.value.exit_code == 3
    return "\n".join(raised.value.problems)
