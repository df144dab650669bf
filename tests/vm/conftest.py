"""Clusters on a real VM. To run single tests without installing a cluster each time, keep the VM:

    VM_DIRECTORY=$PWD/.cache/vm/kept .venv/bin/pytest -s tests/vm -k huge_pages

The last test removes the VM.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeforge.providers.libvirt.virsh import Virsh
from tests.support import hypervisor
from tests.vm import machine


@pytest.fixture(scope="session")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return Path(machine.KEPT).resolve() if machine.KEPT else tmp_path_factory.mktemp("vm")


@pytest.fixture(scope="session")
def virsh(directory: Path) -> Iterator[Virsh]:
    with hypervisor.running_libvirtd(directory), hypervisor.connect_over_ssh(directory) as connection:
        yield connection
