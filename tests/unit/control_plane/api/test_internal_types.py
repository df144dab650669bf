"""How upstream's messages print its internal types. The expected values are upstream's output."""

from typing import Any

import pytest

from control_plane.api import errors, internal_types

_CLAIM = {
    "kind": "PersistentVolumeClaim",
    "apiVersion": "v1",
    "metadata": {"name": "data"},
    "spec": {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}},
        "volumeMode": "Filesystem",
    },
    "status": {"phase": "Pending"},
}

SHOWN: list[Any] = [
    pytest.param(
        "resource.ResourceClaimTemplateSpec",
        {},
        '{"Spec":{"Devices":{"Requests":null,"Constraints":null,"Config":null}}}',
        id="structs-of-nothing",
    ),
    pytest.param(
        "*batch.PodFailurePolicy",
        {"rules": [{}]},
        '{"Rules":[{"Action":"","OnExitCodes":null,"OnPodConditions":null}]}',
        id="lists",
    ),
    pytest.param(
        "[]core.PersistentVolumeClaim",
        [_CLAIM],
        '[{"name":"data","Spec":{"AccessModes":["ReadWriteOnce"],"Selector":null,"Resources":{"Limits":null,'
        '"Requests":{"storage":"1Gi"}},"VolumeName":"","StorageClassName":null,"VolumeMode":"Filesystem",'
        '"DataSource":null,"DataSourceRef":null,"VolumeAttributesClassName":null},"Status":{"Phase":"Pending",'
        '"AccessModes":null,"Capacity":null,"Conditions":null,"AllocatedResources":null,'
        '"AllocatedResourceStatuses":null,"CurrentVolumeAttributesClassName":null,"ModifyVolumeStatus":null,'
        '"HealthStatus":null}}]',
        id="metadata-in-the-object's-place",
    ),
    pytest.param(
        "*v1.LabelSelector",
        {
            "matchExpressions": [{"values": ["b"], "operator": "In", "key": "a"}],
            "matchLabels": {"z": "1", "a": "<2>"},
        },
        '{"matchLabels":{"a":"\\u003c2\\u003e","z":"1"},'
        '"matchExpressions":[{"key":"a","operator":"In","values":["b"]}]}',
        id="types-with-names-for-the-wire",
    ),
    pytest.param("*core.VolumeNodeAffinity", None, "null", id="pointers"),
]


@pytest.mark.parametrize(("kind", "value", "wanted"), SHOWN)
def test_internal_types_are_printed_like_upstream(kind: str, value: Any, wanted: str) -> None:
    assert errors.encode_go_json(internal_types.to_internal_type(kind, value)) == wanted


def test_internal_type_diff_includes_context_lines() -> None:
    old = {
        "accessModes": ["ReadWriteOnce"],
        "selector": {"matchLabels": {"a": "b"}},
        "resources": {"limits": {"storage": "2Gi"}},
    }
    new = {name: value for name, value in old.items() if name != "selector"}
    assert internal_types.unified_diff("core.PersistentVolumeClaimSpec", old, new) == (
        """@@ -2,11 +2,7 @@
  "AccessModes": [
   "ReadWriteOnce"
  ],
- "Selector": {
-  "matchLabels": {
-   "a": "b"
-  }
- },
+ "Selector": null,
  "Resources": {
   "Limits": {
    "storage": "2Gi"
"""
    )


@pytest.mark.parametrize(
    "volumes",
    [
        pytest.param([{"name": str(number)} for number in range(100)], id="many-lines"),
        pytest.param([{}] * 100_000, id="many-structs"),
    ],
)
def test_internal_type_diff_is_skipped_for_large_values(volumes: list[Any]) -> None:
    assert internal_types.unified_diff("core.PodSpec", {}, {"volumes": volumes}) == ""
