"""On servers with ufw and the features turned on, `up` and `status` name each feature that is dead.

E2E_RELEASE selects the release.
"""

import contextlib
import json
import sys
import urllib.request
from collections.abc import Iterator

import pytest
import yaml

from tests.e2e import machines
from tests.e2e.cluster import ON_THIS_DISK, Cluster, eventually, run, service, web_deployment
from tests.support import log_stores

pytestmark = pytest.mark.long  # `test-distributions` runs these tests on other releases.

_NAME = "e2e-features"
_ADDRESSES = {"cp1": "10.73.0.11", "w1": "10.73.0.21"}
_VIP, _POOL_START, _POOL_END = "10.73.0.10", "10.73.0.100", "10.73.0.103"
_UFW = """
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends ufw >/dev/null
ufw allow 22/tcp >/dev/null
ufw --force enable >/dev/null
"""
_IMPATIENT_UP = """
import runpy
from kubeforge.health import machine_paths
machine_paths.DEADLINE = 5.0
runpy.run_module("kubeforge", run_name="__main__")
"""
_ANNOUNCED = "the addresses of LoadBalancer Services are announced"


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[machines.Servers]:
    directory = tmp_path_factory.mktemp("servers")
    addresses = _ADDRESSES | {"lb1": "10.73.0.5"}
    with machines.provision_servers(directory, _NAME, "10.73.0.0/24", addresses, mirror=True) as new_servers:
        for name in addresses:
            new_servers.shell(name, _UFW)
        yield new_servers


@pytest.fixture(scope="module")
def installation(
    servers: machines.Servers, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[Cluster, str]]:
    """The cluster, and the output of its first `up`, during which its log backend was unavailable."""
    settings = {
        "name": _NAME,
        "api": {"vip": _VIP},
        "gateway": {"enabled": True},
        "metal_load_balancer": {"addresses": [f"{_POOL_START}-{_POOL_END}"]},
        "node_storage": {"enabled": True},
        "monitoring": {"enabled": True},
        "logs": {"store": "loki", "url": "http://10.73.0.1:13100", "journal": True},
        "backup": {"schedule": "0 3 * * *"},
    }
    groups = {"load_balancer": "lb1", "control_plane": "cp1", "workers": "w1"}
    children = {
        group: {"hosts": {name: {"ansible_host": servers.addresses[name]}}} for group, name in groups.items()
    }
    inventory = servers.add_connection_settings(
        {"all": {"vars": {"kubeforge": settings}, "children": children}}
    )
    inventory["all"]["vars"]["kubelet"] = ON_THIS_DISK | {"shutdown_grace_period": "30s"}
    new_cluster = Cluster(tmp_path_factory.mktemp("features"), _NAME, inventory)
    output = " ".join(new_cluster.up("-v").split())
    with contextlib.closing(log_stores.Loki("10.73.0.1", 13100)):
        yield new_cluster, output


@pytest.fixture
def cluster(installation: tuple[Cluster, str]) -> Cluster:
    if "The last verification failed" in problems(installation[0]):
        installation[0].up()
    eventually(lambda: problems(installation[0]), lambda text: not text, seconds=120, what="a healthy status")
    return installation[0]


def problems(cluster: Cluster) -> str:
    result = cluster.kubeforge("status", "-o", "json", expect=None)
    text = "\n".join(json.loads(result.stdout)["problems"])
    return text or ("" if result.returncode == 0 else result.stdout)


def wait_for_problem(cluster: Cluster, problem: str) -> None:
    eventually(lambda: problems(cluster), lambda text: problem in text, seconds=150, what=problem)


def failure_of_up(cluster: Cluster) -> str:
    """Runs `up`, which gives a dead feature five seconds to recover instead of a minute."""
    command = (sys.executable, "-c", _IMPATIENT_UP, "up", "-i", cluster.inventory)
    return " ".join(run(*command, seconds=600, expect=8).stderr.split())


@contextlib.contextmanager
def broken(servers: machines.Servers, names: str, damage: str, repair: str) -> Iterator[None]:
    try:
        for name in names.split():
            servers.shell(name, damage)
        yield
    finally:
        for name in names.split():
            servers.shell(name, repair)


@contextlib.contextmanager
def failing_program(servers: machines.Servers, names: str, unit: str, program: str) -> Iterator[None]:
    """Lets a program fail when this unit runs it, as an incompatible version would."""
    path = f"$(command -v {program})"
    script = f'#!/bin/sh\ngrep -q /{unit}.service /proc/self/cgroup && exit 1\nexec /opt/real/{program} "$@"'
    damage = f"""
        mkdir -p /opt/real; path={path}; cp $path /opt/real/
        printf '%s\\n' '{script}' >$path.new; chmod +x $path.new; mv $path.new $path
    """
    with broken(servers, names, damage, f"mv /opt/real/{program} {path}"):
        yield


def fetch(address: str) -> str:
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            f"http://{address}/", timeout=2
        ) as reply:
            return str(reply.read().decode())
    except OSError:
        return ""


def test_up_tests_each_feature_and_only_warns_of_the_log_backend(installation: tuple[Cluster, str]) -> None:
    for text in (
        _ANNOUNCED,
        "the API answers at its address",
        "the gateway answers",
        "the driver of local volumes is ready",
        "aggregated APIs respond",
        "metrics can be scraped",
        "the firewall rules are maintained",
        "backups are scheduled",
        "certificate renewal is scheduled",
        "the kubelet delays a shutdown",
        "warning: log-shipper on cp1 does not work",
    ):
        assert text in installation[1]


def test_service_answers_through_ufw_and_up_and_status_name_dead_addresses(
    cluster: Cluster, servers: machines.Servers
) -> None:
    balanced = service("web", type="LoadBalancer", loadBalancerIP=_POOL_END)
    cluster.apply(web_deployment("web", 1), balanced, namespace="default")
    eventually(lambda: fetch(_POOL_END).startswith("web-"), seconds=120, what="the Service's response")
    cluster.kubectl("delete", "service", "web", "--namespace=default")
    problem = f"no node announces {_POOL_START} (Service kube-system/gateway)"
    with failing_program(servers, "cp1 w1", "kube-network-keepalived", "keepalived"):
        servers.shell("w1", "systemctl stop kube-network-keepalived")
        wait_for_problem(cluster, problem)
        assert problem in failure_of_up(cluster)


def test_rules_are_maintained_while_ufw_is_stopped_and_after_it_starts(
    cluster: Cluster, servers: machines.Servers
) -> None:
    for action in ("stop", "start"):
        servers.shell("w1", f"systemctl start ufw; systemctl {action} ufw; iptables -F KUBEFORGE-INPUT")
        eventually(lambda: "-A " in servers.shell("w1", "iptables -S KUBEFORGE-INPUT"), what="the rules")
        eventually(lambda: problems(cluster), lambda text: not text, what="a healthy status")


def test_up_and_status_name_a_gateway_that_does_not_answer(
    cluster: Cluster, servers: machines.Servers
) -> None:
    problem = 'w1 the check "the gateway answers" fails'
    with broken(
        servers, "w1", *(f"systemctl kill --signal={name} gateway-haproxy" for name in ("STOP", "CONT"))
    ):
        wait_for_problem(cluster, problem)
        assert problem in failure_of_up(cluster)


def test_up_and_status_name_a_kube_proxy_whose_nft_fails(cluster: Cluster, servers: machines.Servers) -> None:
    with failing_program(servers, "cp1", "kube-proxy", "nft"):
        assert "on cp1" in failure_of_up(cluster)
        wait_for_problem(cluster, "kube-proxy on cp1 does not work")


def test_up_restarts_stopped_schedules_and_tests_announcements_that_no_service_uses(
    cluster: Cluster, servers: machines.Servers
) -> None:
    servers.shell("cp1", "systemctl stop cluster-backup.timer kubeforge-renewal kubeforge-firewall")
    text = problems(cluster)
    for unit in ("cluster-backup.timer", "kubeforge-renewal", "kubeforge-firewall"):
        assert f"{unit} is inactive" in text
    inventory = yaml.safe_load(cluster.inventory.read_text())
    del inventory["all"]["vars"]["kubeforge"]["gateway"]  # Its Service has the only address in use.
    cluster.inventory.write_text(yaml.safe_dump(inventory, sort_keys=False))
    assert _ANNOUNCED in " ".join(cluster.up("-v").split())
    assert not problems(cluster)
    with failing_program(servers, "cp1 w1", "kube-network-keepalived", "keepalived"):
        assert f"no node announces {_POOL_START} (Service kubeforge-verify/" in failure_of_up(cluster)
    cluster.up()
    assert not cluster.get("services", "--all-namespaces", "--field-selector=spec.type=LoadBalancer")["items"]
