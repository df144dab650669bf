"""Reports pods that use one volume with different SELinux labels, before they share a node.

It checks all pods, wherever they run, and assumes that every node has SELinux enabled.

Source: kubernetes pkg/controller/volume/selinuxwarning/selinux_warning_controller.go, metrics.go.
"""

from collections.abc import Iterable

from prometheus_client import REGISTRY, Metric
from prometheus_client.core import GaugeMetricFamily

from control_plane.api import v1, volume_names
from control_plane.api.meta import ObjectKey, key_of, name_of, namespace_of, uid_of
from control_plane.api.resources import CSI_DRIVERS, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.context import ControllerContext
from control_plane.controller_manager.selinux import conflicts
from control_plane.controller_manager.volume.protection import CLAIM_INDEX, index_by_claim, pvc_names

NAME = "selinux-warning-controller"
_LABELS = (
    "property",
    *("pod1_namespace", "pod1_name", "pod1_value"),
    *("pod2_namespace", "pod2_name", "pod2_value"),
)


class SELinuxWarnings:
    """Checks each pod's CSI and iSCSI volumes and reports label conflicts as Events and metrics."""

    def __init__(self, context: ControllerContext) -> None:
        self._recorder = context.recorder("selinux_warning")
        self._controller: Controller[ObjectKey] = Controller(NAME, self.reconcile, clock=context.clock)
        self._volumes_in_use = conflicts.VolumeCache()
        self._pod_informer: Informer[v1.Pod] = context.informers.informer(PODS)
        self._pvc_informer: Informer[v1.PersistentVolumeClaim] = context.informers.informer(
            PERSISTENT_VOLUME_CLAIMS
        )
        self._pv_informer: Informer[v1.PersistentVolume] = context.informers.informer(PERSISTENT_VOLUMES)
        self._csi_driver_informer: Informer[v1.CSIDriver] = context.informers.informer(CSI_DRIVERS)
        self._pod_informer.add_index(CLAIM_INDEX, index_by_claim)
        self._pod_informer.on_change(lambda pod: self._controller.enqueue(key_of(pod)))
        self._pvc_informer.on_change(lambda claim: self._enqueue_pods_using_pvc(key_of(claim)))
        self._pv_informer.on_change(self._on_volume)
        self._csi_driver_informer.on_change(self._on_driver)

    def _enqueue_pods_using_pvc(self, claim: ObjectKey) -> None:
        for pod in self._pod_informer.lister.by_index(CLAIM_INDEX, str(claim)):
            self._controller.enqueue(key_of(pod))

    def _on_volume(self, volume: v1.PersistentVolume) -> None:
        claim = volume["spec"].get("claimRef") or {}
        if claim.get("uid"):
            self._enqueue_pods_using_pvc(ObjectKey(str(claim["namespace"]), str(claim["name"])))

    def _on_driver(self, driver: v1.CSIDriver) -> None:
        for volume in self._pv_informer.lister.list():
            if (volume["spec"].get("csi") or {}).get("driver") == name_of(driver):
                self._on_volume(volume)

    async def run(self) -> None:
        for informer in (
            self._pod_informer,
            self._pvc_informer,
            self._pv_informer,
            self._csi_driver_informer,
        ):
            await informer.wait_for_sync()
        REGISTRY.register(self)
        try:
            await self._controller.run()
        finally:
            REGISTRY.unregister(self)

    def collect(self) -> Iterable[Metric]:
        """Yields the conflict metric when Prometheus scrapes."""
        name = "selinux_warning_controller_selinux_volume_conflict"
        gauge = GaugeMetricFamily(name, "Conflict between two Pods using the same volume", labels=_LABELS)
        for conflict in sorted(self._volumes_in_use.conflicts()):
            gauge.add_metric(
                (conflict.what, *conflict.pod, conflict.value, *conflict.other, conflict.other_value), 1.0
            )
        yield gauge

    async def reconcile(self, key: ObjectKey) -> float | None:
        pod = self._pod_informer.lister.get_by_key(key)
        if pod is None or (pod.get("status") or {}).get("phase") in ("Succeeded", "Failed"):
            self._volumes_in_use.remove(key)
            return None
        for volume in pod["spec"].get("volumes") or ():
            unique_name, is_supported = self._identify_volume(pod, volume)
            if not unique_name or not conflicts.mounting_containers(pod, volume["name"]):
                continue
            labels = conflicts.requested_selinux_labels(pod, volume["name"]) if is_supported else set()
            if len(labels) > 1:
                detail = "is mounted twice with different SELinux labels inside this pod"
                message = f'Volume "{volume["name"]}" {detail}'
                self._recorder.event(pod, "Warning", "MultipleSELinuxLabels", message)
                continue
            for conflict in self._volumes_in_use.put(
                unique_name, key, conflicts.volume_use_from_labels(labels)
            ):
                affected_pod = self._pod_informer.lister.get_by_key(conflict.pod)
                if affected_pod is not None:
                    self._recorder.event(affected_pod, "Normal", conflict.reason, conflict.message)
        return None

    def _identify_volume(self, pod: v1.Pod, volume: v1.Volume) -> tuple[str, bool]:
        """Returns a volume's unique name, and whether it can be mounted with a label.

        The name is empty for the types that never are.
        """
        names = pvc_names({**pod, "spec": {"volumes": [volume]}})
        claim = self._pvc_informer.lister.get(names[0], namespace_of(pod)) if names else None
        pv = self._pv_informer.lister.get(str(claim["spec"].get("volumeName") or "")) if claim else None
        spec = pv["spec"] if pv is not None else {}
        if claim is not None and (spec.get("claimRef") or {}).get("uid") != uid_of(claim):
            return "", False  # Any PVC can name a PV, but only the one that is bound to it can use it.
        if iscsi := spec.get("iscsi") or volume.get("iscsi"):
            return volume_names.unique_iscsi_name(iscsi), True
        if not (source := spec.get("csi")):
            return "", False
        driver = self._csi_driver_informer.lister.get(source["driver"])
        unique_name = volume_names.unique_volume_name(source["driver"], source["volumeHandle"])
        return unique_name, bool(driver and driver["spec"].get("seLinuxMount"))
