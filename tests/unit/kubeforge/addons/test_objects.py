"""Objects are converted to what the API expects, and their secrets are not displayed."""

import base64
from typing import Any

import pytest

from control_plane.api.resources import NAMESPACES, SECRETS
from kubeforge.addons import object_order, objects


def _secret(**fields: Any) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, **fields}


def test_secret_string_data_is_encoded_into_data() -> None:
    completed = objects.normalize_for_apply(
        _secret(stringData={"a": "b"}, data={"c": "ZA=="}), SECRETS, "shop"
    )
    assert (
        completed["data"] == {"a": base64.b64encode(b"b").decode(), "c": "ZA=="}
        and "stringData" not in completed
    )
    assert completed["metadata"] == {"name": "s", "namespace": "shop"}


def test_server_set_fields_are_stripped_from_manifest() -> None:
    exported = {"name": "a", "namespace": "b", "uid": "1", "resourceVersion": "2", "labels": {"a": "b"}}
    obj = {"apiVersion": "v1", "kind": "Namespace", "metadata": exported, "status": {"phase": "Active"}}
    assert objects.normalize_for_apply(obj, NAMESPACES, "shop") == {
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {"name": "a", "labels": {"a": "b"}},
    }


@pytest.mark.parametrize(
    ("field", "left"),
    [
        (".spec.replicas", {"containers": [{"name": "a", "image": "b"}], "ports": [80, 81]}),
        (
            '.spec.containers[name="a"].image',
            {"replicas": 1, "containers": [{"name": "a"}], "ports": [80, 81]},
        ),
        (".spec.ports[=80]", {"replicas": 1, "containers": [{"name": "a", "image": "b"}], "ports": [81]}),
        (".spec.ports[1]", {"replicas": 1, "containers": [{"name": "a", "image": "b"}], "ports": [80]}),
        ('.spec.containers[name="c"].image', None),
        (".metadata.annotations.example.org/a.b", {}),
    ],
)
def test_field_is_removed_by_its_apply_conflict_path(field: str, left: dict[str, Any] | None) -> None:
    spec = {"replicas": 1, "containers": [{"name": "a", "image": "b"}], "ports": [80, 81]}
    obj = {"metadata": {"annotations": {"example.org/a.b": "c", "example.org/a": "d"}}, "spec": spec}
    stripped = objects.without_fields(obj, [field])
    assert stripped["spec"] == (left or spec)
    assert ("example.org/a.b" in stripped["metadata"]["annotations"]) is (left != {})
    assert "example.org/a" in stripped["metadata"]["annotations"] and obj["spec"] == spec


def test_diff_hides_secret_values() -> None:
    last = {"kubectl.kubernetes.io/last-applied-configuration": "secret1"}
    before = _secret(data={"a": "secret1", "b": "same"})
    before["metadata"] = {"name": "s", "annotations": last}
    text = objects.redacted_diff(before, _secret(data={"a": "secret2", "b": "same"}))
    assert "secret1" not in text and "secret2" not in text
    assert "-  a: (hidden, old)" in text and "+  a: (hidden, new)" in text and "   b: (hidden)" in text


def test_apply_order_puts_dependencies_first_and_webhooks_last() -> None:
    kinds = [
        "ValidatingWebhookConfiguration",
        "Certificate",
        "Deployment",
        "CustomResourceDefinition",
        "Namespace",
    ]
    assert sorted(kinds, key=object_order.apply_order_rank) == kinds[::-1]
    assert [kind for kind in kinds if object_order.is_custom_kind(kind)] == ["Certificate"]
