"""Warnings about etcd and containerd versions that are past their end of life."""

import datetime
import subprocess
from pathlib import Path

import msgspec
import pytest

from kubeforge.config.runtimes import ContainerRuntimeSettings
from kubeforge.inventory import load
from kubeforge.software import end_of_life
from kubeforge.ssh import shell

INVENTORY = load.load(Path(__file__).parents[4] / "inventories" / "local.yml")
TODAY = datetime.date(2026, 12, 27)


def end_of_life_warnings(versions, today=TODAY, inventory=INVENTORY):
    return list(
        end_of_life.end_of_life_warnings(
            inventory, {machine.name: versions for machine in inventory.machines}, today
        )
    )


@pytest.mark.parametrize(
    ("program", "output", "version"),
    [
        ("etcd", "etcd Version: 3.4.23\nGo Version: go1.19.8", "3.4"),
        ("containerd", "containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1", "1.6"),
        ("containerd", "containerd containerd.io v2.10.0 1c4457e0", "2.10"),
        ("containerd", "unexpected", None),
    ],
)
def test_end_of_life_script_reads_installed_version(tmp_path, program, output, version):
    for name in ("etcd", "containerd"):
        (tmp_path / name).write_text("#!/bin/sh\n" + (f"echo '{output}'" if name == program else "exit 127"))
        (tmp_path / name).chmod(0o755)
    environment = {"PATH": f"{tmp_path}:/usr/bin:/bin"}
    result = subprocess.run(
        ["sh", "-c", shell.render(end_of_life.SCRIPT)],
        env=environment,
        capture_output=True,
        text=True,
        check=True,
    )
    assert end_of_life.parse(result.stdout.splitlines()) == ({program: version} if version else {})


def test_end_of_life_warning_starts_after_last_supported_day():
    assert not end_of_life_warnings({"etcd": "3.4"}, datetime.date(2026, 5, 15))
    (warning,) = end_of_life_warnings({"etcd": "3.4"}, datetime.date(2026, 5, 16))
    members = ", ".join(machine.name for machine in INVENTORY.etcd)
    assert warning.startswith(f"etcd 3.4 on {members} reached its upstream end of life on 2026-05-15.")


@pytest.mark.parametrize("versions", [{}, {"etcd": "3.5", "containerd": "2.0"}, {"containerd": "2.10"}])
def test_missing_supported_or_unknown_versions_give_no_end_of_life_warning(versions):
    assert not end_of_life_warnings(versions)


def test_containerd_is_ignored_when_the_cluster_uses_an_external_runtime():
    runtime = ContainerRuntimeSettings(endpoint="unix:///run/crio/crio.sock")
    settings = msgspec.structs.replace(INVENTORY.settings, container_runtime=runtime)
    external = msgspec.structs.replace(INVENTORY, settings=settings)
    assert end_of_life_warnings({"containerd": "1.6"})
    assert not end_of_life_warnings({"containerd": "1.6"}, inventory=external)


def test_large_cluster_gets_one_short_end_of_life_warning():
    machines = tuple(msgspec.structs.replace(INVENTORY.cluster[0], name=f"n{i}") for i in range(100))
    large = msgspec.structs.replace(INVENTORY, machines=machines)
    (warning,) = end_of_life_warnings({"containerd": "1.7"}, inventory=large)
    assert "on n0, n1, n2, n3, n4 and 95 more reached" in warning
