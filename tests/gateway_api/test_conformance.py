"""Upstream's Gateway API conformance suite on a small KubeForge cluster, or on GATEWAY_KUBECONFIG.

`go.mod` has the suite's version. Its pods run a program from the same module, which is built locally and
loaded onto the machine under their image names, so no registry is needed. Needs Go 1.27; the first run
compiles for minutes.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge.software.bundle import oci
from tests.e2e.cluster import Cluster, kubeforge_command

_HERE = Path(__file__).parent
_MODULE = "sigs.k8s.io/gateway-api/conformance"
_ECHO = "registry.k8s.io/gateway-api/echo-basic"
_IMAGES = (
    f"{_ECHO}:v1.5.1",
    f"{_ECHO}:v1.6.0-dev.2",
    f"{_ECHO}:v1.6.0-dev.3",
    # Only has to run: what it would serve, UDP, is not supported.
    "registry.k8s.io/coredns/coredns:v1.12.2",
)
PROFILES = ("GATEWAY-HTTP", "GATEWAY-GRPC", "GATEWAY-TLS", "GATEWAY-TCP")
_SETTINGS: dict[str, Any] = {
    "name": "gateway-api",
    "provider": "local",
    "datastore": "sqlite",
    "local": {"network": "10.90.101.0/24"},
    "metal_load_balancer": {"addresses": ["10.90.101.100-10.90.101.199"]},
    # The suite's namespaces reuse each other's hostnames.
    "gateway": {"enabled": True, "exclusive_hosts": False},
}


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The suite, and the program of its pods."""
    if shutil.which("go") is None:
        pytest.skip("Go is not here, which the conformance suite is written in")
    directory = tmp_path_factory.mktemp("programs")
    build = ["go", "build", "-ldflags=-s -w", "-o", str(directory / "echo-basic"), f"{_MODULE}/echo-basic"]
    # Its image has no libraries.
    subprocess.run(build, cwd=_HERE, env={**os.environ, "CGO_ENABLED": "0"}, check=True, timeout=3000)
    build = ["go", "test", "-vet=off", "-c", "-o", str(directory / "conformance.test"), _MODULE]
    subprocess.run(build, cwd=_HERE, check=True, timeout=3000)
    return directory


def write_image(program: Path) -> Path:
    """The image of the pods, as a tar beside the program."""
    target = program.with_suffix(".tar")
    layer = oci.build_layer([oci.File(path="echo-basic", data=program.read_bytes())])
    config = {"Entrypoint": ["/echo-basic"]}
    oci.write_image(target, name=_IMAGES[0], arch=os.uname().machine, layers=[layer], config=config)
    return target


@pytest.fixture(scope="module")
def kubeconfig(programs: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The kubeconfig of a cluster that has the images."""
    if configured := os.environ.get("GATEWAY_KUBECONFIG"):
        yield Path(configured)
        return
    machines = {"control_plane": {"hosts": {"gw1": {"ansible_host": "10.90.101.11"}}}}
    inventory = {"all": {"vars": {"kubeforge": _SETTINGS}, "children": machines}}
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), "gateway-api", inventory)
    try:
        cluster.up()
        images = ("ssh", "-i", str(cluster.inventory), "gw1", "ctr", "--namespace=k8s.io", "images")
        with write_image(programs / "echo-basic").open("rb") as archive:
            command = [*kubeforge_command(), *images, "import", "-"]
            subprocess.run(command, stdin=archive, check=True, timeout=120)
        for name in _IMAGES[1:]:
            command = [*kubeforge_command(), *images, "tag", "--force", _IMAGES[0], name]
            subprocess.run(command, stdin=subprocess.DEVNULL, check=True, timeout=60)
        yield cluster.kubeconfig
    finally:
        cluster.down()


def test_gateway_api_conformance_passes_for_supported_features(
    programs: Path, kubeconfig: Path, tmp_path: Path
) -> None:
    """The suite reads the features to test from the GatewayClass."""
    report, output = tmp_path / "report.yaml", tmp_path / "output"
    implementation = {
        "organization": "kubeforge",
        "project": "kubeforge",
        "url": "-",
        "version": "-",
        "contact": "-",
    }
    with output.open("wb") as file:
        result = subprocess.run(
            [
                str(programs / "conformance.test"),
                *("-test.v", "-test.timeout=50m", "-test.run=^TestConformance$", "-gateway-class=kubeforge"),
                f"-conformance-profiles={','.join(PROFILES)}",
                f"-report-output={report}",
                *(f"-{name}={value}" for name, value in implementation.items()),
            ],
            env={**os.environ, "KUBECONFIG": str(kubeconfig)},
            stdout=file,
            stderr=file,
            timeout=3600,
        )
    lines = output.read_text().splitlines()
    failed = [line for line in lines if "--- FAIL" in line]
    assert result.returncode == 0, "\n".join(failed or lines[-40:])
    profiles = yaml.safe_load(report.read_text())["profiles"]
    assert {profile["name"] for profile in profiles} == set(PROFILES)
