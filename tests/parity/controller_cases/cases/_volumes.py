"""Creates the PV ``pv`` and the PVC ``pvc`` of a case."""

PV, PVC = "PersistentVolume", "PersistentVolumeClaim"
NFS = {"nfs": {"server": "nfs.example.com", "path": "/"}}
USES_PVC = [{"name": "data", "persistentVolumeClaim": {"claimName": "pvc"}}]


def csi(case):
    return {"csi": {"driver": case.scoped("driver"), "volumeHandle": "disk"}}


async def create_pv(case, source, metadata=None, **spec):
    spec = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteMany"], **source, **spec}
    await case.create(PV, case.scoped("pv"), metadata, spec={"storageClassName": case.namespace, **spec})


def pvc_spec(case, size="1Gi"):
    resources = {"requests": {"storage": size}}
    return {"accessModes": ["ReadWriteMany"], "resources": resources, "storageClassName": case.namespace}


async def create_bound_pvc(case, **spec):
    await case.create(PVC, "pvc", spec=pvc_spec(case) | {"volumeName": case.scoped("pv"), **spec})
    await case.wait_for(PVC, "pvc", "status.phase", "Bound")
