"""Installed nodes are as popular add-ons expect them. See docs/addon-requirements.md."""

import json
import re
import shlex

from tests.e2e.cluster import Cluster, container, eventually, idle_pod, pod

NODE = "w2"
CONFLIST = "/etc/cni/net.d/10-kubeforge.conflist"
MESH = {"type": "mesh-cni", "mtu": 1333}
#: Prints the name of each process whose command line starts with a kubelet, which is Longhorn's test.
FIND_KUBELET = """
for process in /proc/[0-9]*; do
  case $(cat $process/cmdline 2>/dev/null | tr '\\0' '\\n' | head -n 1) in
    kubelet | */kubelet) cat $process/comm ;;
  esac
done
true
"""
#: Shell conditions by the add-ons that depend on them.
ASSUMPTIONS = {
    "Longhorn: mount propagation": "findmnt -no PROPAGATION / | grep -q shared",
    "Rook, Velero: mount propagation": "findmnt -no PROPAGATION -T /var/lib/kubelet | grep -q shared",
    "Rook: plugin directories": "test -d /var/lib/kubelet/plugins -a -d /var/lib/kubelet/plugins_registry",
    "Multus: plugins that are no links": "test -x /opt/cni/bin/macvlan -a ! -L /opt/cni/bin/macvlan",
    "NVIDIA: containerd's socket": "test -S /run/containerd/containerd.sock",
    "NVIDIA: device plugins": "test -S /var/lib/kubelet/device-plugins/kubelet.sock",
    "NVIDIA, Multus: PodResources API": "test -S /var/lib/kubelet/pod-resources/kubelet.sock",
    "NVIDIA: restart after a signal": "systemctl show -p Restart containerd | grep -qx Restart=always",
    "node-problem-detector: kubelet health": "curl -fsS http://127.0.0.1:10248/healthz",
    "node-problem-detector: kube-proxy health": "curl -fsS http://127.0.0.1:10256/healthz",
    "node-problem-detector: journal identifier": "journalctl -q -t kubelet -n 1 | grep -q .",
    "node-problem-detector: start message": (
        "journalctl -q -t systemd | grep -qE 'Started (kubelet.service - )?Kubernetes kubelet'"
    ),
    "scripts: process name": 'pgrep -x kubelet | grep -qx "$(systemctl show -p MainPID --value kubelet)"',
}


def run_in_privileged_pod(
    cluster: Cluster, namespace: str, script: str, *, mounts: dict[str, str], **spec: object
) -> str:
    """Runs a script in a privileged pod on the node. `mounts` maps the container's paths to the node's."""
    names = {f"host-{number}": path for number, path in enumerate(mounts)}
    agent = container(
        "sh",
        "-c",
        script,
        securityContext={"privileged": True},
        volumeMounts=[
            {"name": name, "mountPath": path, "mountPropagation": "HostToContainer"}
            for name, path in names.items()
        ],
    )
    volumes = [
        {"name": name, "hostPath": {"path": mounts[path], "type": "Directory"}}
        for name, path in names.items()
    ]
    manifest = pod("agent", agent, nodeName=NODE, restartPolicy="Never", volumes=volumes, **spec)
    cluster.apply(manifest, namespace=namespace)
    cluster.wait(
        "pod/agent", condition="jsonpath={.status.phase}=Succeeded", namespace=namespace, seconds=120
    )
    return cluster.kubectl("-n", namespace, "logs", "agent")


def test_longhorn_finds_kubelet_process(cluster: Cluster, namespace: str) -> None:
    assert set(run_in_privileged_pod(cluster, namespace, FIND_KUBELET, mounts={}, hostPID=True).split()) == {
        "kubelet"
    }


def test_node_has_paths_sockets_and_units_that_addons_expect(cluster: Cluster) -> None:
    script = "\n".join(
        f"({condition}) >/dev/null 2>&1 || echo {shlex.quote(name)}"
        for name, condition in ASSUMPTIONS.items()
    )
    assert cluster.on(NODE, script).splitlines() == []
    node = cluster.get("node", NODE)
    assert {f"kubernetes.io/{name}" for name in ("os", "arch", "hostname")} <= set(node["metadata"]["labels"])
    assert node["status"]["nodeInfo"]["containerRuntimeVersion"].startswith("containerd://")


def test_containerd_reads_add_on_drop_in_file(cluster: Cluster) -> None:
    drop_in = "/etc/containerd/conf.d/99-test.toml"
    script = f"""
        mkdir -p /etc/containerd/conf.d
        grep ^version /etc/containerd/config.toml >{drop_in}
        printf '[metrics]\\ngrpc_histogram = true\\n' >>{drop_in}
        containerd config dump
        rm {drop_in}
    """
    config = cluster.on(NODE, script)
    assert "grpc_histogram = true" in config and "/opt/cni/bin" in config


def test_pod_volume_path_and_disk_metrics_suit_velero_and_dashboards(
    cluster: Cluster, namespace: str
) -> None:
    mounts = [{"name": "data", "mountPath": "/data"}]
    writer = container(
        *("sh", "-c", "echo saved >/data/file; sleep infinity"),
        volumeMounts=mounts,
        readinessProbe={"exec": {"command": ["test", "-s", "/data/file"]}, "periodSeconds": 1},
    )
    volumes = [{"name": "data", "emptyDir": {}}]
    cluster.apply(pod("app", writer, nodeName=NODE, volumes=volumes), namespace=namespace)
    cluster.wait("pod/app", condition="condition=Ready", namespace=namespace, seconds=120)
    uid = cluster.get("pod", "app", namespace=namespace)["metadata"]["uid"]
    script = f"cat /host_pods/{uid}/volumes/*/data/file"
    directories = {"/host_pods": "/var/lib/kubelet/pods", "/plugins": "/var/lib/kubelet/plugins"}
    assert run_in_privileged_pod(cluster, namespace, script, mounts=directories) == "saved\n"

    series = re.compile(
        rf'^container_fs_limit_bytes.*namespace="{namespace}",pod="app",device="', re.MULTILINE
    )
    path = f"/api/v1/nodes/{NODE}/proxy/metrics/cadvisor"
    eventually(
        lambda: bool(series.search(cluster.kubectl("get", "--raw", path))), what="the pod's disk metrics"
    )


def test_cluster_dns_exposes_coredns_metrics(cluster: Cluster, namespace: str) -> None:
    # Earlier tests restart the server, and its series of cache hits appears with the first one.
    lookup = f"nslookup -type=a kubernetes.default.svc.cluster.local. {cluster.addresses['cp1']}:10253"
    run_in_privileged_pod(cluster, namespace, f"{lookup} && {lookup}", mounts={})
    metrics = cluster.on("cp1", "curl -fsS http://127.0.0.1:10262/metrics")
    for name in ("coredns_dns_request_duration_seconds_bucket", "coredns_cache_hits_total"):
        assert f"\n{name}{{" in metrics


def edit_cni_plugins(cluster: Cluster, expression: str) -> None:
    """Replaces the list `plugins` of the node's CNI configuration with a Python expression."""
    program = (
        f"import json; config = json.load(open('{CONFLIST}')); plugins = config['plugins']; "
        f"config['plugins'] = {expression}; json.dump(config, open('{CONFLIST}', 'w'))"
    )
    cluster.on(NODE, f"python3 -c {shlex.quote(program)} && systemctl restart kube-network")


def test_chained_cni_plugin_runs_for_new_pods_after_reboot(cluster: Cluster, namespace: str) -> None:
    def read(path: str) -> str:
        return cluster.on(NODE, f"cat {path}", expect=None)

    saved = "/var/lib/cni/kubeforge-chained-plugins.json"
    cluster.on(NODE, "cp /opt/cni/bin/tuning /opt/cni/bin/mesh-cni")
    try:
        edit_cni_plugins(cluster, f"[*plugins, {MESH!r}]")
        eventually(lambda: "mesh-cni" in read(saved), what="kube-network has seen the chained plugin")
        boot = "systemd-tmpfiles --remove --boot /etc/tmpfiles.d/kubeforge-network.conf"
        cluster.on(NODE, f"systemctl stop kube-network && {boot} && test ! -e {CONFLIST}")
        cluster.on(NODE, "systemctl start kube-network")
        config = eventually(lambda: read(CONFLIST), what="the CNI configuration is back")
        assert json.loads(config)["plugins"][-1] == MESH

        cluster.apply(idle_pod("meshed", nodeName=NODE), namespace=namespace)
        cluster.wait("pod/meshed", condition="condition=Ready", namespace=namespace, seconds=120)
        mtu = cluster.kubectl("-n", namespace, "exec", "meshed", "--", "cat", "/sys/class/net/eth0/mtu")
        assert int(mtu) == MESH["mtu"]
    finally:
        cluster.on(NODE, "systemctl start kube-network")
        eventually(lambda: read(CONFLIST), what="the CNI configuration is back")
        edit_cni_plugins(cluster, "[plugin for plugin in plugins if plugin['type'] != 'mesh-cni']")
        cluster.on(NODE, "rm /opt/cni/bin/mesh-cni")
    eventually(lambda: not read(saved), what="kube-network has forgotten the chained plugin")
    cluster.wait(f"node/{NODE}", condition="condition=Ready")
