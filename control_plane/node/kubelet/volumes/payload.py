"""Computes the files of configMap, secret, downwardAPI and projected volumes.

It does no I/O: the caller supplies tokens, trust bundles and certificates.

Source: kubernetes pkg/volume/{configmap,secret,downwardapi,projected}.
"""

import base64
import functools
from collections.abc import Callable, Mapping
from typing import Any

from control_plane.api import meta, v1
from control_plane.node.kubelet import environment_errors, pod_util
from control_plane.node.kubelet.downward_api import (
    DownwardApiValues,
    resolve_field_ref,
    resolve_resource_field_ref,
)
from control_plane.node.kubelet.volumes.atomic_writer import File


class VolumeError(Exception):
    """A volume that cannot be set up now; the message goes into the FailedMount event."""

    operation = "MountVolume.SetUp"


type Lookup = Callable[[str, str], meta.Object | None]
type Payload = dict[str, File]


def config_map_payload(
    source: v1.ConfigMapVolumeSource | v1.ConfigMapProjection,
    lookup: Lookup,
    namespace: str,
    default_mode: int,
) -> Payload:
    name = source.get("name") or ""
    obj = lookup("ConfigMap", name)
    if obj is None:
        if source.get("optional"):
            return {}
        raise VolumeError(f'configmap "{name}" not found')
    missing_message = "configmap references non-existent config key: {key}"
    return _select_items(
        source, obj.get("data") or {}, obj.get("binaryData") or {}, missing_message, default_mode
    )


def secret_payload(
    source: v1.SecretVolumeSource | v1.SecretProjection, lookup: Lookup, namespace: str, default_mode: int
) -> Payload:
    secret_source: Mapping[str, Any] = source
    name = secret_source.get("secretName") or secret_source.get("name") or ""
    obj = lookup("Secret", name)
    if obj is None:
        if source.get("optional"):
            return {}
        raise VolumeError(f'secret "{name}" not found')
    return _select_items(
        source, {}, obj.get("data") or {}, "references non-existent secret key: {key}", default_mode
    )


def _select_items(
    source: v1.ConfigMapProjection | v1.SecretProjection | v1.SecretVolumeSource,
    texts: Mapping[str, str],
    encoded: Mapping[str, str],
    missing_message: str,
    default_mode: int,
) -> Payload:
    @functools.cache
    def content_of(key: str) -> bytes:
        return base64.b64decode(encoded[key]) if key in encoded else texts[key].encode()

    items = source.get("items")
    if not items:
        return {key: File(content_of(key), default_mode) for key in (*texts, *encoded)}
    selected_files: Payload = {}
    for item in items:
        if item["key"] not in texts and item["key"] not in encoded:
            if source.get("optional"):
                continue
            raise VolumeError(missing_message.format(key=item["key"]))
        selected_files[item["path"]] = File(content_of(item["key"]), _file_mode(item, default_mode))
    return selected_files


def _file_mode(item: v1.KeyToPath | v1.DownwardAPIVolumeFile, default: int) -> int:
    mode = item.get("mode")
    return default if mode is None else int(mode)


def downward_api_payload(
    source: v1.DownwardAPIVolumeSource | v1.DownwardAPIProjection,
    pod: v1.Pod,
    facts: DownwardApiValues,
    default_mode: int,
) -> Payload:
    files: Payload = {}
    field_text = functools.cache(lambda path: resolve_field_ref(pod, path, facts))
    find_container = functools.cache(lambda name: pod_util.find_container(pod, name))
    for item in source.get("items") or ():
        try:
            if item.get("fieldRef"):
                text = field_text(item["fieldRef"]["fieldPath"])
            else:
                reference = item["resourceFieldRef"]
                owner = find_container(reference.get("containerName") or "")
                if owner is None:
                    raise VolumeError(f"container {reference.get('containerName')} not found")
                text = resolve_resource_field_ref(owner, reference, facts.allocatable)
        except environment_errors.ContainerEnvError as error:
            raise VolumeError(str(error)) from error
        files[item["path"]] = File(text.encode(), _file_mode(item, default_mode))
    return files


def projected_payload(
    source: v1.ProjectedVolumeSource,
    pod: v1.Pod,
    facts: DownwardApiValues,
    lookup: Lookup,
    credential_files: Mapping[int, Mapping[str, str]],
) -> Payload:
    """Merges all projected sources.

    ``credential_files`` holds the pod's credential files by source index and path.
    """
    default_mode = int(source.get("defaultMode", 0o644))
    namespace = meta.namespace_of(pod)
    mode, uid = credential_mode_and_owner(pod, default_mode) if credential_files else (default_mode, None)
    files: Payload = {}
    problems: dict[str, None] = {}
    for index, projection in enumerate(source.get("sources") or ()):
        try:
            if index in credential_files:
                files.update(
                    (path, File(text.encode(), mode, uid)) for path, text in credential_files[index].items()
                )
            elif projection.get("configMap") is not None:
                files.update(config_map_payload(projection["configMap"], lookup, namespace, default_mode))
            elif projection.get("secret") is not None:
                files.update(secret_payload(projection["secret"], lookup, namespace, default_mode))
            elif projection.get("downwardAPI") is not None:
                files.update(downward_api_payload(projection["downwardAPI"], pod, facts, default_mode))
            elif projection:
                raise VolumeError(
                    f"projected volume source {', '.join(projection)} is not supported by this kubelet"
                )
        except VolumeError as error:
            problems[str(error)] = None
    if problems:
        raise VolumeError(f"[{', '.join(problems)}]" if len(problems) > 1 else next(iter(problems)))
    return files


def pod_certificate_files(source: Mapping[str, Any], key: str, chain: str) -> dict[str, str]:
    """Returns a podCertificate source's file contents by path."""
    contents = {"credentialBundlePath": key + chain, "keyPath": key, "certificateChainPath": chain}
    return {source[field]: text for field, text in contents.items() if source.get(field)}


def credential_mode_and_owner(pod: v1.Pod, default_mode: int) -> tuple[int, int | None]:
    """Returns the mode and owner for a token, certificate or trust bundle file.

    If all containers run as one user, that user owns it. The mode is 0600 in that case or with an fsGroup,
    and the default otherwise.
    """
    users = set()
    pod_context = pod_util.spec_of(pod).get("securityContext") or {}
    for container in pod_util.all_containers(pod):
        context = container.get("securityContext") or {}
        users.add(context.get("runAsUser", pod_context.get("runAsUser")))
    user = users.pop() if len(users) == 1 else None
    if user is not None:
        return 0o600, int(user)
    return (0o600, None) if pod_context.get("fsGroup") is not None else (default_mode, None)


def referenced_objects(pod: v1.Pod) -> set[tuple[str, str]]:
    """(kind, name) of the ConfigMaps and Secrets in a pod's environment, volume files and pull secrets."""
    refs: set[tuple[str, str]] = set()
    spec = pod_util.spec_of(pod)
    for container in pod_util.all_containers(pod):
        for source in container.get("envFrom") or ():
            _add_references(refs, source.get("configMapRef"), source.get("secretRef"))
        for entry in container.get("env") or ():
            value = entry.get("valueFrom") or {}
            _add_references(refs, value.get("configMapKeyRef"), value.get("secretKeyRef"))
    for volume in spec.get("volumes") or ():
        _add_references(refs, volume.get("configMap"), volume.get("secret"))
        for projection in (volume.get("projected") or {}).get("sources") or ():
            _add_references(refs, projection.get("configMap"), projection.get("secret"))
    for pull_secret in spec.get("imagePullSecrets") or ():
        _add_references(refs, None, pull_secret)
    return refs


def _add_references(
    refs: set[tuple[str, str]], config: Mapping[str, Any] | None, secret_ref: Mapping[str, Any] | None
) -> None:
    if config and config.get("name"):
        refs.add(("ConfigMap", config["name"]))
    if secret_ref and (secret_ref.get("secretName") or secret_ref.get("name")):
        refs.add(("Secret", secret_ref.get("secretName") or secret_ref["name"]))
