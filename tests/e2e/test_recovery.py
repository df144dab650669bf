"""One machine gets out of trouble: a broken webhook, killed commands, a new address, and a restore.

The tests build on each other, in this order.
"""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge.providers import interface, provider_for
from tests.e2e.cluster import (
    CHEAP_LOGINS,
    ON_THIS_DISK,
    ROLLOUT_SECONDS,
    Cluster,
    Object,
    eventually,
    idle_pod,
)
from tests.e2e.killing import kill_at_random_step

pytestmark = pytest.mark.long

_PREFIX = "10.83.2"
_WEBHOOK = {
    "apiVersion": "admissionregistration.k8s.io/v1",
    "kind": "ValidatingWebhookConfiguration",
    "metadata": {"name": "guard"},
    "webhooks": [
        {
            "name": "guard.example.org",
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "clientConfig": {"service": {"namespace": "default", "name": "missing"}},
            "rules": [
                {"apiGroups": [""], "apiVersions": ["*"], "operations": ["CREATE"], "resources": ["pods"]}
            ],
        }
    ],
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Two existing machines, of which the cluster has the first."""
    directory = tmp_path_factory.mktemp("recovery")
    release = os.environ.get("E2E_RELEASE") or "bookworm"
    provider = provider_for(
        interface.ProvisionSettings(
            cluster_name="recovery-machines",
            state_dir=directory / "machines",
            provider="local",
            local=interface.LocalSettings(network=f"{_PREFIX}.0/24", release=release),
        )
    )
    assert provider is not None
    try:
        specs = [interface.MachineSpec(name=f"m{n}", address=f"{_PREFIX}.1{n}") for n in (1, 2)]
        key = provider.ensure(specs, lambda machine, text: None)[0].ssh_key
        settings = {"name": "recovery", "datastore": "sqlite", "cgroup_driver": "cgroupfs"}
        variables = {
            **CHEAP_LOGINS,
            "ansible_user": "root",
            "ansible_ssh_private_key_file": str(key),
            "kubeforge": settings,
            "kubelet": ON_THIS_DISK,
        }
        children = {"control_plane": host_group(m1=11)}
        new_cluster = Cluster(directory, "recovery", {"all": {"vars": variables, "children": children}})
        new_cluster.up()
        new_cluster.kubectl("create", "secret", "generic", "word", "--from-literal=is=kept")
        yield new_cluster
    finally:
        provider.destroy(lambda machine, text: None)


def host_group(**numbers: int) -> Object:
    return {"hosts": {name: {"ansible_host": f"{_PREFIX}.{number}"} for name, number in numbers.items()}}


def edit_inventory(cluster: Cluster, children: Object | None = None, **settings: Any) -> None:
    content = yaml.safe_load(cluster.inventory.read_text())
    content["all"]["vars"]["kubeforge"] |= settings
    content["all"]["children"] = children or content["all"]["children"]
    cluster.inventory.write_text(yaml.safe_dump(content))


def is_data_intact(cluster: Cluster) -> bool:
    cluster.kubeforge("status")
    return bool(cluster.get("secret", "word", namespace="default")["data"] == {"is": "a2VwdA=="})


def test_up_removes_broken_addon_admission_webhook(cluster: Cluster) -> None:
    (cluster.inventory.parent / "guard.yaml").write_text(yaml.safe_dump(_WEBHOOK))
    edit_inventory(cluster, addons=[{"name": "guard", "manifests": ["guard.yaml"]}])
    cluster.up()
    assert "guard.example.org" in cluster.try_kubectl("run", "refused", "--image=none").stderr
    edit_inventory(cluster, addons=[])
    assert "ValidatingWebhookConfiguration guard is removed" in cluster.up()


def test_killed_rollout_is_completed_by_next_up(cluster: Cluster) -> None:
    edit_inventory(cluster, log_verbosity=3)
    kill_at_random_step(cluster, "up", after="1 of 1: m1", steps=35)
    cluster.up()
    cluster.kubeforge("plan", seconds=300)
    assert is_data_intact(cluster)


def test_killed_migration_to_etcd_is_completed_by_next_up(cluster: Cluster) -> None:
    edit_inventory(cluster, datastore="etcd")
    kill_at_random_step(cluster, "up", after="Stop the API server", steps=4)
    cluster.up()
    assert is_data_intact(cluster)


def test_killed_backup_and_restore_succeed_when_rerun(cluster: Cluster, tmp_path: Path) -> None:
    file = str(tmp_path / "saved.tar")
    kill_at_random_step(cluster, "backup", file, steps=2)
    cluster.kubeforge("backup", file, seconds=300)
    kill_at_random_step(cluster, "restore", file, "--yes", after="Stop the API server", steps=7)
    cluster.kubeforge("restore", file, "--yes", seconds=600)
    assert is_data_intact(cluster)


def test_killed_key_rotation_is_completed_when_rerun(cluster: Cluster) -> None:
    kill_at_random_step(cluster, "rotate", "all", steps=250)
    cluster.kubeforge("rotate", "all", seconds=ROLLOUT_SECONDS)
    assert is_data_intact(cluster)


def test_single_node_cluster_survives_address_change(cluster: Cluster) -> None:
    move = (
        f"ip address del {_PREFIX}.11/24 dev eth0; ip address add {_PREFIX}.21/24 dev eth0; "
        f"ip route replace default via {_PREFIX}.1"
    )
    cluster.on("m1", f"systemd-run --on-active=1 --timer-property=AccuracySec=1ms sh -c '{move}'")
    edit_inventory(cluster, {"control_plane": host_group(m1=21)})
    eventually(lambda: cluster.on("m1", "echo here", expect=None), what="the new address")
    cluster.up()
    assert is_data_intact(cluster)
    assert f"https://{_PREFIX}.21:2380" in cluster.etcdctl("m1", "member list")


def test_status_fails_on_full_etcd_until_quota_is_raised(cluster: Cluster) -> None:
    edit_inventory(cluster, component_flags={"etcd": {"quota-backend-bytes": str(24 << 20)}})
    cluster.up()
    for number in range(40):
        big = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"big-{number}"}}
        text = yaml.safe_dump(big | {"data": {"blob": "x" * 900_000}})
        if cluster.try_kubectl("create", "-f", "-", text=text).returncode:
            # The API server frees what history occupies, so the first rejection may not be the last.
            status = cluster.kubeforge("status", expect=None)
            if "over its quota" in status.stdout:
                break
    else:
        pytest.fail("status never reported that etcd is full")
    assert status.returncode == 8
    edit_inventory(cluster, component_flags={})
    cluster.up()
    assert is_data_intact(cluster)


def test_restored_node_runs_pods_on_new_machine_with_same_name(cluster: Cluster, tmp_path: Path) -> None:
    children = yaml.safe_load(cluster.inventory.read_text())["all"]["children"]
    edit_inventory(cluster, children | {"workers": host_group(m2=12)})
    cluster.up()
    lease = {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "lock"}}
    cluster.apply(lease, namespace="default")
    cluster.kubectl("taint", "node", "m2", "dedicated=batch:NoSchedule")
    old = cluster.get("node", "m2")["spec"]["podCIDR"]
    file = str(tmp_path / "saved.tar")
    cluster.kubeforge("backup", file, seconds=300)
    keys = tmp_path / "encryption.yaml"
    keys.write_bytes((cluster.state / "pki/encryption.yaml").read_bytes())
    cluster.down()

    edit_inventory(cluster, {"control_plane": host_group(m2=12)})
    cluster.up()
    new = cluster.get("node", "m2")["spec"]
    assert new["podCIDR"] != old
    output = cluster.kubeforge("restore", file, "--yes", "--keys", str(keys), seconds=600).stdout
    assert "kubectl taint node m2 dedicated=batch:NoSchedule" in output
    assert cluster.get("node", "m2")["spec"] == new
    cluster.apply(idle_pod("after"), namespace="default")
    cluster.wait("pod/after", condition="condition=Ready", namespace="default")
    cluster.get("lease", "lock", namespace="default")
    assert is_data_intact(cluster)
