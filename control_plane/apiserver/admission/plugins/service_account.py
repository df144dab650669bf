"""The ServiceAccount admission plugin.

Source: kubernetes/plugin/pkg/admission/serviceaccount/admission.go.
"""

import random
from collections.abc import Iterator

from control_plane.api import meta, validation_names
from control_plane.api.meta import Object
from control_plane.apiserver import offloading
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.authorization import node_graph
from control_plane.lib.clock import Clock

DEFAULT = "default"
MOUNT_PATH = "/var/run/secrets/kubernetes.io/serviceaccount"
VOLUME_PREFIX = "kube-api-access-"
TOKEN_SECONDS = 3607
ENFORCE_MOUNTABLE = "kubernetes.io/enforce-mountable-secrets"
#: What Go's strconv.ParseBool accepts as true.
_TRUE = frozenset(("1", "t", "T", "true", "TRUE", "True"))
#: Generated names omit vowels to avoid words, and 0, 1 and 3 because they look like letters.
_ALPHABET = "bcdfghjklmnpqrstvwxz2456789"
#: Retry delays in seconds. The default service account is created shortly after its namespace.
DEFAULT_ACCOUNT_RETRY_DELAYS = (0.005, 0.01, 0.02, 0.05, *(0.1,) * 8)


class ServiceAccount(plugin.Plugin):
    """Assigns a service account to each pod and mounts its token, the cluster CA and the namespace."""

    name = "ServiceAccount"
    mutates = {plugin.PODS: plugin.CREATE}
    validates = {
        plugin.PODS: plugin.CREATE,
        plugin.Target("", "pods", "ephemeralcontainers"): plugin.UPDATE,
    }

    def __init__(self, cache: objects.Objects, clock: Clock, choose: random.Random | None = None) -> None:
        self._object_cache = cache
        self._clock = clock
        self._random = choose or random.Random()

    async def mutate(self, attributes: AdmissionAttributes) -> None:
        pod = attributes.object
        assert pod is not None
        if is_mirror_pod(pod):
            _check_mirror_pod(attributes, pod.get("spec") or {})
            return
        spec = pod["spec"]
        if not spec.get("serviceAccountName"):
            spec["serviceAccountName"] = DEFAULT
        spec["serviceAccount"] = spec["serviceAccountName"]
        account = await self._get_service_account(attributes, spec["serviceAccountName"])
        if _should_automount_token(spec, account):
            await offloading.run(self._mount_token, spec)
        if not spec.get("imagePullSecrets") and account.get("imagePullSecrets"):
            spec["imagePullSecrets"] = [dict(reference) for reference in account["imagePullSecrets"]]

    async def validate(self, attributes: AdmissionAttributes) -> None:
        pod = attributes.object
        assert pod is not None
        spec = pod.get("spec") or {}
        if is_mirror_pod(pod) and not attributes.subresource:
            _check_mirror_pod(attributes, spec)
            return
        if not spec.get("serviceAccountName"):
            pod_name = f"{attributes.namespace}/{meta.name_of(pod)}"
            raise plugin.forbidden_error(attributes, f"no service account specified for pod {pod_name}")
        account = await self._get_service_account(attributes, spec["serviceAccountName"])
        if meta.annotations_of(account).get(ENFORCE_MOUNTABLE) not in _TRUE:
            return
        if attributes.subresource:
            # The rest of the pod was admitted earlier, perhaps under other rules.
            spec = {field: spec.get(field) for field in ("serviceAccountName", "ephemeralContainers")}
        await offloading.run(_check_mountable_secrets, attributes, spec, account)

    async def _get_service_account(self, attributes: AdmissionAttributes, name: str) -> Object:
        namespace = attributes.namespace
        for pause_seconds in (0.0, *(DEFAULT_ACCOUNT_RETRY_DELAYS if name == DEFAULT else ())):
            if pause_seconds:
                await self._clock.sleep(pause_seconds)
            account = await self._object_cache.get("serviceaccounts", namespace, name)
            if account is not None:
                return account
        reason = f'serviceaccount "{name}" not found'
        if problems := validation_names.is_path_segment_name(name):
            reason = f'invalid resource name "{name}": [{" ".join(problems)}]'
        raise plugin.forbidden_error(
            attributes, f"error looking up service account {namespace}/{name}: {reason}"
        )

    def _mount_token(self, spec: Object) -> None:
        volumes = spec.get("volumes") or []
        existing_volume_name = next(
            (volume["name"] for volume in volumes if volume.get("name", "").startswith(VOLUME_PREFIX)), None
        )
        name = existing_volume_name or VOLUME_PREFIX + "".join(self._random.choices(_ALPHABET, k=5))
        is_token_mounted = False
        for field in ("initContainers", "containers"):
            for container in spec.get(field) or ():
                mounts = container.get("volumeMounts") or []
                if any(mount.get("mountPath") == MOUNT_PATH for mount in mounts):
                    continue
                container["volumeMounts"] = [
                    *mounts,
                    {"name": name, "readOnly": True, "mountPath": MOUNT_PATH},
                ]
                is_token_mounted = True
        if is_token_mounted and existing_volume_name is None:
            spec["volumes"] = [*volumes, token_volume(name)]


def token_volume(name: str) -> Object:
    namespace = {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}
    sources = [
        {"serviceAccountToken": {"expirationSeconds": TOKEN_SECONDS, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [namespace]}},
    ]
    return {"name": name, "projected": {"sources": sources, "defaultMode": 420}}


def is_mirror_pod(pod: Object) -> bool:
    return node_graph.MIRROR_ANNOTATION in (pod["metadata"].get("annotations") or {})


def _should_automount_token(spec: Object, account: Object) -> bool:
    for owner in (spec, account):
        if owner.get("automountServiceAccountToken") is not None:
            return bool(owner["automountServiceAccountToken"])
    return True


def _check_mirror_pod(attributes: AdmissionAttributes, spec: Object) -> None:
    if spec.get("serviceAccountName"):
        raise plugin.forbidden_error(attributes, "a mirror pod may not reference service accounts")
    if any(True for _ in node_graph.pod_secrets(spec)):
        raise plugin.forbidden_error(attributes, "a mirror pod may not reference secrets")
    for volume in spec.get("volumes") or ():
        for source in (volume.get("projected") or {}).get("sources") or ():
            if source.get("serviceAccountToken") is not None:
                detail = "a mirror pod may not use ServiceAccountToken volume projections"
                raise plugin.forbidden_error(attributes, detail)


def _check_mountable_secrets(attributes: AdmissionAttributes, spec: Object, account: Object) -> None:
    name = spec.get("serviceAccountName") or DEFAULT
    mountable_secrets = {reference.get("name") for reference in account.get("secrets") or ()}
    for secret, description in _secret_references(spec):
        if secret not in mountable_secrets:
            detail = (
                f'{description} secret.secretName="{secret}" is not allowed because '
                f"service account {name} does not reference that secret"
            )
            raise plugin.forbidden_error(attributes, detail)
    pull_secrets = {reference.get("name") for reference in account.get("imagePullSecrets") or ()}
    for position, reference in enumerate(spec.get("imagePullSecrets") or ()):
        if reference.get("name") not in pull_secrets:
            raise plugin.forbidden_error(
                attributes,
                f'imagePullSecrets[{position}].name="{reference.get("name")}" is not allowed because service '
                f"account {name} does not reference that imagePullSecret",
            )


def _secret_references(spec: Object) -> Iterator[tuple[str, str]]:
    for volume in spec.get("volumes") or ():
        secret = (volume.get("secret") or {}).get("secretName")
        if secret:
            yield secret, "volume with"
    for field, prefix in (
        ("initContainers", "init container"),
        ("containers", "container"),
        ("ephemeralContainers", "ephemeral container"),
    ):
        for container in spec.get(field) or ():
            container_label = f"{prefix} {container.get('name')}"
            for variable in container.get("env") or ():
                key = (variable.get("valueFrom") or {}).get("secretKeyRef") or {}
                if key.get("name"):
                    yield key["name"], f"{container_label} with envVar {variable.get('name')} referencing"
            for source in container.get("envFrom") or ():
                secret_ref = source.get("secretRef") or {}
                if secret_ref.get("name"):
                    yield secret_ref["name"], f"{container_label} with envFrom referencing"
