"""Preflight: facts from a script's output, and which checks fail."""

from pathlib import Path

import msgspec
import pytest
import yaml

from kubeforge import errors
from kubeforge.config import gateway, kubelets
from kubeforge.inventory import example_addresses, load
from kubeforge.preflight import checks, facts, immutable_settings, inspection
from kubeforge.ssh import private_key_checks
from kubeforge.state import identity
from tests.support import layouts
from tests.unit.kubeforge.preflight.machine_facts import FIT, OUTPUT

SHIPPED = Path(__file__).parents[4] / "inventories"


def test_facts_are_read_from_the_scripts_output() -> None:
    parsed = facts.parse("Welcome!\n" + OUTPUT)
    assert (parsed.uid, parsed.os, parsed.lacks_x86_64_v2, parsed.disk, parsed.systemd) == (
        0,
        "debian",
        False,
        53000000000,
        True,
    )
    assert facts.Listener(6443, "kube-apiserver.service", "python3") in parsed.listeners
    assert facts.Listener(10250, "", "python3") in parsed.listeners


def problems(machine_facts: facts.Facts) -> list[str]:
    return checks.problems(load.load(SHIPPED / "single.yml"), {"node1": machine_facts})


def test_preflight_passes_when_only_kubeforge_services_listen() -> None:
    assert problems(FIT) == []


def test_web_server_on_port_80_conflicts_only_with_gateway() -> None:
    machine_facts = msgspec.structs.replace(FIT, listeners=(facts.Listener(80, "nginx.service", "nginx"),))
    assert problems(machine_facts) == []
    default_inventory = load.load(SHIPPED / "single.yml")
    settings = msgspec.structs.replace(
        default_inventory.settings, gateway=gateway.GatewaySettings(enabled=True)
    )
    inventory = msgspec.structs.replace(default_inventory, settings=settings)
    (problem,) = checks.problems(inventory, {"node1": machine_facts})
    assert "port 80 is in use by nginx.service, and gateway-haproxy.service needs it" in problem
    gateway_listener = facts.Listener(80, "gateway-haproxy.service", "haproxy")
    assert (
        checks.problems(inventory, {"node1": msgspec.structs.replace(FIT, listeners=(gateway_listener,))})
        == []
    )


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        pytest.param({"uid": 1000}, "is not root", id="not-root"),
        pytest.param({"memory": 500 << 20}, "500 MiB of memory", id="memory"),
        pytest.param({"disk": 1 << 30}, "1024 MiB free in /var/lib", id="disk"),
        pytest.param({"os_version": "10"}, "debian 10 is not supported", id="system"),
        pytest.param({"arch": "riscv64"}, "CPU riscv64", id="cpu"),
        pytest.param({"nftables_error": "Error: Not supported"}, "nftables does not work", id="nftables"),
        pytest.param({"systemd": False}, "systemd is not running", id="systemd"),
        pytest.param({"cgroups": ("cpu", "pids")}, "without the cgroup controller memory", id="cgroups"),
        pytest.param({"clock_offset": -3990.0}, "its clock is 3990 s off", id="clock"),
        pytest.param({"addresses": ("10.0.0.1",)}, "no interface has the address 10.79.0.11", id="address"),
        pytest.param(
            {"listeners": (facts.Listener(10250, "", "kubelite"),)},
            "port 10250 is in use by kubelite",
            id="port",
        ),
    ],
)
def test_unsuitable_machine_fails_preflight_with_one_line_error(
    change: dict[str, object], expected: str
) -> None:
    messages = problems(msgspec.structs.replace(FIT, **change))
    assert len(messages) == 1
    assert messages[0].startswith("node1: ")
    assert expected in messages[0]


def test_non_root_user_with_sudo_passes_preflight() -> None:
    assert problems(msgspec.structs.replace(FIT, uid=1000, sudo=True)) == []


@pytest.mark.parametrize(
    ("told", "offset"),
    [
        pytest.param(1000, 0, id="it-told-its-time-at-once"),
        pytest.param(1080, 0, id="it-told-its-time-late"),
        pytest.param(900, -100, id="behind"),
        pytest.param(1200, 110, id="ahead"),
    ],
)
def test_slow_response_is_not_mistaken_for_clock_skew(told: float, offset: float) -> None:
    assert facts.clock_offset(told, asked=1000, answered=1090) == offset


def test_third_party_leftovers_are_parsed_from_facts_script() -> None:
    parsed = facts.parse(
        OUTPUT
        + """memory_free=1048576
authorities=aa bb
foreign=k3s /var/lib/rancher/k3s
settings=haproxy /etc/haproxy/haproxy.cfg
mount=/var/lib/etcd 1.5e+09
network=05-cilium.conflist
identity={"cluster":{"id":"1","name":"shop","created":"2026-12-20T10:00:00Z","operator":"ana@desk"},"role":"workers","release":"0.1.0"}
"""
    )
    assert parsed.foreign == (facts.FoundFile("k3s", "/var/lib/rancher/k3s"),)
    assert parsed.settings == (facts.FoundFile("haproxy", "/etc/haproxy/haproxy.cfg"),)
    assert (parsed.authorities, parsed.mounts) == ({"aa", "bb"}, {"/var/lib/etcd": 1500000000})
    assert (parsed.network, parsed.memory_free) == ("05-cilium.conflist", 1048576)
    assert parsed.identity is not None and parsed.identity.cluster.name == "shop"


SHOP = identity.Cluster(id="1", name="shop", created="2026-12-20T10:00:00Z", operator="ana@desk")
IN_SHOP = identity.Machine(cluster=SHOP, role="workers", release="0.1.0")


def control_plane_problems(own: identity.Fingerprint, **change: object) -> list[str]:
    """The preflight errors of a control plane machine with etcd."""
    machine_facts = msgspec.structs.replace(FIT, addresses=("10.77.0.11",), **change)
    return checks.problems(load.load(SHIPPED / "local.yml"), {"cp1": machine_facts}, own)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        pytest.param(
            {"identity": IN_SHOP},
            "belongs to the cluster shop that ana@desk created on 2026-12-20",
            id="identity",
        ),
        pytest.param(
            {"authorities": frozenset("a")}, "whose keys are not in this state directory", id="older"
        ),
    ],
)
def test_machine_of_other_cluster_is_rejected_but_member_is_accepted(
    change: dict[str, object], expected: str
) -> None:
    for fingerprint in (identity.EMPTY_FINGERPRINT, identity.Fingerprint("2", frozenset("b"))):
        (problem,) = control_plane_problems(fingerprint, **change)
        assert expected in problem
    assert control_plane_problems(identity.Fingerprint("1", frozenset("a")), **change) == []


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        pytest.param(
            {"foreign": (facts.FoundFile("k3s", "/var/lib/rancher/k3s"),)},
            "k3s is or was installed here: /var/lib/rancher/k3s; uninstall it first (k3s-uninstall.sh",
            id="k3s",
        ),
        pytest.param(
            {"settings": (facts.FoundFile("etcd", "/var/lib/etcd"),)},
            "belongs to an existing etcd",
            id="etcd",
        ),
        pytest.param({"network": "05-cilium.conflist"}, "/etc/cni/net.d/05-cilium.conflist", id="network"),
        pytest.param({"memory_free": 100 << 20}, "100 MiB of its memory are free", id="memory"),
    ],
)
def test_preflight_reports_conflicting_software_only_on_new_machines(
    change: dict[str, object], expected: str
) -> None:
    (problem,) = control_plane_problems(identity.EMPTY_FINGERPRINT, **change)
    assert expected in problem
    assert control_plane_problems(identity.Fingerprint("1"), identity=IN_SHOP, **change) == []


def test_machine_of_other_cluster_sharing_ca_is_rejected() -> None:
    (problem,) = control_plane_problems(
        identity.Fingerprint("2", frozenset("a")), identity=IN_SHOP, authorities=frozenset("a")
    )
    assert "belongs to the cluster shop" in problem


RUNS = {
    "cluster-cidr": "10.244.0.0/16",
    "service-cluster-ip-range": "10.96.0.0/12",
    "cluster-domain": "cluster.local",
    "etcd-servers": "https://127.0.0.1:2379",
}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        pytest.param({}, "", id="nothing"),
        pytest.param({"cluster-cidr": "10.1.0.0/16"}, "runs with pod_cidr: 10.1.0.0/16,", id="pods"),
        pytest.param({"service-cluster-ip-range": "10.2.0.0/16"}, "service_cidr: 10.2.0.0/16", id="services"),
        pytest.param({"cluster-domain": "shop.example"}, "cluster_domain: shop.example", id="domain"),
        pytest.param({"etcd-servers": "", "datastore": "sqlite:///x.db"}, "", id="sqlite-becomes-etcd"),
    ],
)
def test_changes_to_immutable_settings_are_rejected(change: dict[str, str], expected: str) -> None:
    flags = {name: value for name, value in (RUNS | change).items() if value}
    text = " ".join(f"{name}={value}" for name, value in flags.items())
    parsed_flags = facts.parse(f"flags={text}\n").flags
    messages = control_plane_problems(identity.Fingerprint("1"), identity=IN_SHOP, flags=parsed_flags)
    assert len(messages) == bool(expected) and all(expected in problem for problem in messages)


def test_dual_stack_can_be_enabled_but_not_disabled(tmp_path: Path) -> None:
    text = (SHIPPED / "single.yml").read_text()
    dual_stack = (
        "pod_cidr: '10.244.0.0/16,fd00:1::/56'\n      service_cidr: '10.96.0.0/12,fd00:2::/112'\n      "
    )
    dual = tmp_path / "dual.yml"
    dual.write_text(text.replace("datastore: sqlite", f"{dual_stack}datastore: sqlite"))
    flags = {"cluster-cidr": "10.244.0.0/16", "service-cluster-ip-range": "10.96.0.0/12"}
    assert not list(immutable_settings.find_problems(load.load(dual), facts.Facts(flags=flags)))
    flags = {"cluster-cidr": "10.244.0.0/16,fd00:1::/56"}
    (problem,) = immutable_settings.find_problems(load.load(SHIPPED / "single.yml"), facts.Facts(flags=flags))
    assert "cannot return to one IP family" in problem


def test_machine_without_ipv6_needs_tunnel_for_dual_stack_pods(tmp_path: Path) -> None:
    text = (SHIPPED / "single.yml").read_text()
    dual_stack = (
        "pod_cidr: '10.244.0.0/16,fd00:1::/56'\n      service_cidr: '10.96.0.0/12,fd00:2::/112'\n      "
    )
    file = tmp_path / "dual.yml"
    for mode, expected in (("routes", 1), ("vxlan", 0)):
        file.write_text(
            text.replace(
                "datastore: sqlite", f"{dual_stack}network: {{mode: {mode}}}\n      datastore: sqlite"
            )
        )
        inventory = load.load(file)
        (machine,) = inventory.machines
        messages = list(checks._dual_stack_problems(inventory, machine, facts.Facts()))
        assert len(messages) == expected
        with_ipv6 = facts.Facts(beside={machine.address: "2001:db8::1"})
        assert not list(checks._dual_stack_problems(inventory, machine, with_ipv6))
        assert (
            checks.with_second_addresses(inventory, {machine.name: with_ipv6}).machines[0].second
            == "2001:db8::1"
        )


def test_announcing_ipv6_service_addresses_requires_machine_ipv6_address(tmp_path: Path) -> None:
    settings = (
        "pod_cidr: '10.244.0.0/16,fd00:1::/56'\n      service_cidr: '10.96.0.0/12,fd00:2::/112'\n      "
        "network: {mode: vxlan}\n      metal_load_balancer: {addresses: ['fd6b:66:a4f::64']}\n      "
    )
    file = tmp_path / "dual.yml"
    file.write_text((SHIPPED / "single.yml").read_text().replace("datastore:", f"{settings}datastore:"))
    inventory = load.load(file)
    (problem,) = checks._dual_stack_problems(inventory, inventory.machines[0], facts.Facts())
    assert "10.79.0.11 has no IPv6 address, which keepalived needs to announce" in problem


def test_secondary_ipv6_address_prefers_static_over_temporary() -> None:
    interfaces = (
        "eth0,192.0.2.1/24,0 eth0,2001:db8::99/128,0 eth0,2001:db8::5/64,1 eth0,2001:db8::7/64,0 "
        "eth1,198.51.100.1/24,0 cni0,fd00::1/64,0"
    )
    assert facts.parse(f"interfaces={interfaces}\n").beside["192.0.2.1"] == "2001:db8::7"


def test_switching_datastore_from_etcd_to_sqlite_is_rejected() -> None:
    fact = facts.Facts(flags={"etcd-servers": "https://127.0.0.1:2379"})
    (problem,) = immutable_settings.find_problems(load.load(SHIPPED / "single.yml"), fact)
    assert "runs with datastore: etcd, not sqlite" in problem


def test_disk_below_eviction_threshold_fails_preflight() -> None:
    inventory = load.load(SHIPPED / "single.yml")
    existing_machines = msgspec.structs.replace(
        inventory, settings=msgspec.structs.replace(inventory.settings, provider="none")
    )
    fact = msgspec.structs.replace(FIT, disk=14 * checks.GIB, disk_size=100 * checks.GIB)
    machine = inventory.machines[0]
    (problem,) = checks._disk_pressure_problems(existing_machines, machine, fact)
    assert "14 of 100 GiB are free in /var/lib, and the kubelet rejects pods below 15 GiB" in problem
    separate_mount = msgspec.structs.replace(fact, mounts={"/var/lib/containerd": checks.GIB})
    assert not list(checks._disk_pressure_problems(existing_machines, machine, separate_mount))
    assert not list(checks._disk_pressure_problems(inventory, machine, fact))  # this computer's own
    lower = msgspec.structs.replace(
        machine, kubelet=kubelets.KubeletSettings(eviction_hard={"imagefs.available": "5Gi"})
    )
    assert not list(checks._disk_pressure_problems(existing_machines, lower, fact))


def test_too_small_etcd_mount_fails_preflight() -> None:
    (problem,) = control_plane_problems(identity.EMPTY_FINGERPRINT, mounts={"/var/lib/etcd": 100 << 20})
    assert "100 MiB free in /var/lib/etcd, but 1024 MiB are needed" in problem


def test_example_addresses_from_init_are_never_contacted(tmp_path: Path) -> None:
    example = load.load(Path(__file__).parents[4] / "templates/inventory.yml")
    with pytest.raises(errors.ConfigError) as raised:
        inspection.run(example, tmp_path / "known_hosts", lambda machine, text: None)
    assert len(raised.value.problems) == len(example.machines)
    assert "is an example address" in raised.value.problems[0]
    machine = msgspec.structs.replace(example.machines[0], variables={"ansible_host": "2001:db8::1"})
    assert example_addresses.has_example_address(example, machine)
    assert not (tmp_path / "known_hosts").exists()


def test_private_key_that_ssh_would_reject_is_reported_with_cause(tmp_path: Path) -> None:
    valid_key = "-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA\n-----END OPENSSH PRIVATE KEY-----\n"
    file = tmp_path / "key"
    file.touch(0o600)
    for content, cause in (
        (valid_key.encode(), ""),
        (b"ssh-ed25519 AAAA me@desk\n", ""),
        (valid_key.replace("\n", "\r\n").encode(), "Windows line endings"),
        (valid_key.encode("utf-8-sig"), "saved as Unicode text"),
        (valid_key.encode("utf-16"), "saved as Unicode text"),
        (valid_key.replace("\n", " \n").encode(), "trailing spaces"),
        (valid_key.strip().encode(), "lacks its final newline"),
        (b"PuTTY-User-Key-File-3: ssh-ed25519\n", "a PuTTY key"),
        (b"hello\n", "not a private key"),
    ):
        file.write_bytes(content)
        problem = private_key_checks.find_key_file_problem(file)
        assert cause in problem[0] if problem else not cause
    file.write_text(valid_key)
    file.chmod(0o644)
    assert "readable by other users" in (private_key_checks.find_key_file_problem(file) or ("", ""))[0]
    assert "does not exist" in (private_key_checks.find_key_file_problem(tmp_path / "none") or ("", ""))[0]


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        pytest.param(
            ["10.88.0.9:6443 haproxy.service haproxy", "10.88.0.11:6443 kube-apiserver.service python3"],
            None,
            id="second-up",
        ),
        pytest.param(["0.0.0.0:6443 kube-apiserver.service python3"], None, id="grown-from-one-machine"),
        pytest.param(["127.0.0.1:6443 tunnel.service ssh", "[::1]:2380 - other"], None, id="other-addresses"),
        pytest.param(["*:6443 nginx.service nginx"], "port 6443 is in use by nginx.service", id="wildcard"),
        pytest.param(
            ["10.88.0.9%eth0:6443 nginx.service nginx"],
            "port 6443 on 10.88.0.9 is in use by nginx.service, and haproxy.service needs it",
            id="virtual-ip",
        ),
    ],
)
def test_port_conflicts_consider_bind_addresses(
    tmp_path: Path, lines: list[str], expected: str | None
) -> None:
    file = tmp_path / "inventory.yml"
    file.write_text(yaml.safe_dump(layouts.LAYOUTS["vip-without-load-balancer"].inventory("vip")))
    listeners = facts.parse("".join(f"port={line}\n" for line in lines)).listeners
    fact = msgspec.structs.replace(FIT, addresses=("10.88.0.11",), listeners=listeners)
    messages = checks.problems(load.load(file), {"cp1": fact})
    assert [expected in problem for problem in messages] == ([True] if expected else [])
