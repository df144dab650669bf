"""The nodes' defaults are refused where they would break running pods, with the lines that keep them."""

import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge import consent
from kubeforge.commands import node_defaults
from kubeforge.preflight import facts, moved_data
from kubeforge.ssh import shell
from tests.component.kubeforge.builtin_cluster import Cluster, create, pod_spec
from tests.component.kubeforge.builtin_cluster import cluster as cluster

_GIB = 2**30
_PODS = "/api/v1/namespaces/default/pods"


def refusal(cluster: Cluster, settings: dict[str, Any], reported: str, **worker: Any) -> str:
    """Return the error for a worker of 8 GiB that has `reported` these further facts."""
    installed = f"own_units=/etc/systemd/system/kubelet.service\nmemory={8 * _GIB}\n{reported}"
    inventory, state = cluster.admin_host(settings, **worker)
    refusals = node_defaults.find_refusals(inventory, state, {"w1": facts.parse(installed)}, None)
    consent.require(refusals, consent.Consent(downtime=True))
    return "\n".join(f"{item.error.message}\n{item.error.hint}" for item in refusals)


def test_defaults_that_would_break_pods_are_refused_with_the_lines_to_add(cluster: Cluster) -> None:
    cluster.admin.request("DELETE", "/api/v1/nodes/w1")
    create(cluster, "/api/v1/nodes", "w1", status={"allocatable": {"memory": "8092Mi"}})
    create(cluster, "/api/v1/namespaces/default/serviceaccounts", "default")
    create(cluster, _PODS, "large", spec=pod_spec("7580Mi", nodeName="w1"))
    assert refusal(cluster, {}, "") == "", "512 MiB are free"
    create(cluster, _PODS, "small", spec=pod_spec("12Mi", nodeName="w1"))
    assert "kube_reserved: {memory: 500Mi}" in refusal(cluster, {}, "")
    assert refusal(cluster, {}, "", kubelet={"kube_reserved": {"memory": "500Mi"}}) == ""
    assert refusal(cluster, {}, "reserved_memory=512Mi") == "", "the default is in effect already"

    gpu_node = "reserved_memory=512Mi\nnvidia_runtime=yes\nnvidia_handler=[runtimes.nvidia]"
    create(cluster, "/apis/node.k8s.io/v1/runtimeclasses", "gpu", handler="nvidia")
    assert refusal(cluster, {}, gpu_node) == "", "nothing uses the handler"
    create(cluster, _PODS, "training", spec=pod_spec(runtimeClassName="gpu"))
    job = {"spec": {"template": {"spec": pod_spec(runtimeClassName="gpu", restartPolicy="Never")}}}
    cron_jobs = "/apis/batch/v1/namespaces/default/cronjobs"
    create(cluster, cron_jobs, "nightly", spec={"schedule": "@daily", "jobTemplate": job})
    error = refusal(cluster, {}, gpu_node)
    assert "CronJob nightly in default, Pod training in default" in error
    (line,) = (line for line in error.splitlines() if line.startswith("  "))
    assert refusal(cluster, yaml.safe_load(line), gpu_node) == ""
    assert refusal(cluster, {"runtimes": {"nvidia": {"path": "/opt/nvidia"}}}, gpu_node) == ""
    assert refusal(cluster, {}, "reserved_memory=512Mi\nnvidia_runtime=yes") == "", "it is gone already"


@pytest.mark.parametrize(
    ("config", "flag", "reserved"),
    [
        ({"evictionHard": {"memory.available": "1Gi"}, "other": {"memory": "1Gi"}}, "", 0),
        ({"kubeReserved": {"memory": "0"}}, "", 0),
        ({"kubeReserved": {"memory": "1Gi"}}, "--kube-reserved=cpu=1", 0),
        ({}, "--system-reserved=memory=1Gi,cpu=1", _GIB),
        (
            {"kubeReserved": {"cpu": "1", "memory": "1Gi"}, "systemReserved": {"memory": str(_GIB)}},
            "",
            2 * _GIB,
        ),
    ],
)
def test_facts_have_the_installed_reservation_and_handler(
    tmp_path: Path, config: dict[str, Any], flag: str, reserved: int
) -> None:
    (tmp_path / "config.yaml").write_text(yaml.safe_dump(config))
    handler = "nvidia" if reserved else "nvidia-cdi"
    (tmp_path / "config.toml").write_text(f'  [plugins."cri".containerd.runtimes.{handler}]\n')
    (tmp_path / "kubelet.service").write_text(f"ExecStart=kubelet \\\n  {flag}\n")
    script = shell.render(moved_data.UNIT_FLAG).replace("/etc/systemd/system", str(tmp_path))
    script += shell.render(facts.SCRIPT)[shell.render(facts.SCRIPT).index("echo nvidia_handler") :]
    script = script.replace("/var/lib/kubelet", str(tmp_path)).replace("/etc/containerd", str(tmp_path))
    found = facts.parse(
        subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True).stdout
    )
    assert (found.reserved_memory, found.has_nvidia_handler) == (reserved, bool(reserved))
