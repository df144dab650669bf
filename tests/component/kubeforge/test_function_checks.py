"""The checks of what users need, against real API servers, controllers and a scheduler."""

import base64
import contextlib
import functools
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from ansible_collections.kubeforge.machine.plugins.plugin_utils import protocol
from ansible_collections.kubeforge.machine.plugins.remote import (
    command,
    function_checks,
    health,
    service_checks,
)
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

from control_plane.api.resources import NAMESPACES
from kubeforge import api_session, resources
from kubeforge.config import schema
from kubeforge.health import functions, machine_paths, service_addresses, service_health
from kubeforge.inventory import load
from kubeforge.pki import encryption
from kubeforge.rollout import probes
from kubeforge.state import local as states
from tests.component.apiserver.running_server import Launcher, RunningServer
from tests.support.waiting import eventually

ISSUER = "https://kubernetes.default.svc.cluster.local"
SETTINGS = schema.ClusterSettings(name="test")


@pytest.fixture
def launcher(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Launcher]:
    """Starts API servers for a machine whose files are in `tmp_path`."""
    with contextlib.closing(Launcher(tmp_path)) as new_launcher:
        paths = new_launcher.authority.issue("admin", ("system:masters",))
        certificate, key = (base64.b64encode(Path(path).read_bytes()).decode() for path in paths)
        (tmp_path / "admin.conf").write_text(
            f"client-certificate-data: {certificate}\nclient-key-data: {key}\n"
        )
        monkeypatch.setattr(service_checks, "KUBERNETES", str(tmp_path))
        yield new_launcher


def admin_state(server: RunningServer) -> states.ClusterState:
    state = states.ClusterState(server.folder / "state")
    states.write_atomic(state.super_admin_kubeconfig, server.kubeconfig().read_bytes())
    return state


def failures(server: RunningServer, request: functions.Request) -> dict[str, str]:
    service = service_checks.Service("kube-apiserver", server.flags, "127.0.0.1", slowdown=5.0)
    results = function_checks.results_of(service, msgspec.to_builtins(request))
    assert {functions.name_of(name) for name in results} <= functions.FUNCTIONS.keys()
    return {name: problem for name, problem in results.items() if problem}


def restart(launcher: Launcher, server: RunningServer, **flags: str) -> RunningServer:
    server.stop()
    return launcher(secure_port=str(server.port), **flags)


def test_existing_token_is_accepted_only_while_its_issuer_and_audience_stay(launcher: Launcher) -> None:
    server = launcher()
    server.admin.post("/api/v1/namespaces/kube-node-lease/serviceaccounts", {"metadata": {"name": "default"}})
    request = functions.Request(token=api_session.run(admin_state(server), probes.issue_token))
    server = restart(launcher, server, service_account_issuer=f"https://new.example,{ISSUER}")
    assert failures(server, request) == {}
    for flags in ({"service_account_issuer": "https://new.example"}, {"api_audiences": "new"}):
        server = restart(launcher, server, **flags)
        assert failures(server, request) == {"existing-tokens": "the token is rejected with 401"}
    assert failures(server, msgspec.structs.replace(request, skip=("existing-tokens",))) == {}


def test_secrets_are_readable_only_while_their_key_stays(
    launcher: Launcher, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys, path = [encryption.generate_key()], tmp_path / "encryption.yaml"
    path.write_text(encryption.render(keys, "secretbox"))
    server = launcher(encryption_provider_config=str(path))
    assert server.admin.post("/api/v1/namespaces/default/secrets", {"metadata": {"name": "a"}}).status == 201
    path.write_text(encryption.render(keys, "none"))
    server = restart(launcher, server, encryption_provider_config=str(path))
    assert failures(server, functions.Request()) == {}
    server = restart(launcher, server)
    assert list(failures(server, functions.Request())) == ["stored-data:secrets"]
    monkeypatch.setattr(health, "ELECTION", 0.0)
    with pytest.raises(Failure, match="cannot read the stored Secrets"):
        health.wait_for_readable_secrets({"address": "127.0.0.1", "api_port": server.port})


def test_probe_finds_missing_api_and_admission_plugin(
    launcher: Launcher, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(probes, "DEADLINE", 0.0)
    server = launcher()
    state = admin_state(server)
    probe = api_session.run(state, lambda api: probes.start_servers(api, SETTINGS, {"local": "w1"}, 1.0))
    assert probe.node_port
    # No kubelet runs the pod, and nothing routes its cluster IP.
    request = functions.Request(probe=probe, skip=("api-to-pod", "logs-and-exec", "aggregated-apis"))
    assert failures(server, request) == {}
    server = restart(
        launcher, server, runtime_config="batch/v1=false", disable_admission_plugins="ServiceAccount"
    )
    assert failures(server, request).keys() == {"pod-admission", "apis:batch/v1"}
    api_session.run(state, machine_paths.delete_rollout_namespaces)
    namespaces = api_session.run(state, lambda api: api.list(NAMESPACES)).items
    deleted = [item["metadata"]["name"] for item in namespaces if item["metadata"].get("deletionTimestamp")]
    assert deleted == [probe.namespace]


def test_check_that_an_admission_policy_forbids_is_left_out(launcher: Launcher) -> None:
    server = launcher()
    server.admin.post("/api/v1/namespaces/kube-node-lease/serviceaccounts", {"metadata": {"name": "default"}})
    service = service_checks.Service("kube-apiserver", server.flags, "127.0.0.1", slowdown=5.0)
    assert function_checks.results_of(service, {})["new-tokens"] == ""
    rule = {
        "apiGroups": [""],
        "apiVersions": ["*"],
        "operations": ["*"],
        "resources": ["serviceaccounts/token"],
    }
    specs = {
        "policies": {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "false"}]},
        "policybindings": {"policyName": "deny", "validationActions": ["Deny"]},
    }
    for kind, spec in specs.items():
        path = f"/apis/admissionregistration.k8s.io/v1/validatingadmission{kind}"
        assert server.admin.post(path, {"metadata": {"name": "deny"}, "spec": spec}).status == 201
    eventually(lambda: "new-tokens" not in function_checks.results_of(service, {}), "the policy applies")
    assert failures(server, functions.Request()) == {}


@contextlib.contextmanager
def running(server: RunningServer, name: str, *flags: str) -> Iterator[None]:
    arguments = [f"--kubeconfig={server.kubeconfig()}", "--leader-elect=false", "--secure-port=0", *flags]
    with (server.folder / f"{name}.log").open("ab") as log:
        process = subprocess.Popen([Path(sys.executable).with_name(name), *arguments], stdout=log, stderr=log)
    try:
        yield
    finally:
        process.kill()
        process.wait(60)


def test_controller_checks_name_the_work_that_is_not_done(
    launcher: Launcher, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = launcher()
    state = admin_state(server)
    node = {"metadata": {"name": "w1"}, "status": {"allocatable": {"pods": "10"}}}
    assert server.admin.post("/api/v1/nodes", node).status == 201

    def problems(seconds: float) -> set[str]:
        monkeypatch.setattr(probes, "DEADLINE", seconds)
        results = api_session.run(state, lambda api: probes.check_controllers(api, SETTINGS, 1.0))
        return set(results.values()) - {""}

    assert problems(0) == {"a new namespace gets no service account"}
    ca_flag = f"--root-ca-file={launcher.authority.cafile}"
    with running(server, "kube-controller-manager", ca_flag), running(server, "kube-scheduler"):
        assert problems(120) == set()
    with running(server, "kube-controller-manager", "--controllers=serviceaccount"):
        # The first check passes only once the controller manager has started.
        found = eventually(lambda: (result := problems(1)) and len(result) > 1 and result, "the checks", 120)
        assert {"a new Deployment gets no pod", "a new pod is not assigned to a node"} < found


def test_program_runs_on_the_python_of_a_machine_and_reports_functions(tmp_path: Path) -> None:
    """systemd is simulated: its controller manager is a process with that flag."""
    command = [sys.executable, "-c", "input()", "--controllers=*,-cronjob"]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as process:
        (tmp_path / "systemctl").write_text(
            f"#!/bin/sh\nprintf 'LoadState=loaded\\nActiveState=active\\nMainPID={process.pid}\\n'\n"
        )
        (tmp_path / "systemctl").chmod(0o755)
        request = msgspec.to_builtins(functions.Request(functions_only=True))
        params = {"address": "127.0.0.1", "units": ["kube-controller-manager"], "request": request}
        output = subprocess.check_output(
            ["/usr/bin/python3", "-I", "-c", protocol.START],
            input=protocol.encode_request(("function_checks",), params, check=False),
            env={"PATH": str(tmp_path)},
        )
        process.communicate(b"\n")
    report = msgspec.convert(protocol.parse_result(output.decode()), service_health.Report)
    service = report.services["kube-controller-manager"]
    assert set(service.functions.values()) == {"", "cronjob-controller is turned off"}


@pytest.mark.parametrize(
    ("directory", "companion", "works"),
    [
        ("software", "*", True),
        ("software", "*,-csrapproving", False),
        ("software", "", False),
        ("venv", "*", False),
    ],
)
def test_companion_approves_csrs_for_upstream_controller_manager(
    tmp_path, monkeypatch, directory, companion, works
):
    approver = "certificatesigningrequest-approving-controller"
    monkeypatch.setattr(command, "UNITS", str(tmp_path))
    if companion:
        (tmp_path / "companion-controllers.service").write_text(f"ExecStart=/a --controllers={companion}\n")
    service = service_checks.Service(
        "kube-controller-manager",
        [f"/opt/kubeforge/{directory}/a", f"--controllers=*,-{approver}"],
        "127.0.0.1",
    )
    problems = [problem for problem in function_checks.results_of(service, {}).values() if problem]
    assert problems == ([] if works else [f"{approver} is turned off"])


def test_address_is_expected_only_while_every_node_that_may_hold_it_reports(launcher: Launcher) -> None:
    server, inventory = launcher(), load.load(resources.path("inventories/local.yml"))
    spec = {"type": "LoadBalancer", "ports": [{"port": 80}]}
    path = "/api/v1/namespaces/default/services"
    service = server.admin.post(path, {"metadata": {"name": "web"}, "spec": spec}).json
    service["status"] = {"loadBalancer": {"ingress": [{"ip": "10.77.0.100"}]}}
    assert server.admin.request("PUT", f"{path}/web/status", service).status == 200
    for node, expected in (("w1", {"10.77.0.100": "default/web"}), ("leaving", {})):
        assert server.admin.post("/api/v1/nodes", {"metadata": {"name": node}}).status == 201
        read = functools.partial(service_addresses.read, inventory=inventory)
        assert api_session.run(admin_state(server), read) == expected
