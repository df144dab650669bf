"""Kubelet settings per machine and pool: what is applied, and what is rejected with which error."""

from pathlib import Path
from typing import Any

import pytest

from control_plane.component_base import kubelet_configuration
from control_plane.node.kubelet import eviction_thresholds
from kubeforge.config import kubelets
from kubeforge.converge import variables
from kubeforge.inventory import load, model
from kubeforge.state import local as states
from tests.unit.kubeforge.inventories import host_group_yaml, load_errors, write

TWO = (
    host_group_yaml("control_plane", "192.0.2.11")
    + "workers: {hosts: {w1: {ansible_host: 192.0.2.21, kubelet: {%s}}}}\n"
)


def configuration(inventory: model.Inventory, name: str) -> dict[str, Any]:
    """What the role gets for a machine."""
    machine = inventory.find_machine(name)
    assert machine is not None
    state = states.ClusterState.for_inventory(inventory.path, "test")
    host_vars = variables.host_variables(inventory, machine, state, {})
    assert "kubelet" not in host_vars
    return host_vars.get("kubeforge_kubelet_config", {})  # type: ignore[no-any-return]


def test_kubelet_settings_apply_per_machine_group_and_pool(tmp_path: Path) -> None:
    children = """
        control_plane: {hosts: {cp1: {ansible_host: 10.77.0.11}}}
        workers:
          vars: {kubelet: {max_pods: 50, config: {serializeImagePulls: false}}}
          hosts: {w1: {ansible_host: 10.77.0.21}, w2: {ansible_host: 10.77.0.22, kubelet: {max_pods: 60}}}
    """
    pools = (
        "provider: local\nlocal:\n  pools:\n"
        "    - {name: big, count: 1, kubelet: {container_log_max_size: 50Mi}}\n"
        "    - {name: usual, count: 1}"
    )
    inventory = load.load(write(tmp_path, pools, children))
    all_have = configuration(inventory, "cp1")
    assert configuration(inventory, "w1") == {"maxPods": 50, "serializeImagePulls": False} | all_have
    assert configuration(inventory, "w2") == {"maxPods": 60, "serializeImagePulls": False} | all_have
    assert configuration(inventory, "big-1") == {"containerLogMaxSize": "50Mi"} | configuration(
        inventory, "w1"
    )
    assert configuration(inventory, "usual-1") == configuration(inventory, "w1")


@pytest.mark.parametrize(
    ("settings", "kubelet", "extras"),
    [
        ("", "", ()),
        ("", "config: {tracing: {samplingRatePerMillion: 100}}", ("tracing",)),
        ("component_flags: {kube-apiserver: {tracing-config-file: /etc/tracing.yaml}}", "", ("tracing",)),
    ],
)
def test_machines_get_the_packages_that_tracing_needs(
    tmp_path: Path, settings: str, kubelet: str, extras: tuple[str, ...]
) -> None:
    assert load.load(write(tmp_path, settings, TWO % kubelet)).node_extras == extras


def test_kubelet_settings_apply_per_cloud_pool(tmp_path: Path) -> None:
    text = (
        "provider: aws\ncloud:\n  region: eu-central-1\n  pools:\n"
        "    - {name: a, count: 1, kubelet: {reserved_system_cpus: 0-1, cpu_manager_policy: static}}\n"
        "    - {name: b, count: 1}"
    )
    inventory = load.load(write(tmp_path, text, "{}"))
    policies = [machine.kubelet.cpu_manager_policy for machine in inventory.workers]
    assert policies == ["static", ""]


def test_kubelet_accepts_config_with_all_inventory_settings() -> None:
    settings = kubelets.KubeletSettings(
        max_pods=7,
        pod_pids_limit=100,
        system_reserved={"cpu": "500m", "memory": "1Gi"},
        kube_reserved={"memory": "1Gi"},
        eviction_hard={"memory.available": "500Mi"},
        eviction_soft={"nodefs.available": "20%"},
        eviction_soft_grace_period={"nodefs.available": "1m"},
        cpu_manager_policy="static",
        cpu_manager_policy_options={"full-pcpus-only": "true"},
        memory_manager_policy="Static",
        topology_manager_policy="restricted",
        topology_manager_scope="pod",
        image_gc_high_threshold_percent=70,
        image_gc_low_threshold_percent=60,
        container_log_max_files=3,
        allowed_unsafe_sysctls=("net.core.somaxconn",),
        config={"cpuCFSQuota": False},
    )
    assert list(kubelets.validate_settings(settings)) == []
    config = kubelet_configuration.read(kubelets.configuration_overrides(settings))
    assert config.reserved_memory[0].limits == {"memory": "2548Mi"}
    assert config.eviction_hard["nodefs.available"] == "10%"
    assert (config.cpu_cfs_quota, config.topology_manager_scope) == (False, "pod")


def test_host_capacity_beyond_machine_size_is_added_to_system_reserved() -> None:
    settings = kubelets.KubeletSettings(system_reserved={"memory": "1Gi", "cpu": "500m"})
    config = kubelets.configuration_overrides(settings, {"memory": "1024Ki"})
    assert config == {"systemReserved": {"memory": "1025Mi", "cpu": "500m"}}
    assert kubelets.configuration_overrides(kubelets.KubeletSettings(), {"cpu": "1"}) == {
        "systemReserved": {"cpu": "1"}
    }


def test_local_machines_disable_disk_eviction_and_image_gc_by_default() -> None:
    def local_config(settings: kubelets.KubeletSettings) -> kubelet_configuration.KubeletConfiguration:
        return kubelet_configuration.read(kubelets.configuration_overrides(settings, is_local=True))

    config = local_config(kubelets.KubeletSettings())
    assert config.image_gc_high_threshold_percent == 100
    thresholds = eviction_thresholds.parse(config.eviction_hard, {}, {}, {})
    assert [threshold.signal for threshold in thresholds] == ["memory.available"]
    custom = kubelets.KubeletSettings(
        image_gc_high_threshold_percent=90, eviction_hard={"nodefs.available": "2Gi"}
    )
    assert local_config(custom).image_gc_high_threshold_percent == 90
    assert local_config(custom).eviction_hard["nodefs.available"] == "2Gi"


@pytest.mark.parametrize(
    ("settings", "fault"),
    [
        ("max_pod: 7", "kubelet.max_pod: unknown key; did you mean max_pods?"),
        ("max_pods: 0", "kubelet.max_pods: expected int >= 1"),
        ("cpu_manager_policy: dynamic", "kubelet.cpu_manager_policy: 'dynamic' is not a valid choice"),
        ("cpu_manager_policy: static", "kubelet.cpu_manager_policy: the static policy needs CPUs that are"),
        ("reserved_system_cpus: first", "kubelet.reserved_system_cpus: 'first' is not valid; expected"),
        ("system_reserved: {cpu: much}", "kubelet.system_reserved.cpu: 'much' is not a quantity"),
        ("eviction_hard: {memory: 1Gi}",
         "kubelet.eviction_hard.memory: unknown signal; valid signals: memory."),
        ("eviction_soft: {memory.available: 1Gi}",
         "a soft threshold needs a grace period; set eviction_soft_grace_period"),
        ("memory_manager_policy: Static, reserved_memory: {0: {memory: 1Gi}}",
         (
"kubelet.reserved_memory: the NUMA nodes reserve 1Gi of memory, but system_reserved, "
"kube_reserved and eviction_hard add up to 100Mi"
)),
        ("config: {maxpods: 7}", "kubelet.config.maxpods: unknown field 'maxpods' (did you mean maxPods?)"),
        ("config: {maxPods: 7}", "kubelet.config.maxPods: use the setting max_pods instead, next to config"),
        ("config: {clusterDNS: [10.0.0.1]}", "kubelet.config.clusterDNS: this is derived from the cluster's"),
        ("config: {syncFrequency: soon}", 'kubelet.config.syncFrequency: time: invalid duration "soon"'),
        ("config: {runOnce: true}", "kubelet.config.runOnce: True is not supported by KubeForge"),
    ],
)  # fmt: skip
def test_invalid_kubelet_settings_are_rejected_with_line_number(
    tmp_path: Path, settings: str, fault: str
) -> None:
    message = load_errors(write(tmp_path, "", TWO % settings))
    assert fault in message
    assert message.startswith(f"{tmp_path}/my.yml:8: all.children.workers.hosts.w1.kubelet")


def test_only_an_enabled_soft_eviction_threshold_needs_a_grace_period(tmp_path: Path) -> None:
    settings = "eviction_soft: {nodefs.available: 0%, imagefs.available: 100%, memory.available: 5%}"
    message = load_errors(write(tmp_path, "", TWO % settings))
    assert "eviction_soft.memory.available" in message and "fs.available" not in message


def test_global_kubelet_flag_conflicting_with_machine_setting_is_rejected(tmp_path: Path) -> None:
    message = load_errors(
        write(tmp_path, 'component_flags: {kubelet: {max-pods: "7"}}', TWO % "max_pods: 50")
    )
    assert (
        "kubelet.max_pods: component_flags.kubelet sets max-pods for all machines, which would override this"
        in message
    )


def test_invalid_pool_kubelet_setting_is_reported_at_pool_path(tmp_path: Path) -> None:
    text = "provider: local\nlocal:\n  pools:\n    - name: big\n      kubelet: {max_pods: many}"
    assert "my.yml:" in (
        message := load_errors(write(tmp_path, text, host_group_yaml("control_plane", "10.77.0.11")))
    )
    assert "local.pools.1.kubelet.max_pods: expected int | null, got str" in message
