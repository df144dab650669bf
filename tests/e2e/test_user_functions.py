"""A setting that breaks what users need stops at the first machine, and deliberate changes roll out."""

import contextlib
from collections.abc import Iterator

import pytest
import yaml

from tests.e2e.cluster import Cluster, Object, container, copy_inventory, workload

pytestmark = pytest.mark.long

ISSUER = "https://kubernetes.default.svc.cluster.local"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    inventory = copy_inventory("local.yml", name="functions", network="10.93.0.0/24")
    settings = inventory["all"]["vars"]["kubeforge"]
    del settings["gateway"], settings["metal_load_balancer"]
    del inventory["all"]["children"]["workers"]["hosts"]["w2"]
    new_cluster = Cluster(tmp_path_factory.mktemp("functions"), "functions", inventory)
    try:
        new_cluster.up()
        new_cluster.kubectl("create", "secret", "generic", "stored", "--from-literal=a=b")
        yield new_cluster
    finally:
        new_cluster.down()


@contextlib.contextmanager
def edited(cluster: Cluster, settings: Object, kubelet: Object | None = None) -> Iterator[None]:
    """Temporarily adds cluster settings, and kubelet settings for the worker."""
    before = cluster.inventory.read_text()
    content = yaml.safe_load(before)
    content["all"]["vars"]["kubeforge"] |= settings
    content["all"]["children"]["workers"]["vars"] = {"kubelet": kubelet} if kubelet else {}
    cluster.inventory.write_text(yaml.safe_dump(content, sort_keys=False))
    try:
        yield
    finally:
        cluster.inventory.write_text(before)


def flag(unit: str, name: str, value: str) -> Object:
    return {"component_flags": {unit: {name: value}}}


@pytest.mark.parametrize(
    ("settings", "code", "message"),
    [
        (flag("kube-apiserver", "encryption-provider-config", ""), 7, "cannot read the stored Secrets"),
        (flag("kube-apiserver", "service-account-issuer", "https://new.example"), 8, "existing-tokens"),
        (flag("kube-apiserver", "api-audiences", "new"), 8, "existing-tokens"),
        ({"proxy_config": {"nodePortAddresses": ["192.0.2.0/24"]}}, 8, "node-ports"),
        (flag("kube-controller-manager", "controllers", "*,-deployment"), 8, "a new Deployment gets no pod"),
        (flag("kube-controller-manager", "controllers", "*,-cronjob"), 8, "cronjob-controller is turned off"),
        (flag("kubelet", "enable-debugging-handlers", "false"), 8, "logs-and-exec"),
    ],
)
def test_setting_that_breaks_a_function_is_reverted_at_the_first_machine(
    cluster: Cluster, settings: Object, code: int, message: str
) -> None:
    with edited(cluster, settings):
        error = cluster.kubeforge("up", seconds=900, expect=code).stderr
    assert message in error and "restored on cp1" in error and "untouched: cp2, cp3" in error
    cluster.kubectl("get", "secret", "stored")
    cluster.kubeforge("status")
    cluster.kubeforge("plan", seconds=300)


def test_cpu_manager_policy_changes_without_manual_steps(cluster: Cluster) -> None:
    exclusive = container("sleep", "infinity", resources={"limits": {"cpu": "1", "memory": "32Mi"}})
    spec = {"terminationGracePeriodSeconds": 0, "containers": [exclusive]}
    with edited(cluster, {}, {"cpu_manager_policy": "static", "reserved_system_cpus": "0"}):
        cluster.up()
    cluster.apply(workload("Deployment", "pinned", spec), namespace="default")
    cluster.wait("deployment/pinned", condition="condition=Available")
    assert "drain the node" in cluster.kubeforge("plan", seconds=300, expect=None).stdout
    cluster.up()
    cluster.wait("deployment/pinned", condition="condition=Available")
    assert not cluster.get("node", "w1")["spec"].get("unschedulable")


def test_deliberate_changes_roll_out(cluster: Cluster) -> None:
    flags = {
        "kube-apiserver": {"service-account-issuer": f"https://new.example,{ISSUER}"},
        "kube-controller-manager": {"controllers": "*,-cronjob"},
    }
    settings = {
        "component_flags": flags,
        "proxy_config": {"nodePortAddresses": ["127.0.0.0/8"]},
        "upgrade": {"skip_checks": ["controllers"]},
    }
    with edited(cluster, settings):
        cluster.up()
        cluster.kubeforge("status")
