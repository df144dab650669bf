"""What has to hold at every moment, checked on each watch event and each restart of a service."""

import base64
import contextlib
import functools
import re
from collections.abc import Coroutine, Iterator, Mapping

from cryptography import x509

from control_plane.api import meta, resources
from control_plane.client import rest
from control_plane.lib.tls import certificates
from tests.interruptions import workloads
from tests.interruptions.machines import Machine

CLUSTER_IPS = "cluster IPs"
LOCAL_VOLUMES = "local volumes"
"""An operation may name these among what it changes."""
_USERS_RESOURCES = (
    resources.CONFIG_MAPS,
    resources.DEPLOYMENTS,
    resources.JOBS,
    resources.NAMESPACES,
    resources.PERSISTENT_VOLUME_CLAIMS,
    resources.PERSISTENT_VOLUMES,
    resources.POD_DISRUPTION_BUDGETS,
    resources.PODS,
    resources.RESOURCE_QUOTAS,
    resources.SECRETS,
    resources.SERVICES,
    resources.STATEFUL_SETS,
)
_OTHER_RESOURCES = (
    resources.CLUSTER_ROLE_BINDINGS,
    resources.CLUSTER_ROLES,
    resources.DAEMON_SETS,
    resources.NODES,
    resources.ROLE_BINDINGS,
    resources.ROLES,
    resources.SERVICE_ACCOUNTS,
    resources.SERVICE_CIDRS,
    resources.STORAGE_CLASSES,
    resources.VALIDATING_ADMISSION_POLICIES,
)


async def list_objects(api: rest.Client) -> list[meta.Object]:
    """Return the objects that belong to the end state."""
    return [
        obj | {"kind": resource.kind}
        for resource in (*_USERS_RESOURCES, *_OTHER_RESOURCES)
        for obj in (await api.list(resource)).items
    ]


def is_ready(pod: meta.Object) -> bool:
    return meta.is_condition_true(pod, "Ready") and not meta.is_deleting(pod)


class Invariants:
    """Collects `violations`. It outlives restarts of the API server, and compares the lists across them."""

    def __init__(self, may_change: tuple[str, ...]) -> None:
        self.violations: list[str] = []
        self._may_change, self._is_paused = may_change, False
        self._objects: dict[str, dict[str, meta.Object]] = {
            resource.kind: {} for resource in _USERS_RESOURCES
        }

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Users may do what the installer must not."""
        self._is_paused = True
        yield
        self._is_paused = False

    def _report(self, violation: str) -> None:
        if not self._is_paused and violation not in self.violations:
            self.violations.append(violation)

    async def watches(self, api: rest.Client) -> list[Coroutine[None, None, None]]:
        """List the users' objects, and return the work that follows them from there."""
        watches = []
        for resource in _USERS_RESOURCES:
            listed = await api.list(resource)
            for uid in self._objects[resource.kind].keys() - set(map(meta.uid_of, listed.items)):
                self._observe(resource.kind, self._objects[resource.kind][uid], is_deleted=True)
            for obj in listed.items:
                self._observe(resource.kind, obj)
            watches.append(self._watch(api, resource, listed.resource_version))
        return watches

    async def _watch(self, api: rest.Client, resource: resources.GroupVersionResource, version: str) -> None:
        while True:
            async for event in api.watch(resource, resource_version=version):
                version = event.object["metadata"]["resourceVersion"]
                if event.type != "BOOKMARK":
                    self._observe(resource.kind, event.object, is_deleted=event.type == "DELETED")

    def _observe(self, kind: str, obj: meta.Object, *, is_deleted: bool = False) -> None:
        owner = meta.name_of(obj) if kind == "Namespace" else meta.namespace_of(obj)
        if owner not in workloads.NAMESPACES and kind != "PersistentVolume":
            return
        if meta.name_of(obj).startswith("kubeforge-moved-"):
            return  # The installer's own Service, which keeps an old cluster IP working.
        objects, name = self._objects[kind], f"{kind} {meta.key_of(obj)}"
        old = objects.pop(meta.uid_of(obj), None)
        if not is_deleted:
            objects[meta.uid_of(obj)] = obj
        if kind == "Pod":
            if old and is_ready(old):
                self._check_replicas(meta.labels_of(obj)["app"])
        elif LOCAL_VOLUMES in self._may_change and meta.name_of(obj) in workloads.LEDGER_VOLUMES.values():
            if obj["status"].get("phase") == "Released":  # The PV is recreated, and must stay its PVC's.
                self._report(f"{name} was released, so the driver would have deleted its files")
        elif is_deleted or meta.is_deleting(obj):
            self._report(f"{name} was deleted")
        elif kind == "Service" and old:
            fields = (
                "ports",
                "externalIPs",
                "type",
                *(() if CLUSTER_IPS in self._may_change else ("clusterIPs",)),
            )
            for field in fields:
                if (before := old["spec"].get(field)) != (now := obj["spec"].get(field)):
                    self._report(f"{name} changed its {field} from {before} to {now}")

    def _check_replicas(self, app: str) -> None:
        controllers = [*self._objects["Deployment"].values(), *self._objects["StatefulSet"].values()]
        is_replicated = any(meta.name_of(obj) == app and obj["spec"]["replicas"] > 1 for obj in controllers)
        pods = [pod for pod in self._objects["Pod"].values() if meta.labels_of(pod)["app"] == app]
        if is_replicated and not any(map(is_ready, pods)):
            self._report(f"{app} lost its last ready replica")

    def check_machines(self, machines: Mapping[str, Machine]) -> None:
        """A bad setting reaches one machine at most, and the API server and its clients trust each other."""
        if len(broken := [name for name, machine in machines.items() if machine.problem("kube-proxy")]) > 1:
            self._report(f"the bad setting was in use on {' and '.join(broken)} at once")
        if not (server := machines["cp1"].running().get("kube-apiserver")):
            return
        serving, client_cas = (
            server["files"][machines["cp1"].flag("kube-apiserver", flag)]
            for flag in ("tls-cert-file", "client-ca-file")
        )
        for name, machine in machines.items():
            for unit, process in machine.running().items():
                text = "".join(text for path, text in process["files"].items() if path.endswith(".conf"))
                client, cas = (
                    "".join(
                        base64.b64decode(data).decode() for data in re.findall(rf"{key}-data: (\S+)", text)
                    )
                    for key in ("client-certificate", "certificate-authority")
                )
                if unit == "kubelet":
                    client = machine.read("var/lib/kubelet/pki/kubelet-client-current.pem")
                if client and not _is_trusted(client, client_cas):
                    self._report(f"the API server did not trust {unit} on {name}")
                if cas and not _is_trusted(serving, cas):
                    self._report(f"{unit} on {name} did not trust the API server")


@functools.cache
def _is_trusted(chain: str, cas: str) -> bool:
    """A chain is a certificate, which may be followed by its cross-signed CA."""
    return any(
        certificates.is_issued_by(certificate, ca)
        for certificate in x509.load_pem_x509_certificates(chain.encode())
        for ca in x509.load_pem_x509_certificates(cas.encode())
    )
