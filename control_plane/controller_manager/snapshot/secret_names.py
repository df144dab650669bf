"""Resolves a snapshot class's Secret parameters into the content's deletion Secret annotations.

Source: github.com/kubernetes-csi/external-snapshotter/pkg/utils/util.go (GetSecretReference,
GetGroupSnapshotSecretReference).
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from control_plane.api import v1, validation_names
from control_plane.api.meta import name_of, namespace_of
from control_plane.controller_manager.snapshot.crd_types import VolumeGroupSnapshotClass, VolumeSnapshotClass

_TOKEN: Final = re.compile(r"\$(?:\{([^{}]*)\}|(\w+))")


class SecretKeyNames(NamedTuple):
    """The key names for one kind of snapshot.

    ``parameter`` and ``annotation`` are prefixes for ``name`` and ``namespace``. ``shown`` appears in errors,
    and ``noun`` is the prefix of template variables.
    """

    parameter: str
    annotation: str
    shown: str
    noun: str


SNAPSHOT_KEYS: Final = SecretKeyNames(
    "csi.storage.k8s.io/snapshotter-secret-",
    "snapshot.storage.kubernetes.io/deletion-secret-",
    "Snapshotter",
    "volumesnapshot",
)
GROUP_SNAPSHOT_KEYS: Final = SecretKeyNames(
    "csi.storage.k8s.io/group-snapshotter-secret-",
    "groupsnapshot.storage.kubernetes.io/deletion-secret-",
    "GroupSnapshotter",
    "volumegroupsnapshot",
)


def deletion_secret_annotations(
    names: SecretKeyNames,
    snapshot_class: VolumeSnapshotClass | VolumeGroupSnapshotClass,
    content: str,
    snapshot: v1.PartialObjectMetadata,
) -> dict[str, str]:
    """Returns the annotations for the content with this name, or none if the class has no Secret.

    Raises: ValueError.
    """
    parameters = snapshot_class.get("parameters") or {}
    name, namespace = (parameters.get(f"{names.parameter}{suffix}") for suffix in ("name", "namespace"))
    if name is None and namespace is None:
        return {}
    error_prefix = "failed to get name and namespace template from params: "
    if name is None or namespace is None:
        detail = f"either name and namespace for {names.shown} secrets specified, Both must be specified"
        raise ValueError(error_prefix + detail)
    if not name or not namespace:
        detail = (
            f"{names.shown} secrets specified in parameters but value of either namespace or name is empty"
        )
        raise ValueError(error_prefix + detail)
    values = {f"{names.noun}content.name": content, f"{names.noun}.namespace": namespace_of(snapshot)}
    resolved_values = {"namespace": _resolve_template(namespace, values)}
    resolved_values["name"] = _resolve_template(name, {**values, f"{names.noun}.name": name_of(snapshot)})
    if validation_names.is_dns1123_label(resolved_values["namespace"]):
        raise ValueError(f'"{resolved_values["namespace"]}" is not a valid namespace name')
    if validation_names.is_dns1123_subdomain(resolved_values["name"]):
        raise ValueError(f'"{resolved_values["name"]}" is not a valid secret name')
    return {f"{names.annotation}{suffix}": text for suffix, text in resolved_values.items()}


def _resolve_template(template: str, values: Mapping[str, str]) -> str:
    tokens = [braced_token or bare_token for braced_token, bare_token in _TOKEN.findall(template)]
    if missing_tokens := sorted({token for token in tokens if token not in values}):
        tokens_text = " ".join(f'"{token}"' for token in missing_tokens)
        raise ValueError(f'error resolving value "{template}": invalid tokens: [{tokens_text}]')
    return _TOKEN.sub(lambda match: values[match[1] or match[2]], template)
