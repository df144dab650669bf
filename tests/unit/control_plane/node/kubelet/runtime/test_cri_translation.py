"""What the runtime receives for a pod as a whole, and for containers without their own limits."""

from typing import Any

import pytest

from control_plane.node.kubelet.runtime import config_errors, cri_translation, dns
from tests.support import builders

NODE = cri_translation.Node(name="n", memory_capacity=1 << 33, root_dir="/r", cluster_domain="cluster.local")
MI = 1 << 20


def pod(*containers: dict[str, Any], **spec: Any) -> dict[str, Any]:
    specs = [{"name": f"c{index}", "resources": resources} for index, resources in enumerate(containers)]
    return builders.pod("p", "ns", "u", **{"containers": specs, **spec})


def test_sandbox_config_has_total_pod_resources_and_overhead() -> None:
    resources = {"requests": {"cpu": "500m"}, "limits": {"cpu": "1", "memory": "64Mi"}}
    pod_object = pod(resources, resources, overhead={"cpu": "250m", "memory": "16Mi"})
    linux = cri_translation.build_sandbox_config(pod_object, 0, dns.Resolver(), "/", NODE).linux
    assert (linux.resources.cpu_shares, linux.resources.cpu_quota) == (1024, 200_000)
    assert linux.resources.memory_limit_in_bytes == 128 * MI
    assert (linux.overhead.cpu_shares, linux.overhead.cpu_quota) == (256, 25_000)
    assert linux.overhead.memory_limit_in_bytes == 16 * MI
    assert not cri_translation.build_sandbox_config(
        pod(resources), 0, dns.Resolver(), "/", NODE
    ).linux.HasField("overhead")


def test_pod_level_limit_applies_to_containers_without_limit() -> None:
    pod_object = pod({}, {"limits": {"memory": "8Mi"}}, resources={"limits": {"cpu": "2", "memory": "64Mi"}})
    free, limited = (
        cri_translation.linux_resources(pod_object, container, NODE)
        for container in pod_object["spec"]["containers"]
    )
    assert (free.memory_limit_in_bytes, free.cpu_quota, free.cpu_shares) == (64 * MI, 200_000, 2048)
    assert (limited.memory_limit_in_bytes, limited.cpu_quota) == (8 * MI, 200_000)


def test_too_long_fqdn_hostname_is_reported() -> None:
    pod_object = pod({}, hostname="h" * 44, subdomain="s", setHostnameAsFQDN=True)
    with pytest.raises(
        config_errors.ContainerConfigError, match=r"is too long \(64 characters is the max, 67 characters"
    ):
        cri_translation.build_sandbox_config(pod_object, 0, dns.Resolver(), "/", NODE)
