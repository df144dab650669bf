"""The removal of features on one bare machine with real systemd and apt, but without a cluster."""

import base64
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from kubeforge import resources
from kubeforge.converge import variables
from kubeforge.providers.local import podman_containers
from tests.e2e.cluster import run
from tests.e2e.machines import Servers, provision_servers

CONFIG, DROP_IN = "/etc/haproxy/haproxy.cfg", "/etc/systemd/system/haproxy.service.d/kubeforge.conf"
SIGNATURE = "# Written by KubeForge\n"
PROXY = "defaults\n  timeout client 5s\nfrontend web\n  bind 127.0.0.1:8080\n"


class Machine:
    def __init__(self, servers: Servers) -> None:
        self._servers = servers

    def shell(self, script: str) -> str:
        return self._servers.shell("m", script).strip()

    def call(self, program: str, *, check: bool = False, **params: Any) -> dict[str, Any]:
        """Runs one of the collection's programs, as its action does."""
        protocol = resources.collection_module("protocol")
        container = podman_containers.container_name(self._servers.name, "m")
        command = (*podman_containers.PODMAN, "exec", "-i", container, "python3", "-I", "-c", protocol.START)
        request = protocol.encode_request((program,), params, check=check).decode()
        result: dict[str, Any] = protocol.parse_result(run(*command, text=f"{request}\n", seconds=300).stdout)
        assert not result.get("failed"), result["msg"]
        return result

    def install_haproxy(self, *, keeps_record: bool) -> None:
        """Does what the role does. Releases up to 0.4 kept no record."""
        self.call("packages", names=["haproxy"], service="haproxy")
        entries = [
            {"dest": path, "content": base64.b64encode(f"{SIGNATURE}{text}".encode()).decode()}
            | {"mode": "644", "owner": "root", "group": "root", "secret": False, "shared": path == CONFIG}
            for path, text in {CONFIG: PROXY, DROP_IN: "[Service]\nRestart=always\n"}.items()
        ]
        owner = ["haproxy", "Configure"] if keeps_record else []
        self.call("files", files=entries, directories=[], absent=[], tidy=[], owner=owner)
        self.shell("systemctl daemon-reload; systemctl enable haproxy; systemctl restart haproxy")

    def prune(self, *wanted: str) -> list[str]:
        """Returns the changes, which a check has announced and which the next one no longer finds."""
        params = {"features": variables._feature_table(), "wanted": wanted}
        params |= {"volume_directory": "", "held": False}
        planned, done, remaining = (
            self.call("prune", check=check, **params)["diff"].get("prepared", "").splitlines()
            for check in (True, False, True)
        )
        assert [line for line in done if not line.endswith("/: removed")] == planned
        assert remaining == []
        return done

    def has_package(self, name: str) -> bool:
        return self.shell(f"dpkg-query -W -f='${{db:Status-Status}}' {name} || true") == "installed"

    def originals(self) -> str:
        return self.shell("find /var/lib/kubeforge -path '*/originals/*' -type f")


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Servers]:
    directory = tmp_path_factory.mktemp("removal")
    with provision_servers(
        directory, "removal", "10.98.0.0/24", {"m": "10.98.0.11"}, "bare", mirror=True
    ) as result:
        yield result


@pytest.fixture
def machine(servers: Servers) -> Iterator[Machine]:
    result = Machine(servers)
    yield result
    result.shell(
        "systemctl stop haproxy || true; dpkg --purge haproxy bird2; "
        f"rm -rf /var/lib/kubeforge /etc/haproxy {DROP_IN}; systemctl daemon-reload"
    )


def test_package_stays_for_another_feature_and_then_goes_without_a_trace(machine: Machine) -> None:
    machine.install_haproxy(keeps_record=True)
    assert "haproxy: stop" in machine.prune("gateway")
    assert machine.has_package("haproxy")
    machine.install_haproxy(keeps_record=True)
    assert "package haproxy: removed" in machine.prune()
    assert not machine.has_package("haproxy")
    # `down` would take a remaining copy for proof that a later HAProxy is KubeForge's.
    assert machine.originals() == ""


def test_drop_in_of_a_package_that_the_administrator_has_purged_is_removed(machine: Machine) -> None:
    machine.install_haproxy(keeps_record=False)
    machine.shell("dpkg --purge haproxy; systemctl daemon-reload; systemctl reset-failed")
    assert f"{DROP_IN}: removed" in machine.prune()
    assert machine.originals() == ""


@pytest.mark.parametrize("keeps_record", [False, True])
def test_service_that_the_administrator_has_taken_over_keeps_running(
    machine: Machine, keeps_record: bool
) -> None:
    machine.install_haproxy(keeps_record=keeps_record)
    machine.shell(f"sed -i 1d {CONFIG}; systemctl restart haproxy")
    show = "systemctl show haproxy --property=MainPID,ActiveState,UnitFileState"
    before = machine.shell(show)
    machine.prune()
    assert machine.shell(show) == before
    assert machine.shell(f"cat {CONFIG}; test ! -e {DROP_IN}") == PROXY.strip()
    assert machine.originals() == machine.shell("cat /var/lib/kubeforge/packages") == ""


@pytest.mark.parametrize("is_edited", [False, True])
@pytest.mark.parametrize(("package", "path"), [("haproxy", CONFIG), ("bird2", "/etc/bird/bird.conf")])
def test_package_stays_if_its_configuration_was_edited(
    machine: Machine, package: str, path: str, is_edited: bool
) -> None:
    machine.call("packages", names=[package])
    if is_edited:
        machine.shell(f"echo '# mine' >>{path}")
    machine.prune()
    assert machine.has_package(package) == is_edited


def test_reset_leaves_a_later_haproxy_alone_and_removes_calicos_rules(machine: Machine) -> None:
    machine.install_haproxy(keeps_record=True)
    machine.prune()
    machine.shell(
        f"apt-get install -qy haproxy iptables; printf '{PROXY}' >{CONFIG}; systemctl restart haproxy; "
        "iptables -N cali-INPUT; iptables -A INPUT -j cali-INPUT; mkdir -p /var/lib/calico"
    )
    state = f"systemctl show haproxy --property=MainPID; cat {CONFIG} /run/haproxy.pid"
    before = machine.shell(state)
    params = yaml.safe_load(resources.path("playbooks/reset.yml").read_text())[-1]["tasks"][0]
    params = params["kubeforge.machine.reset"] | {"units": [], "chains": [], "container_runtime_endpoint": ""}
    params |= {"features": variables._feature_table(), "wanted": ["haproxy", "calico"], "pod_cidrs": []}
    params["paths"] = [path for path in params["paths"] if "{{" not in path]
    assert "warnings" not in machine.call("reset", **params)
    assert machine.shell(state) == before
    assert "cali" not in machine.shell("iptables-save; ls /var/lib")
