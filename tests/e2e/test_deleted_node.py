"""`kubectl delete node`: the Node stays deleted, `status` says so, and `up` brings it back."""

import ipaddress
import shlex

from tests.e2e.cluster import Cluster, eventually, names, web_deployment


def test_deleted_node_is_reported_and_up_brings_it_back_with_reachable_pods(
    cluster: Cluster, namespace: str
) -> None:
    workers = names(cluster.get("nodes", "-l", "!node-role.kubernetes.io/control-plane")["items"])
    worker, other = workers[-1], workers[0]
    cluster.apply(
        web_deployment("web", 1, nodeSelector={"kubernetes.io/hostname": worker}), namespace=namespace
    )
    cluster.wait("deployment/web", condition="condition=Available", namespace=namespace, seconds=120)

    cluster.kubectl("delete", "node", worker)
    eventually(
        lambda: (
            "Restart the kubelet to register it again"
            in cluster.on(worker, "journalctl", "-u", "kubelet", "-n", "200")
        ),
        what="the kubelet notices the deletion",
    )
    status = cluster.kubeforge("status", seconds=120, expect=None)
    assert status.returncode != 0
    assert f"{worker} is not a node of the cluster" in " ".join((status.stdout + status.stderr).split())

    cluster.up()
    pod_cidr = ipaddress.ip_network(cluster.get("node", worker)["spec"]["podCIDR"])

    def pod_addresses() -> dict[str, str]:
        pods = cluster.get(
            "pods", "--all-namespaces", f"--field-selector=spec.nodeName={worker},status.phase=Running"
        )
        return {
            f"{pod['metadata']['namespace']}/{pod['metadata']['name']}": pod["status"].get("podIP", "0.0.0.0")
            for pod in pods["items"]
            if not pod["spec"].get("hostNetwork")
        }

    addresses = eventually(
        pod_addresses,
        lambda by_pod: (
            any(key.startswith(f"{namespace}/") for key in by_pod)
            and all(ipaddress.ip_address(address) in pod_cidr for address in by_pod.values())
        ),
        seconds=120,
        what="only pods with addresses of the new pod CIDR",
    )
    address = next(address for key, address in addresses.items() if key.startswith(f"{namespace}/"))
    connect = f"import socket; socket.create_connection(({address!r}, 9376), 5); print('reached')"
    eventually(
        lambda: cluster.on(other, shlex.join(["python3", "-c", connect]), expect=None).strip() == "reached",
        what="another node reaches the pod",
    )
    cluster.kubeforge("status", seconds=120)
