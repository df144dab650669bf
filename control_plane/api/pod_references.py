"""Lists the Secrets and ConfigMaps that a pod's spec refers to."""

from collections.abc import Iterator

from control_plane.api.meta import Object

#: Volume sources of a pod with ``secretRef.name``.
SECRET_REF_VOLUMES = ("cephfs", "flexVolume", "rbd", "scaleIO", "iscsi", "storageos", "cinder")


def containers_of(spec: Object) -> Iterator[Object]:
    for field in ("initContainers", "containers", "ephemeralContainers"):
        yield from spec.get(field) or ()


def pod_secrets(spec: Object) -> Iterator[str]:
    for reference in spec.get("imagePullSecrets") or ():
        if reference.get("name"):
            yield reference["name"]
    yield from env_reference_names(spec, "secretRef", "secretKeyRef")
    for volume in spec.get("volumes") or ():
        if (volume.get("secret") or {}).get("secretName"):
            yield volume["secret"]["secretName"]
        if (volume.get("azureFile") or {}).get("secretName"):
            yield volume["azureFile"]["secretName"]
        for source in (volume.get("projected") or {}).get("sources") or ():
            if (source.get("secret") or {}).get("name"):
                yield source["secret"]["name"]
        for volume_type in SECRET_REF_VOLUMES:
            reference = (volume.get(volume_type) or {}).get("secretRef") or {}
            if reference.get("name"):
                yield reference["name"]
        reference = (volume.get("csi") or {}).get("nodePublishSecretRef") or {}
        if reference.get("name"):
            yield reference["name"]


def pod_config_maps(spec: Object) -> Iterator[str]:
    yield from env_reference_names(spec, "configMapRef", "configMapKeyRef")
    for volume in spec.get("volumes") or ():
        if (volume.get("configMap") or {}).get("name"):
            yield volume["configMap"]["name"]
        for source in (volume.get("projected") or {}).get("sources") or ():
            if (source.get("configMap") or {}).get("name"):
                yield source["configMap"]["name"]


def env_reference_names(spec: Object, env_from_key: str, key: str) -> Iterator[str]:
    for container in containers_of(spec):
        for source in container.get("envFrom") or ():
            name = (source.get(env_from_key) or {}).get("name")
            if name:
                yield name
        for variable in container.get("env") or ():
            name = ((variable.get("valueFrom") or {}).get(key) or {}).get("name")
            if name:
                yield name
