"""CustomResourceDefinitions and their resources.

Source: test/e2e/apimachinery/{custom_resource_definition,crd_watch,field_validation,aggregated_discovery}.go.
"""

import json

import pytest

from tests.conformance.api import ApiError, Object
from tests.conformance.conftest import Namespace
from tests.conformance.custom import FREE, CrdFactory, crd_version, object_schema
from tests.conformance.discovery import aggregated_discovery
from tests.e2e.cluster import eventually, names, workload

CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
STRING = {"type": "string"}


@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourceDefinition resources Simple CustomResourceDefinition "
    "creating/deleting custom resource definition objects works"
)
@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourceDefinition resources Simple CustomResourceDefinition listing custom "
    "resource definition objects works"
)
def test_crds_are_listed_and_deleted_by_label(define: CrdFactory) -> None:
    created = [define(f"Kind{n}")["metadata"]["name"] for n in range(5)]
    unrelated = define("Other")["metadata"]["name"]
    define.api.patch(f"{CRDS}/{unrelated}", {"metadata": {"labels": {"other": "yes"}}})
    selector = f"group={define.group},!other"
    assert names(define.api.get(CRDS, labelSelector=selector)["items"]) == created
    define.api.delete(CRDS, labelSelector=selector)
    eventually(lambda: not define.api.get(CRDS, labelSelector=selector)["items"], what="all deleted")
    define.api.get(f"{CRDS}/{unrelated}")
    define.api.delete(f"{CRDS}/{unrelated}")


@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourceDefinition resources Simple CustomResourceDefinition "
    "getting/updating/patching custom resource definition status sub-resource works"
)
def test_crd_status_subresource_can_be_read_and_written(define: CrdFactory) -> None:
    url = f"{CRDS}/{define('Thing')['metadata']['name']}/status"
    condition = {"type": "StatusUpdate", "status": "True", "reason": "E2E", "message": "by update"}

    def add(obj: Object) -> None:
        obj["status"]["conditions"].append(condition)

    def conditions() -> list[str]:
        return [entry["type"] for entry in define.api.get(url)["status"]["conditions"]]

    define.api.update_with_retry(url, add)
    assert "StatusUpdate" in conditions()
    patch = [{"op": "add", "path": "/status/conditions/-", "value": {**condition, "type": "StatusPatched"}}]
    define.api.patch(url, patch, "json")
    assert {"StatusUpdate", "StatusPatched", "Established"} <= set(conditions())


@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourceDefinition resources should include custom resource definition "
    "resources in discovery documents"
)
def test_crd_resource_appears_in_discovery(namespace: Namespace) -> None:
    groups = {group["name"]: group for group in namespace.api.get("/apis")["groups"]}
    expected = {"groupVersion": "apiextensions.k8s.io/v1", "version": "v1"}
    assert expected in groups["apiextensions.k8s.io"]["versions"]
    assert expected in namespace.api.get("/apis/apiextensions.k8s.io")["versions"]
    resource_info = namespace.api.kind("apiextensions.k8s.io/v1", "CustomResourceDefinition")
    assert resource_info["name"] == "customresourcedefinitions"


@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourceDefinition resources custom resource defaulting for requests and "
    "from storage works"
)
def test_crd_defaults_apply_to_new_and_stored_objects(namespace: Namespace, define: CrdFactory) -> None:
    def schema(**defaults: str) -> Object:
        fields = {
            name: {**STRING, **({"default": defaults[name]} if name in defaults else {})} for name in "ab"
        }
        return object_schema(**fields)

    url = f"{CRDS}/{define('Thing', crd_version(schema=schema()))['metadata']['name']}"
    collection = f"/apis/{define.group}/v1/namespaces/{namespace.name}/things"

    def custom_resource(name: str) -> Object:
        return {"apiVersion": f"{define.group}/v1", "kind": "Thing", "metadata": {"name": name}}

    def redefine(**defaults: str) -> None:
        value = schema(**defaults)
        patch = [{"op": "replace", "path": "/spec/versions/0/schema/openAPIV3Schema", "value": value}]
        namespace.api.patch(url, patch, "json")

    assert "a" not in namespace.api.create(collection, custom_resource("old"))
    redefine(a="A")
    eventually(
        lambda: namespace.api.get(f"{collection}/old").get("a") == "A", what="the default from storage"
    )
    assert namespace.api.create(collection, custom_resource("new"))["a"] == "A"
    redefine(b="B")
    current = eventually(
        lambda: namespace.api.get(f"{collection}/new"), lambda obj: "b" in obj, what="the other"
    )
    assert (current["a"], current["b"]) == ("A", "B")
    assert "a" not in namespace.api.get(f"{collection}/old"), "what was never stored goes with its default"


@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourceDefinition Watch CustomResourceDefinition Watch watch on custom "
    "resource definition objects"
)
def test_custom_resources_are_watched(define: CrdFactory) -> None:
    define("Thing", scope="Cluster")
    collection = f"/apis/{define.group}/v1/things"
    since = define.api.get(collection)["metadata"]["resourceVersion"]
    body = {"apiVersion": f"{define.group}/v1", "kind": "Thing"}
    with define.api.watch(collection, resourceVersion=since) as watch:
        for name in ("a", "b"):
            define.api.create(collection, {**body, "metadata": {"name": name}})
            watch.event("ADDED", name)
            define.api.patch(f"{collection}/{name}", {"dummy": "test"})
            assert watch.event("MODIFIED", name)["dummy"] == "test"
        for name in ("a", "b"):
            define.api.delete(f"{collection}/{name}")
            watch.event("DELETED", name)


@pytest.mark.conformance(
    "[sig-api-machinery] AggregatedDiscovery should support aggregated discovery interface for CRDs"
)
@pytest.mark.conformance(
    "[sig-api-machinery] AggregatedDiscovery should support raw aggregated discovery request for CRDs"
)
def test_custom_resources_appear_in_aggregated_discovery(define: CrdFactory) -> None:
    define("Thing")
    resources = eventually(
        lambda: aggregated_discovery(define.api).get(f"{define.group}/v1"), what="the new group"
    )
    assert resources["things"]["responseKind"]["kind"] == "Thing"


# -- field validation


def _strict_validation_error(namespace: Namespace, url: str, body: str, **query: str) -> str:
    """Posts a body with strict field validation, plus ``query``, and returns why it is rejected."""
    options = {"fieldValidation": "Strict", "fieldManager": "test", **query}
    with pytest.raises(ApiError) as error:
        namespace.api.call("POST", url, body.encode(), **options)
    assert error.value.status == 400
    return str(error.value)


def _deployment(namespace: Namespace) -> Object:
    return workload("Deployment", "strict", {"containers": [{"name": "main", "image": "none"}]})


@pytest.mark.conformance(
    "[sig-api-machinery] FieldValidation should detect unknown and duplicate fields of a typed object"
)
@pytest.mark.conformance(
    "[sig-api-machinery] FieldValidation should detect unknown metadata fields of a typed object"
)
def test_field_validation_rejects_unknown_and_duplicate_fields(namespace: Namespace) -> None:
    url, body = namespace.path("apps/v1", "deployments"), json.dumps(_deployment(namespace))
    duplicated = body.replace(
        '"spec": {', '"spec": {"unknownField": "foo", "replicas": 2, "replicas": 3, ', 1
    )
    expected = 'strict decoding error: unknown field "spec.unknownField", duplicate field "spec.replicas"'
    assert expected in _strict_validation_error(namespace, url, duplicated)
    meta = body.replace('"metadata": {', '"metadata": {"unknownMeta": "foo", ', 1)
    assert 'strict decoding error: unknown field "metadata.unknownMeta"' in _strict_validation_error(
        namespace, url, meta
    )


_EMBEDDED = {
    **object_schema(metadata=object_schema(name=STRING), spec={"type": "object"}),
    "x-kubernetes-embedded-resource": True,
}
_FIELDS = {"foo": STRING, "template": _EMBEDDED}
STRICT = object_schema(spec=object_schema(**_FIELDS))
KEEPING = object_schema(spec={**object_schema(**_FIELDS), "x-kubernetes-preserve-unknown-fields": True})


def _apply_strictly(define: CrdFactory, schema: Object, *lines: str) -> tuple[int, str]:
    """Status and body of a strict server-side apply in YAML."""
    define("Thing", crd_version(schema=schema), scope="Cluster")
    head = (f"apiVersion: {define.group}/v1", "kind: Thing")
    response = define.api.request(
        "PATCH",
        f"/apis/{define.group}/v1/things/mine",
        "\n".join((*head, *lines)).encode(),
        headers={"Content-Type": "application/apply-patch+yaml"},
        fieldManager="test",
        fieldValidation="Strict",
    )
    return response.status, response.data.decode()


META = ("metadata:", "  name: mine")


def _field_validation_mark(test: str) -> pytest.MarkDecorator:
    return pytest.mark.conformance(f"[sig-api-machinery] FieldValidation should {test}")


APPLIED = [
    pytest.param(
        STRICT,
        (*META, "spec:", "  foo: foo1"),
        "",
        marks=_field_validation_mark("create/apply a valid CR for CRD with validation schema"),
        id="valid",
    ),
    pytest.param(
        FREE,
        (*META, "spec:", "  unknown: uk1"),
        "",
        marks=_field_validation_mark(
            "create/apply a CR with unknown fields for CRD with no validation schema"
        ),
        id="no-schema",
    ),
    pytest.param(
        STRICT,
        (*META, "unknownField: unknown", "spec:", "  foo: foo1"),
        ".unknownField: field not declared in schema",
        marks=_field_validation_mark(
            "create/apply an invalid CR with extra properties for CRD with validation schema"
        ),
        id="extra",
    ),
    pytest.param(
        KEEPING,
        (*META, "  unknownMeta: unknown", "spec:", "  foo: foo1"),
        ".metadata.unknownMeta: field not declared in schema",
        marks=_field_validation_mark(
            "detect unknown metadata fields in both the root and embedded object of a CR"
        ),
        id="metadata",
    ),
    pytest.param(
        KEEPING,
        (*META, "spec:", "  foo: foo1", "  foo: foo2"),
        'line 7: key \\"foo\\" already set in map',
        marks=_field_validation_mark("detect duplicates in a CR when preserving unknown fields"),
        id="duplicate",
    ),
]


@pytest.mark.parametrize(("schema", "lines", "refusal"), APPLIED)
def test_custom_resource_apply_enforces_strict_field_validation(
    define: CrdFactory, schema: Object, lines: tuple[str, ...], refusal: str
) -> None:
    status, response = _apply_strictly(define, schema, *lines)
    assert (status < 300) == (not refusal), response
    assert refusal in response
