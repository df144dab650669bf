"""A cluster to rehearse: real etcd, and workloads that either implementation's control plane has written."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import yaml

from control_plane.api import meta, scheme
from control_plane.apiserver.storage.proto import etcd_pb2
from control_plane.lib import rehearsal_protocol as protocol
from control_plane.lib.datastore_files import snapshot
from kubeforge.inventory import load, model
from kubeforge.pki import encryption
from kubeforge.rehearsal import configuration, runner
from tests.component.conftest import Etcd, EtcdMember, make_pki
from tests.parity import api_server
from tests.parity.implementations import Implementation, running_process
from tests.support.ssh_server import SshServer
from tests.support.waiting import eventually

PASSWORD = "a-password-that-only-a-secret-has"
PODS = 7
_TEMPLATE = """
    metadata: {labels: {app: %s}}
    spec:
      restartPolicy: %s
      volumes: [{name: secret, secret: {secretName: password}}, {name: scratch, emptyDir: {}}]
      containers:
      - name: app
        image: example.com/app:1
        ports: [{containerPort: 80}]
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        resources: {requests: {cpu: 100m}, limits: {memory: 64Mi}}
        readinessProbe: {httpGet: {port: 80}}
"""
_OBJECTS = f"""
apiVersion: v1
kind: Secret
metadata: {{name: password}}
stringData: {{password: {PASSWORD}}}
---
apiVersion: v1
kind: Service
metadata: {{name: web}}
spec: {{type: NodePort, selector: {{app: web}}, ports: [{{port: 80}}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: web}}
spec:
  replicas: 2
  selector: {{matchLabels: {{app: web}}}}
  template: {_TEMPLATE % ("web", "Always")}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: db}}
spec:
  replicas: 2
  serviceName: db
  selector: {{matchLabels: {{app: db}}}}
  template: {_TEMPLATE % ("db", "Always")}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{name: agent}}
spec:
  selector: {{matchLabels: {{app: agent}}}}
  template: {_TEMPLATE % ("agent", "Always")}
---
apiVersion: batch/v1
kind: Job
metadata: {{name: work}}
spec:
  activeDeadlineSeconds: 3600
  template: {_TEMPLATE % ("work", "Never")}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{name: web}}
spec: {{minAvailable: 1, selector: {{matchLabels: {{app: web}}}}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {{name: web}}
spec: {{minReplicas: 2, maxReplicas: 3, scaleTargetRef: {{apiVersion: apps/v1, kind: Deployment, name: web}}}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {{name: quota}}
spec: {{hard: {{pods: "100"}}}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {{name: data}}
spec:
  capacity: {{storage: 1Gi}}
  accessModes: [ReadWriteOnce]
  csi: {{driver: example.com, volumeHandle: a}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: data}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {{name: things.example.com}}
spec:
  group: example.com
  scope: Namespaced
  names: {{plural: things, kind: Thing}}
  versions:
  - name: v1
    served: true
    storage: true
    schema: {{openAPIV3Schema: {{type: object, properties: {{size: {{type: integer}}}}}}}}
"""
_NODE_STATUS = {
    "capacity": {"cpu": "4", "memory": "8Gi", "pods": "110"},
    "allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"},
    "conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": "2026-01-01T00:00:00Z"}],
}
_MERGE = {"Content-Type": "application/merge-patch+json"}
_PODS = "/api/v1/namespaces/default/pods"


@dataclass
class Cluster:
    """etcd, and an SSH server that stands for a control-plane machine."""

    directory: Path
    etcd: Etcd
    inventory: model.Inventory
    encryption_key: encryption.Key
    root_ca: bytes = b""

    @property
    def encryption_config(self) -> bytes:
        return encryption.render([self.encryption_key], "secretbox").encode()

    @property
    def source(self) -> snapshot.Source:
        pki = self.etcd.pki
        return snapshot.Source(
            endpoints=tuple(self.etcd.endpoints), ca=pki.cafile, certificate=pki.certfile, key=pki.keyfile
        )

    def run_rehearsal(self, *sources: snapshot.Source, progress: Any = lambda *_: None) -> protocol.Report:
        rehearsal = configuration.build_rehearsal(
            self.inventory,
            [(self.inventory.machines[0], source) for source in sources or (self.source,)],
            root_ca=self.root_ca,
            encryption_config=self.encryption_config,
            adoption=True,
        )
        return runner.run(rehearsal, self.directory / "known_hosts", progress)

    def put(self, key: str, value: bytes) -> None:
        with self.etcd.channel(self.etcd.members[0]) as channel:
            request = etcd_pb2.PutRequest(key=f"/registry/{key}".encode(), value=value)
            channel.unary_unary("/etcdserverpb.KV/Put")(request.SerializeToString(), timeout=30)

    def get(self, prefix: str) -> dict[str, bytes]:
        start = f"/registry/{prefix}".encode()
        with self.etcd.channel(self.etcd.members[0]) as channel:
            request = etcd_pb2.RangeRequest(key=start, range_end=start + b"\xff")
            response = channel.unary_unary("/etcdserverpb.KV/Range")(request.SerializeToString(), timeout=30)
        items = etcd_pb2.RangeResponse.FromString(response).kvs
        return {item.key.decode().removeprefix("/registry/"): item.value for item in items}


@contextlib.contextmanager
def empty_cluster(directory: Path) -> Iterator[Cluster]:
    """Runs etcd and the SSH server. The machine has no systemd units, whatever this computer has."""
    pki = make_pki(directory)
    etcd = Etcd([EtcdMember("etcd", directory, pki)], pki)
    (directory / "bin").mkdir()
    (directory / "bin/systemctl").symlink_to("/bin/true")
    with contextlib.ExitStack() as stack:
        stack.callback(etcd.kill)
        etcd.start()
        ssh = stack.enter_context(contextlib.closing(SshServer({"PATH": f"{directory}/bin:/usr/bin:/bin"})))
        host = {"ansible_host": "127.0.0.1", "ansible_port": ssh.port, "ansible_password": "secret"}
        inventory = {
            "vars": {"kubeforge": {"name": "rehearsed", "service_cidr": "10.96.0.0/16"}},
            "children": {"control_plane": {"hosts": {"cp1": host | {"kubeforge_address": "192.0.2.11"}}}},
        }
        (directory / "inventory.yml").write_text(yaml.safe_dump({"all": inventory}))
        etcd.wait()
        yield Cluster(directory, etcd, load.load(directory / "inventory.yml"), encryption.generate_key())


def populate_workloads(cluster: Cluster, implementation: Implementation) -> None:
    """Runs an API server and a controller manager until all workloads are ready, and stops them."""
    directory, pki = cluster.directory, cluster.etcd.pki
    (directory / "encryption.yaml").write_bytes(cluster.encryption_config)
    flags: dict[str, str | Path | None] = {
        "etcd-servers": cluster.etcd.endpoints[0],
        "etcd-cafile": pki.cafile,
        "etcd-certfile": pki.certfile,
        "etcd-keyfile": pki.keyfile,
        "encryption-provider-config": directory / "encryption.yaml",
    }
    with api_server.api_server(implementation, directory / "api", flags) as server, server.client() as admin:
        cluster.root_ca = server.pki.ca_file.read_bytes()
        command = [
            *implementation.command("kube-controller-manager"),
            f"--kubeconfig={server.kubeconfig()}",
            f"--root-ca-file={server.pki.ca_file}",
            f"--service-account-private-key-file={server.pki.service_account_key_file}",
            *("--secure-port=0", "--leader-elect=false", "--node-monitor-grace-period=1h"),
            *("--allocate-node-cidrs=true", "--cluster-cidr=10.244.0.0/16"),
            *("--controllers=*,bootstrapsigner,tokencleaner", "--use-service-account-credentials=true"),
        ]
        for name in ("n1", "n2"):
            labels = {"kubernetes.io/os": "linux", "kubernetes.io/hostname": name}
            node = {"metadata": {"name": name, "labels": labels}, "status": _NODE_STATUS}
            admin.post("/api/v1/nodes", json=node).raise_for_status()
        for obj in yaml.safe_load_all(_OBJECTS):
            resource = scheme.resource_for_kind(*meta.gvk_of(obj))
            root = f"/apis/{resource.api_version}" if resource.group else "/api/v1"
            path = f"{root}{'/namespaces/default' * resource.namespaced}/{resource.resource}"
            admin.post(path, json=obj).raise_for_status()
        with running_process(command, directory / "kube-controller-manager.log"):
            eventually(
                lambda: _start_pods(admin) == PODS and _are_workloads_ready(admin), "ready workloads", 240
            )
            custom_resource = {
                "apiVersion": "example.com/v1",
                "kind": "Thing",
                "metadata": {"name": "a"},
                "size": 1,
            }
            admin.post(
                "/apis/example.com/v1/namespaces/default/things", json=custom_resource
            ).raise_for_status()


def _start_pods(admin: httpx.Client) -> int:
    """Does the work of the scheduler and the kubelets, and returns the number of pods."""
    pods = admin.get(_PODS).json()["items"]
    for pod in (pod for pod in pods if pod["status"]["phase"] == "Pending"):
        name = pod["metadata"]["name"]
        node = "n2" if "'n2'" in str(pod["spec"].get("affinity")) else "n1"
        binding = {"metadata": {"name": name}, "target": {"name": node}}
        admin.post(f"{_PODS}/{name}/binding", json=binding).raise_for_status()
        now = pod["metadata"]["creationTimestamp"]
        status = {
            "phase": "Running",
            "startTime": now,
            "podIP": f"10.244.0.{2 + sum(other['status']['phase'] == 'Running' for other in pods)}",
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": now}],
        }
        admin.patch(f"{_PODS}/{name}/status", json={"status": status}, headers=_MERGE).raise_for_status()
        pod["status"] = status
    return len(pods)


def _are_workloads_ready(admin: httpx.Client) -> bool:
    expected = (
        ("apis/apps/v1", "deployments/web", "availableReplicas", 2),
        ("apis/apps/v1", "statefulsets/db", "availableReplicas", 2),
        ("apis/apps/v1", "daemonsets/agent", "numberAvailable", 2),
        ("apis/batch/v1", "jobs/work", "ready", 1),
        ("apis/policy/v1", "poddisruptionbudgets/web", "currentHealthy", 2),
        ("api/v1", "persistentvolumeclaims/data", "phase", "Bound"),
    )
    return all(
        admin.get(f"/{root}/namespaces/default/{path}").json().get("status", {}).get(field) == value
        for root, path, field, value in expected
    )


def findings_by_object(report: protocol.Report, severity: protocol.Severity) -> dict[str, str]:
    """Returns the text of the findings of one severity by object."""
    texts: dict[str, str] = {}
    for finding in report.findings:
        for name in (finding.objects or ("",)) if finding.severity == severity else ():
            texts[name] = f"{texts.get(name, '')}{finding.text}\n"
    return texts
