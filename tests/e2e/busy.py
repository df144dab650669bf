"""An HA cluster with workloads, for tests that replace its programs while it is in use."""

import yaml

from tests.e2e.cluster import (
    Cluster,
    container,
    copy_inventory,
    eventually,
    service,
    web_deployment,
    workload,
)
from tests.e2e.upgrade_traffic import NAMESPACE, TAKES_ALL, database_manifests, run_command_under_traffic

_REQUESTS = 30


def ha_inventory(name, network):
    """A load balancer, three control-plane machines and one worker."""
    content = copy_inventory("local.yml", name=name, network=network)
    del content["all"]["children"]["workers"]["hosts"]["w2"]
    for unused in ("gateway", "metal_load_balancer"):
        del content["all"]["vars"]["kubeforge"][unused]
    return content


def start_workloads(cluster: Cluster):
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}
    # Go escapes these characters in JSON, and upstream compares ControllerRevisions byte by byte.
    agent = {"containers": [container("sh", "-c", "true </dev/null && exec sleep infinity")], **TAKES_ALL}
    cluster.apply(
        namespace,
        web_deployment("web", 2),
        service("web", type="NodePort"),
        workload("DaemonSet", "agent", agent),
        *database_manifests(),
        namespace=NAMESPACE,
    )
    for name in ("deployment/web", "statefulset/db", "daemonset/agent"):
        cluster.kubectl("-n", NAMESPACE, "rollout", "status", name, "--timeout=180s", seconds=190)


def update_settings(cluster: Cluster, **settings):
    content = yaml.safe_load(cluster.inventory.read_text())
    content["all"]["vars"]["kubeforge"] |= settings
    cluster.inventory.write_text(yaml.safe_dump(content, sort_keys=False))


def run_without_disruption(cluster: Cluster, *command):
    """Runs a command under load. No write may be lost, no request fail and no container restart."""
    # Keys from an earlier run would hide a lost write.
    old = [
        config_map
        for config_map in cluster.kubectl("-n", NAMESPACE, "get", "cm", "-o=name").split()
        if "/writer-" in config_map
    ]
    if old:
        cluster.kubectl("-n", NAMESPACE, "delete", "--wait=false", *old)
    print(run_command_under_traffic(cluster, *command, writes=16, questions=10))


def run_with_upstream_kubelets(cluster: Cluster, *command):
    """Like `run_without_disruption`, for a command that starts upstream's kubelet beside running pods.

    Before 1.35, that kubelet reports each pod with a readiness probe as not ready until its first probe.
    Both pods of the Service are on one node, so it would be without endpoints for that moment.
    """
    patch = ("-n", NAMESPACE, "patch", "service/web", "-p")
    cluster.kubectl(*patch, '{"spec": {"publishNotReadyAddresses": true}}')
    try:
        run_without_disruption(cluster, *command)
    finally:
        cluster.kubectl(*patch, '{"spec": {"publishNotReadyAddresses": false}}')


def assert_pods_start_and_stop(cluster: Cluster):
    """Replaces the pods of a Deployment, which takes the controllers, the scheduler and the kubelet."""
    old = cluster.kubectl("-n", NAMESPACE, "get", "pods", "-l", "app=web", "-o", "name").split()
    cluster.kubectl("-n", NAMESPACE, "rollout", "restart", "deployment/web")
    cluster.kubectl("-n", NAMESPACE, "rollout", "status", "deployment/web", "--timeout=120s", seconds=130)
    cluster.wait(*old, condition="delete", namespace=NAMESPACE, seconds=120)
    # Upstream's kube-proxy pauses for a second between updates, and these pods stop sooner than that.
    # With a rule for an old pod, the requests would not all succeed.
    requests = f"for _ in $(seq {_REQUESTS}); do httpget -T 2 http://web || break; done"
    eventually(
        lambda: cluster.kubectl("-n", NAMESPACE, "exec", "db-0", "--", "sh", "-c", requests),
        lambda answers: answers.count("web-") == _REQUESTS,
        seconds=10,
        what="a Service without the old pods",
    )
