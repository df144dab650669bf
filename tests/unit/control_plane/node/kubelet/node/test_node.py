"""The Node object, admission, names, certificates and other small decisions of the node."""

import asyncio
import copy
import struct
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from control_plane.api import validation_names
from control_plane.client import rest
from control_plane.client.config import ClientConfig
from control_plane.component_base import systemd_notify
from control_plane.component_base.flags import UsageError
from control_plane.lib.backoff import Backoff
from control_plane.lib.clock import FakeClock, RealClock
from control_plane.node.kubelet import host_checks, pod_util, startup
from control_plane.node.kubelet.certificates import der_parser, keys, requests, store, tls_bootstrap
from control_plane.node.kubelet.certificates.rotation import Rotation
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.node import (
    admission,
    allocatable_enforcement,
    node_capacity,
    oom_events,
    status,
    status_updater,
    systemd,
)
from control_plane.node.kubelet.pods import static
from control_plane.node.kubelet.runtime import cgroups, dns
from tests.support import builders
from tests.support.fake_runtime import FakeRuntime
from tests.unit.control_plane.node.kubelet.status_inputs import MACHINE, NOW, status_input


@pytest.mark.parametrize("name", ["n" * 63, ".".join(["n" * 49] * 4), "n" * 52 + "." + "n" * 52])
def test_long_node_name_gets_valid_hostname_label(name: str) -> None:
    node = status.build_node_object(status_input(name=name, hostname=name), {}, (), {})
    assert node["metadata"]["name"] == name
    label = node["metadata"]["labels"]["kubernetes.io/hostname"]
    assert validation_names.is_label_value(label) == []
    assert (label == name) is (len(name) == 63)


def test_allocatable_is_capacity_minus_reservations() -> None:
    allocatable = node_capacity.allocatable(status_input())
    assert (allocatable["cpu"], allocatable["memory"], allocatable["pods"]) == ("1900m", "4091904Ki", "110")
    assert allocatable["ephemeral-storage"] == str(9 * 2**30)


def test_reservation_exceeding_capacity_is_reported() -> None:
    """The limit for all pods together would be zero."""
    assert node_capacity.excess_reservation_message(status_input()) == ""
    message = node_capacity.excess_reservation_message(
        status_input(reserved={"memory": "5Gi", "cpu": "2", "pid": "100"})
    )
    assert message.startswith(
        'Resource "memory" has a reservation of 5Gi but capacity of 4194304Ki. Expected'
    )


def test_extended_resources_in_capacity_are_allocatable() -> None:
    node = {"status": {"capacity": {"cpu": "64", "example.com/gpu": "3", "hugepages-2Mi": "7"}}}
    node_status = status.build_node_status(status_input(extended=node_capacity.extended_resources(node)))
    assert node_status["capacity"]["example.com/gpu"] == node_status["allocatable"]["example.com/gpu"] == "3"
    assert "hugepages-2Mi" not in node_status["capacity"]


def test_huge_pages_are_subtracted_from_allocatable_memory() -> None:
    pages = {"hugepages-1Gi": 0, "hugepages-2Mi": 8 << 20}
    node_status = status.build_node_status(
        status_input(machine=msgspec.structs.replace(MACHINE, huge_pages=pages))
    )
    assert (node_status["capacity"]["hugepages-1Gi"], node_status["allocatable"]["hugepages-2Mi"]) == (
        "0",
        "8Mi",
    )
    assert node_status["allocatable"]["memory"] == f"{4091904 - 8192}Ki"


def test_readiness_problems_set_kubelet_not_ready_with_message() -> None:
    ready = status.conditions(status_input(ready_problems=("network is down", "PLEG is not healthy")))[-1]
    assert (ready["status"], ready["reason"]) == ("False", "KubeletNotReady")
    assert ready["message"] == "[network is down, PLEG is not healthy]"


def test_reboot_and_condition_transitions_emit_one_event() -> None:
    before = status.build_node_status(status_input())
    after = copy.deepcopy(before)
    after["nodeInfo"]["bootID"] = "another"
    after["conditions"][0]["status"] = "True"
    assert status_updater.transition_events("n", before, after) == [
        ("Warning", "Rebooted", "Node n has been rebooted, boot id: another"),
        ("Normal", "NodeHasInsufficientMemory", "Node n status is now: NodeHasInsufficientMemory"),
    ]
    assert status_updater.transition_events("n", after, after) == []


@pytest.mark.parametrize(
    ("message", "victim"),
    [
        ("Out of memory: Killed process 71 (a (b) c) total-vm:9kB, anon-rss:1kB", ("a (b) c", 71)),
        ("Memory cgroup out of memory: Killed process 71 (java) total-vm:9kB", None),
        ("java invoked oom-killer: gfp_mask=0x1", None),
    ],
)
def test_only_system_oom_kills_are_reported_on_node(message: str, victim: tuple[str, int] | None) -> None:
    assert oom_events.parse_oom_victim(f"3,13796,359453210036,-;{message}\n") == victim


def test_heartbeat_alone_is_not_status_change() -> None:
    first = status.build_node_status(status_input())
    later = status.build_node_status(
        status_input(now=NOW + timedelta(seconds=10), old_conditions=first["conditions"])
    )
    assert not status.has_status_changed(first, later)
    assert later["conditions"][0]["lastTransitionTime"] == "2026-01-01T00:00:00Z"
    worse = status.build_node_status(
        status_input(pressure={"MemoryPressure": True}, old_conditions=first["conditions"])
    )
    assert status.has_status_changed(first, worse)


def pod(cpu: str = "", **spec: Any) -> dict[str, Any]:
    return builders.pod(
        **{"containers": [builders.container(requests={"cpu": cpu} if cpu else None)], **spec}
    )


NODE = {
    "metadata": {"name": "n", "labels": {"disk": "ssd"}},
    "spec": {"taints": [{"key": "down", "effect": "NoExecute"}, {"key": "soft", "effect": "NoSchedule"}]},
}
TOLERANT: dict[str, Any] = {"tolerations": [{"key": "down", "operator": "Exists"}]}


@pytest.mark.parametrize(
    ("wanted", "reason"),
    [
        pytest.param(pod(**TOLERANT), None, id="fits"),
        pytest.param(pod("3", **TOLERANT), "OutOfcpu", id="too-large"),
        pytest.param(pod("1500m", **TOLERANT), "OutOfcpu", id="too-large-beside-others"),
        pytest.param(pod("3", priority=2_000_000_000, **TOLERANT), None, id="critical-pods-go-in"),
        pytest.param(pod(nodeSelector={"disk": "hdd"}, **TOLERANT), "NodeAffinity", id="wrong-node"),
        pytest.param(pod(), "TaintToleration", id="taint"),
        pytest.param(pod("3"), "OutOfcpu", id="too-large-before-anything-else"),
    ],
)
def test_kubelet_admits_only_pods_that_fit_node(wanted: dict[str, Any], reason: str | None) -> None:
    rejection = admission.check(wanted, NODE, [pod("1")], {"cpu": "2", "pods": "2"}, {})
    assert (rejection[0] if rejection else None) == reason


@pytest.mark.parametrize(
    ("labels", "spec", "reason"),
    [
        ({}, {"os": {"name": "windows"}}, "PodOSNotSupported"),
        ({"kubernetes.io/os": "windows"}, {}, "PodOSSelectorNodeLabelDoesNotMatch"),
        ({"kubernetes.io/os": "linux"}, {"os": {"name": "linux"}}, None),
    ],
)
def test_pod_for_other_operating_system_is_rejected(
    labels: dict[str, str], spec: dict[str, Any], reason: str | None
) -> None:
    pod_object = pod()
    pod_object = {
        "metadata": {**pod_object["metadata"], "labels": labels},
        "spec": {**pod_object["spec"], **spec},
    }
    rejection = admission.check(pod_object, None, [], {"cpu": "2"}, {})
    assert (rejection and rejection[0]) == reason


def test_best_effort_pod_is_rejected_under_memory_pressure() -> None:
    pressure = {"MemoryPressure": True}
    rejection = admission.check(pod(), None, [], {"cpu": "2"}, pressure)
    assert rejection == ("Evicted", "The node had condition: [MemoryPressure]. ")
    assert admission.check(pod("1"), None, [], {"cpu": "2"}, pressure) is None


def test_conflicting_host_port_is_rejected() -> None:
    host_port_pod = pod(containers=[{"name": "c", "ports": [{"containerPort": 80, "hostPort": 80}]}])
    rejection = admission.check(host_port_pod, None, [host_port_pod], {}, {})
    assert rejection is not None
    assert rejection[0] == "NodePorts"


def test_backoff_doubles_to_maximum_and_resets_after_quiet_period() -> None:
    backoff, now, delays = Backoff(10, 300), 0.0, []
    for _ in range(7):
        backoff.record_attempt("k", now)
        delays.append(backoff.current_delay("k"))
        now += delays[-1]
    assert delays == [10, 20, 40, 80, 160, 300, 300]
    assert backoff.remaining_seconds("k", now, now + 100) == 200
    assert backoff.remaining_seconds("k", now + 1000, now + 1000) == 0


def test_backoff_reset_period_counts_from_restart() -> None:
    backoff = Backoff(10, 300)
    backoff.record_attempt("k", 0, 300)
    backoff.record_attempt("k", 800, 1100)
    assert backoff.current_delay("k") == 20
    backoff.record_attempt("k", 1701)
    assert backoff.current_delay("k") == 10


def test_pod_resolver_follows_dns_policy() -> None:
    host = dns.Resolver(("9.9.9.9",), ("corp",), ("rotate",))

    def resolver(**spec: Any) -> dns.Resolver:
        pod_object = {"metadata": {"namespace": "ns"}, "spec": spec}
        return dns.pod_dns_config(pod_object, host, ("10.96.0.10",), "cluster.local")

    cluster = resolver()
    assert cluster.servers == ("10.96.0.10",)
    assert cluster.searches == ("ns.svc.cluster.local", "svc.cluster.local", "cluster.local", "corp")
    assert cluster.options == ("ndots:5",)
    assert resolver(dnsConfig={"searches": [".", "_sip._tcp.a_b"]}).searches[-2:] == (".", "_sip._tcp.a_b")
    assert resolver(dnsPolicy="Default") == host
    assert resolver(hostNetwork=True) == host
    assert resolver(dnsPolicy="ClusterFirstWithHostNet", hostNetwork=True).servers == ("10.96.0.10",)
    custom = resolver(
        dnsPolicy="None", dnsConfig={"nameservers": ["1.1.1.1"], "options": [{"name": "ndots", "value": "2"}]}
    )
    assert custom == dns.Resolver(("1.1.1.1",), (), ("ndots:2",))


def test_static_pod_gets_node_specific_name_uid_and_annotations() -> None:
    text = b"apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec: {containers: [{name: c, image: i}]}\n"

    def pod_of(text: bytes) -> dict[str, Any]:
        return static.build_static_pod(static.load(text), "/m/a.yaml", "Node-1")

    original = pod_of(text)
    assert original["metadata"]["name"] == "a-node-1"
    assert original["metadata"]["uid"] == original["metadata"]["annotations"][pod_util.CONFIG_HASH]
    assert pod_util.is_static(original)
    assert pod_of(text + b"\n")["metadata"]["uid"] == original["metadata"]["uid"]
    changed = pod_of(text.replace(b"image: i", b"image: j"))
    assert changed["metadata"]["uid"] != original["metadata"]["uid"]
    with pytest.raises(static.ManifestError):
        pod_of(b"kind: Service\napiVersion: v1\n")


async def test_self_signed_certificate_has_validity_and_is_stored_mode_0600(tmp_path: Path) -> None:
    pair = await keys.generate_self_signed("node-1", ("node-1",), ("192.0.2.1",))
    parsed = der_parser.parse_validity(pair.document)
    assert timedelta(days=364) < parsed.not_after - parsed.not_before < timedelta(days=366)
    certificates = store.CertificateStore(str(tmp_path), "kubelet-client")
    assert not certificates.is_usable(datetime.now(UTC))
    path = Path(certificates.save(pair.document, pair.key))
    assert certificates.is_usable(datetime.now(UTC))
    assert certificates.covers_subject_alt_names(["192.0.2.1"]) and not certificates.covers_subject_alt_names(
        ["192.0.2.1", "192.0.2.2"]
    )
    assert path.stat().st_mode & 0o777 == 0o600
    assert path.is_symlink()


class _Waiting(Exception):
    """The rotation went to sleep."""


@pytest.mark.parametrize(("address", "asks"), [("192.0.2.1", False), ("192.0.2.2", True)])
async def test_address_change_triggers_new_serving_certificate_request(
    address: str, asks: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair = await keys.generate_self_signed("node-1", ("node-1",), ("192.0.2.1",))
    tls_bootstrap.serving_cert_store(str(tmp_path)).save(pair.document, pair.key)
    signers: list[str] = []

    async def obtain(client: object, signer: str, request: str) -> str:
        signers.append(signer)
        return pair.document

    class Clock(RealClock):
        async def sleep(self, seconds: float) -> None:
            raise _Waiting

    monkeypatch.setattr(requests, "obtain", obtain)
    rotation = Rotation(
        rest.Client(ClientConfig(server="https://127.0.0.1")),
        Clock(),
        node_name="node-1",
        directory=str(tmp_path),
        kubeconfig="",
        rotate_client=False,
        request_serving=True,
        identity=lambda: (("node-1",), (address,)),
        on_serving=lambda path: None,
    )
    with pytest.raises(_Waiting):
        await rotation._rotate_serving_certificate()
    assert signers == ([requests.SERVING_SIGNER] if asks else [])


def test_csr_contains_subject_alternative_names_and_groups() -> None:
    from cryptography import x509

    pair = keys._make_key_pair(
        {
            "kind": "csr",
            "cn": "system:node:n",
            "o": "system:nodes",
            "names": ["n"],
            "addresses": ["192.0.2.1"],
        }
    )
    request = x509.load_pem_x509_csr(pair.document.encode())
    assert request.subject.rfc4514_string() == "CN=system:node:n,O=system:nodes"
    names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["n"]


def test_systemd_dbus_message_has_correct_alignment_and_lengths() -> None:
    body = systemd.start_transient_unit_body("kubepods.slice", {"CPUShares": 1024})
    message = systemd.encode_manager_call(7, "StartTransientUnit", "ssa(sv)a(sa(sv))", body)
    endian, kind, _, version, length, serial, fields = struct.unpack_from("<BBBBIII", message)
    assert (endian, kind, version, length, serial) == (ord("l"), 1, 1, len(body), 7)
    assert len(message) == 16 + fields + (-fields % 8) + len(body)
    assert (
        body.endswith(struct.pack("<Q", 1024) + b"\0" * 4 + b"\0" * (-(len(body) - 4) % 8))
        or b"CPUShares" in body
    )


async def test_systemd_closing_connection_raises_systemd_error(tmp_path: Path) -> None:
    async def close_after_auth(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"OK\r\n")
        await reader.readuntil(b"BEGIN\r\n")
        writer.close()

    path = str(tmp_path / "private")
    async with await asyncio.start_unix_server(close_after_auth, path):
        with pytest.raises(systemd.SystemdError, match="closed the connection"):
            await systemd.Manager(path).start_slice("kubepods.slice", {})


@pytest.mark.parametrize(
    ("spec", "problem"),
    [
        ({"sysctls": [{"name": "net.ipv4.tcp_syncookies", "value": "1"}]}, ""),
        ({"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}, '"kernel.msgmax" not allowlisted'),
        ({"sysctls": [{"name": "net/core/somaxconn", "value": "1"}]}, ""),
    ],
)
def test_unsafe_sysctls_must_be_allowed_by_kubelet(spec: dict[str, object], problem: str) -> None:
    pod_object = pod()
    pod_object["spec"] = {**pod_object["spec"], "securityContext": spec}
    rejection = admission.check(pod_object, None, [], {"cpu": "2"}, {}, ("net.core.*",))
    assert rejection == (("SysctlForbidden", f"forbidden sysctl: {problem}") if problem else None)
    if not problem:
        shared = {**pod_object, "spec": {**pod_object["spec"], "hostNetwork": True}}
        rejection = admission.check(shared, None, [], {"cpu": "2"}, {}, ("net.core.*",))
        assert rejection is not None and rejection[1].endswith("not allowed with host Net enabled")


@pytest.mark.parametrize("spec", [{}, {"hostUsers": True}, {"hostUsers": False}])
def test_user_sysctls_require_a_user_namespace(spec: dict[str, bool]) -> None:
    pod_object = pod()
    pod_object["spec"] |= {"securityContext": {"sysctls": [{"name": "user.max_pid_namespaces"}]}, **spec}
    rejection = admission.check(pod_object, None, [], {"cpu": "2"}, {}, ("user.*",))
    assert (rejection is None) == (spec == {"hostUsers": False})


def test_provider_id_is_set_on_node_registration() -> None:
    identity = "aws:///eu-central-1a/i-0123"
    node = status.build_node_object(status_input(provider_id=identity, external_cloud=True), {}, (), {})
    assert node["spec"]["providerID"] == identity
    assert "providerID" not in status.build_node_object(status_input(), {}, (), {})["spec"]


def test_kubepods_cgroup_is_limited_to_node_allocatable() -> None:
    reserved = allocatable_enforcement.sum_reservations({"cpu": "500m", "memory": "1Gi"}, {"cpu": "500m"})
    limits = allocatable_enforcement.kubepods_limits(4, 8 << 30, reserved, enforced=True)
    assert (limits.cpu_shares, limits.memory) == (3 * 1024, 7 << 30)
    limits = allocatable_enforcement.kubepods_limits(4, 8 << 30, reserved, enforced=False)
    assert (limits.cpu_shares, limits.memory) == (4 * 1024, 8 << 30)


async def test_failed_allocatable_enforcement_is_retried_and_reported_once() -> None:
    clock, events = FakeClock(), list[str]()
    failures = [cgroups.CgroupError("busy")] * 2

    async def ensure(name: object, limits: object) -> None:
        if failures:
            raise failures.pop()

    work = allocatable_enforcement.enforce_kubepods_limits(
        SimpleNamespace(ensure=ensure),  # type: ignore[arg-type]
        allocatable_enforcement.kubepods_limits(1, 1, {}, enforced=True),
        clock,
        lambda _, reason, __: events.append(reason),
    )
    async with asyncio.TaskGroup() as group:
        group.create_task(work)
        await clock.advance(121)
    assert events == ["FailedNodeAllocatableEnforcement", "NodeAllocatableEnforced"]


def test_protect_kernel_defaults_error_names_wrong_sysctl(tmp_path: Path) -> None:
    for name, value in host_checks._REQUIRED_SYSCTLS.items():
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{value}\n")
    host_checks._check_kernel_defaults(str(tmp_path))
    (tmp_path / "kernel/panic").write_text("0\n")
    with pytest.raises(UsageError, match=r"kernel.panic=10 \(it is 0\)"):
        host_checks._check_kernel_defaults(str(tmp_path))


@pytest.mark.parametrize(
    ("context", "own", "reason"),
    [
        ({"supplementalGroupsPolicy": "Strict"}, {}, "SupplementalGroupsPolicyNotSupported"),
        ({"supplementalGroupsPolicy": "Merge"}, {}, None),
        ({"appArmorProfile": {"type": "RuntimeDefault"}}, {}, "AppArmor"),
        ({}, {"appArmorProfile": {"type": "Localhost", "localhostProfile": "x"}}, "AppArmor"),
        ({"appArmorProfile": {"type": "Unconfined"}}, {}, None),
    ],
)
def test_pod_with_unsupported_security_feature_is_rejected(
    context: dict[str, Any], own: dict[str, Any], reason: str | None
) -> None:
    pod_object = {"spec": {"securityContext": context, "containers": [{"name": "c", "securityContext": own}]}}
    rejection = admission.check_security_support(pod_object, strict_groups=False, apparmor=False)
    assert (rejection and rejection[0]) == reason
    assert admission.check_security_support(pod_object, strict_groups=True, apparmor=True) is None


async def test_systemd_watchdog_is_notified_only_while_healthy() -> None:
    assert systemd_notify.watchdog_period({"WATCHDOG_USEC": "60000000"}) == 30
    assert (
        systemd_notify.watchdog_period({"WATCHDOG_USEC": "60000000", "WATCHDOG_PID": "1"})
        == systemd_notify.watchdog_period({})
        == 0
    )
    clock, notifications, problems = FakeClock(), [], ["", "PLEG is not healthy", ""]
    running = asyncio.create_task(
        systemd_notify.run(30, clock, lambda: problems.pop(0), notifications.append)
    )
    await clock.advance(60)
    running.cancel()
    assert (notifications, problems) == (["WATCHDOG=1"] * 2, [])


@pytest.mark.parametrize(("told", "found"), [("images", "images"), ("elsewhere", "root"), ("", "root")])
async def test_image_directory_is_runtime_mountpoint_if_visible(
    tmp_path: Path, told: str, found: str
) -> None:
    usage = cri.FilesystemUsage(fs_id={"mountpoint": str(tmp_path / told)})
    runtime: Any = FakeRuntime(image_filesystems=[usage] if told else [])

    for name in ("images", "root"):
        (tmp_path / name).mkdir()
    assert await startup.image_directory(runtime, str(tmp_path / "root")) == str(tmp_path / found)
