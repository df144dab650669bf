"""The checks of rollouts and `status`, against real services in a network namespace."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from ansible_collections.kubeforge.machine.plugins.remote import command, health, service_checks
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from control_plane.lib.tls import certificates
from kubeforge import resources
from kubeforge.health import service_health
from kubeforge.pki import kubeconfig
from tests.component import netns
from tests.component.apiserver.running_server import Launcher
from tests.component.conftest import Etcd, EtcdMember, Pki
from tests.support.waiting import eventually

ADDRESS = "127.0.0.1"
PROGRAMS = Path(sys.executable).parent


class Machine:
    """An API server, and the files of a control-plane machine below ``directory``."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.launcher = Launcher(directory)
        self.api = self.launcher(secure_port="6443")
        node = {
            "metadata": {"name": "cp1"},
            "status": {"addresses": [{"type": "InternalIP", "address": ADDRESS}]},
        }
        assert self.api.admin.post("/api/v1/nodes", node).status == 201
        (directory / "pki").mkdir()
        (directory / "config.yaml").write_text("clusterDomain: cluster.local\n")
        client = self.credentials("kube-apiserver-kubelet-client")
        (directory / "pki/apiserver-kubelet-client.crt").write_bytes(client.certificate)
        (directory / "pki/apiserver-kubelet-client.key").write_bytes(client.key)
        kubelet = self.credentials("system:node:cp1", "system:nodes")
        (directory / "pki/kubelet-client-current.pem").write_bytes(kubelet.certificate + kubelet.key)

    def credentials(self, user: str, *groups: str) -> certificates.Pair:
        certificate, key = (Path(path).read_bytes() for path in self.launcher.authority.issue(user, groups))
        return certificates.Pair(certificate=certificate, key=key)

    @contextlib.contextmanager
    def running(self, name: str, *flags: str) -> Iterator[service_checks.Service]:
        groups = ("system:masters",) if name == "cluster-dns" else ()
        pair, ca = self.credentials(f"system:{name}", *groups), self.launcher.authority.cafile
        path = self.directory / f"{name}.conf"
        path.write_text(
            kubeconfig.render(cluster="test", server=self.api.url, ca=ca.read_bytes(), user=name, pair=pair)
        )
        arguments = [str(PROGRAMS / name), f"--kubeconfig={path}", *flags]
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(arguments, stdout=log, stderr=log)
        try:
            yield service_checks.Service(name, arguments, ADDRESS)
        finally:
            process.kill()
            process.wait(60)


@pytest.fixture(scope="module")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    directory = tmp_path_factory.mktemp("checks")
    with contextlib.ExitStack() as stack:
        spaces = stack.enter_context(contextlib.closing(netns.Namespaces()))
        stack.enter_context(netns.enter_namespace(spaces.add("checks")))
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        for name in ("KUBERNETES", "KUBELET"):
            patch.setattr(service_checks, name, str(directory))
        machine = Machine(directory)
        stack.callback(machine.launcher.close)
        yield machine


def wait_for_check_result(service: service_checks.Service, expected: str) -> None:
    def matches() -> bool:
        problem = service_checks.problem_of(service)
        assert expected in problem if expected else not problem, problem
        return True

    eventually(matches, f"the result for {service.name}", 120, passing=(AssertionError,))


PROXY = (
    "--hostname-override=cp1",
    "--proxy-mode=nftables",
    "--cluster-cidr=10.244.0.0/16",
    "--conntrack-max-per-core=0",
)
DNS = ("--hostname-override=cp1", f"--bind-address={ADDRESS}", "--upstream-servers=127.0.0.1:1")


@pytest.mark.parametrize(
    ("name", "flags", "problem"),
    [
        ("kube-scheduler", (), ""),
        (
            "kube-scheduler",
            ("--leader-elect-resource-namespace=scheduling",),
            "cannot use the Lease scheduling/kube-scheduler: 404",
        ),
        ("kube-controller-manager", ("--master=https://127.0.0.1:1",), "it cannot reach the API"),
        ("kube-proxy", PROXY, ""),
        ("kube-proxy", (*PROXY, "--master=https://127.0.0.1:1"), "it has not programmed any Services"),
        ("cluster-dns", DNS, ""),
        ("cluster-dns", (*DNS, "--cluster-domain=typo.local"), "does not resolve kubernetes.default.svc"),
    ],
)
def test_running_service_is_healthy_only_if_functional_check_passes(
    machine: Machine, name: str, flags: tuple[str, ...], problem: str
) -> None:
    with machine.running(name, *flags) as service:
        wait_for_check_result(service, problem)


def test_service_check_on_standby_reports_expired_leader_lease(machine: Machine) -> None:
    spec = {
        "holderIdentity": "other",
        "leaseDurationSeconds": 3600,
        "renewTime": "2020-01-01T00:00:00.000000Z",
    }
    lease = {"metadata": {"name": "kube-controller-manager"}, "spec": spec}
    assert (
        machine.api.admin.post("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases", lease).status
        == 201
    )
    with machine.running("kube-controller-manager") as service:
        wait_for_check_result(service, "there is no leader")


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        ({"authorization_mode": "RBAC"}, "rejects the requests of this machine's kubelet with 403"),
        ({"runtime_config": "apps/v1=false"}, "does not serve apps/v1"),
    ],
)
def test_apiserver_functional_check_can_fail_despite_readyz_success(
    machine: Machine, flags: dict[str, str], problem: str
) -> None:
    wait_for_check_result(service_checks.Service("kube-apiserver", [], ADDRESS), "")
    server = machine.launcher(**flags)
    wait_for_check_result(
        service_checks.Service("kube-apiserver", [f"--secure-port={server.port}"], ADDRESS), problem
    )
    server.stop()


def use_member(member: EtcdMember, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (directory / "pki/etcd").mkdir(parents=True)
    names = {
        "ca.crt": member.pki.cafile,
        "healthcheck-client.crt": member.pki.certfile,
        "healthcheck-client.key": member.pki.keyfile,
    }
    for name, source in names.items():
        shutil.copy(source, directory / "pki/etcd" / name)
    monkeypatch.setattr(service_checks, "KUBERNETES", str(directory))
    monkeypatch.setattr(service_checks, "ETCD_ENDPOINT", member.endpoint)


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        ({}, ""),
        ({"quota-backend-bytes": "8"}, "database space exceeded"),
        ({"max-request-bytes": "500"}, "request is too large"),
    ],
)
def test_etcd_is_healthy_only_if_it_accepts_writes(
    pki: Pki, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flags: dict[str, str], problem: str
) -> None:
    member = EtcdMember("only", tmp_path, pki, flags=flags)
    etcd = Etcd([member], pki)
    use_member(member, tmp_path, monkeypatch)
    etcd.start()
    try:
        wait_for_check_result(service_checks.Service("etcd", [], ADDRESS), problem)
        if not problem:
            unit = f"ExecStart=/usr/bin/etcd --data-dir={tmp_path}/only --quota-backend-bytes=4096\n"
            (tmp_path / "etcd.service").write_text(unit)
            monkeypatch.setattr(command, "UNITS", str(tmp_path))
            with pytest.raises(Failure, match="quota-backend-bytes is 4096, but its database already has"):
                health.validate_service_config("etcd")
    finally:
        etcd.kill()


def test_full_disk_of_etcd_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_checks, "ETCD_DATA", str(tmp_path))
    assert service_checks.etcd_disk_problem() == ""
    netns.run("mount", "-t", "tmpfs", "-o", "size=8M", "small", str(tmp_path))
    try:
        assert "is full (8 MiB are free)" in service_checks.etcd_disk_problem()
    finally:
        netns.run("umount", str(tmp_path))


def test_service_checks_run_standalone_on_machine_python(machine: Machine, tmp_path: Path) -> None:
    """systemd is simulated: its kubelet is this process, which serves no health endpoint."""
    active = f"LoadState=loaded\nActiveState=active\nMainPID={os.getpid()}\nNRestarts=3\n"
    units = (active, active, "LoadState=loaded\nActiveState=failed\n", "LoadState=not-found\n")
    for name, output in (("systemctl", "\n".join(units)), ("journalctl", "the last line\n")):
        (tmp_path / name).write_text(f"#!/bin/sh\nprintf %b {json.dumps(output)}\n")
        (tmp_path / name).chmod(0o755)
    output = subprocess.check_output(
        ["/usr/bin/python3", "-I", "-", ADDRESS, "containerd", "kubelet", "gateway", "log-shipper"],
        input=resources.path(service_health.PROGRAM).read_bytes(),
        env={"PATH": str(tmp_path)},
    )
    assert 1 <= json.loads(output)["slowdown"] <= service_checks.MAX_SLOWDOWN
    services = msgspec.json.decode(output, type=service_health.Report).services
    assert list(services) == ["containerd", "kubelet", "gateway"]
    assert (services["containerd"].problem, services["containerd"].restarts) == ("", 3)
    assert "no response on port 10248" in services["kubelet"].problem
    assert (services["gateway"].running, services["gateway"].log) == (False, "the last line")
