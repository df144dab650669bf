"""What clients discover about custom resources and their versions.

Source: test/e2e/apimachinery/{crd_publish_openapi,crd_conversion_webhook,crd_selectable_fields}.go.
"""

import json
from collections.abc import Iterator

import pytest

from tests.conformance.api import Object
from tests.conformance.conftest import Namespace
from tests.conformance.custom import FREE, CrdFactory, crd_version, object_schema
from tests.conformance.hooks import WebhookServer
from tests.e2e.cluster import eventually, names

STRING = {"type": "string"}
BARS = {
    "type": "array",
    "description": "List of Bars and their specs.",
    "items": {
        **object_schema(name={**STRING, "description": "Name of Bar."}, age=STRING),
        "required": ["name"],
    },
}
SCHEMA = {
    **object_schema(spec={**object_schema(bars=BARS), "description": "Specification of Foo"}),
    "description": "Foo CRD for Testing",
}


def _published_openapi_definitions(define: CrdFactory) -> dict[str, Object]:
    """The group's definitions in OpenAPI v2, by version and kind."""
    head = ".".join(reversed(define.group.split(".")))
    all_definitions = define.api.get("/openapi/v2")["definitions"]
    return {
        name.removeprefix(f"{head}."): body
        for name, body in all_definitions.items()
        if name.startswith(f"{head}.")
    }


def _wait_for_published_kinds(define: CrdFactory, *expected: str) -> dict[str, Object]:
    return eventually(
        lambda: _published_openapi_definitions(define),
        lambda actual: {name for name in actual if not name.endswith("List")} == set(expected),
        what=f"{expected} published",
    )


@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourcePublishOpenAPI works for CRD with validation schema"
)
def test_crd_schema_is_published_in_openapi_and_used_by_kubectl(
    namespace: Namespace, define: CrdFactory
) -> None:
    define("Foo", crd_version(schema=SCHEMA))
    assert _wait_for_published_kinds(define, "v1.Foo")["v1.Foo"]["description"] == "Foo CRD for Testing"

    def body(**spec: object) -> str:
        meta = {"apiVersion": f"{define.group}/v1", "kind": "Foo", "metadata": {"name": "foo"}}
        return json.dumps({**meta, "spec": spec})

    for verb in ("create", "apply"):
        namespace.kubectl(verb, "-f", "-", stdin=body(bars=[{"name": "test-bar"}]))
        if verb == "create":
            namespace.kubectl("delete", f"foos.{define.group}", "foo")
        unknown = namespace.kubectl(verb, "-f", "-", stdin=body(unknown="foo"), check=False)
        assert 'unknown field "spec.unknown"' in unknown
        missing = namespace.kubectl(verb, "-f", "-", stdin=body(bars=[{"age": "10"}]), check=False)
        assert "name" in missing
        assert "required" in missing.lower()
    explained = namespace.kubectl("explain", f"foos.{define.group}")
    assert "Foo CRD for Testing" in explained
    assert "APIVersion defines" in explained
    assert "Specification of Foo" in explained
    assert "List of Bars" in namespace.kubectl("explain", f"foos.{define.group}.spec")
    assert "Name of Bar" in namespace.kubectl("explain", f"foos.{define.group}.spec.bars")
    assert "does not exist" in namespace.kubectl("explain", f"foos.{define.group}.spec.bars2", check=False)


KEEPS = {**object_schema(), "x-kubernetes-preserve-unknown-fields": True}
LOOSE = [
    pytest.param(
        FREE,
        marks=pytest.mark.conformance(
            "[sig-api-machinery] CustomResourcePublishOpenAPI works for CRD without validation schema"
        ),
        id="no-schema",
    ),
    pytest.param(
        {**SCHEMA, "x-kubernetes-preserve-unknown-fields": True},
        marks=pytest.mark.conformance(
            "[sig-api-machinery] CustomResourcePublishOpenAPI works for CRD preserving unknown fields at "
            "the schema root"
        ),
        id="root",
    ),
    pytest.param(
        object_schema(spec=KEEPS),
        marks=pytest.mark.conformance(
            "[sig-api-machinery] CustomResourcePublishOpenAPI works for CRD preserving unknown fields in "
            "an embedded object"
        ),
        id="embedded",
    ),
]


@pytest.mark.parametrize("schema", LOOSE)
def test_kubectl_accepts_unknown_fields_where_crd_schema_allows_them(
    namespace: Namespace, define: CrdFactory, schema: Object
) -> None:
    define("Foo", crd_version(schema=schema))
    _wait_for_published_kinds(define, "v1.Foo")
    meta = {"apiVersion": f"{define.group}/v1", "kind": "Foo", "metadata": {"name": "foo"}}
    field_name = "spec" if schema.get("properties", {}).get("spec") == KEEPS else "a"
    for verb in ("create", "apply"):
        namespace.kubectl(verb, "-f", "-", stdin=json.dumps({**meta, field_name: {"b": [{"c": "d"}]}}))
    assert namespace.refresh(meta)[field_name] == {"b": [{"c": "d"}]}
    assert "Foo" in namespace.kubectl("explain", f"foos.{define.group}")


@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourcePublishOpenAPI works for multiple CRDs of different groups"
)
@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourcePublishOpenAPI works for multiple CRDs of same group and version "
    "but different kinds"
)
def test_openapi_publishes_crds_of_different_groups_and_kinds(define: CrdFactory) -> None:
    other_group = CrdFactory(define.api, f"other.{define.group}")
    other_group.label = define.label
    define("Foo", crd_version(schema=SCHEMA))
    define("Bar", crd_version(schema=SCHEMA))
    other_group("Foo", crd_version("v2", SCHEMA))
    _wait_for_published_kinds(other_group, "v2.Foo")
    _wait_for_published_kinds(define, "v1.Foo", "v1.Bar", "other.v2.Foo")


@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourcePublishOpenAPI works for multiple CRDs of same group but different "
    "versions"
)
@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourcePublishOpenAPI updates the published spec when one version gets "
    "renamed"
)
@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourcePublishOpenAPI removes definition from spec when one version gets "
    "changed to not be served"
)
def test_openapi_follows_crd_version_changes(define: CrdFactory) -> None:
    created = define("Foo", crd_version("v2", SCHEMA), crd_version("v3", SCHEMA))
    v2_schema = _wait_for_published_kinds(define, "v2.Foo", "v3.Foo")["v2.Foo"]
    url = f"/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{created['metadata']['name']}"
    define.api.patch(url, [{"op": "replace", "path": "/spec/versions/1/name", "value": "v4"}], "json")
    assert _wait_for_published_kinds(define, "v2.Foo", "v4.Foo")["v2.Foo"] == v2_schema
    define.api.patch(url, [{"op": "replace", "path": "/spec/versions/1/served", "value": False}], "json")
    assert _wait_for_published_kinds(define, "v2.Foo")["v2.Foo"] == v2_schema


# -- conversion


@pytest.fixture
def hooks(namespace: Namespace) -> Iterator[WebhookServer]:
    instance = WebhookServer(namespace)
    yield instance
    instance.close()


def _convert_review(request: Object) -> Object:
    """``hostPort`` of v1 is ``host`` and ``port`` of v2."""

    def convert_object(obj: Object) -> Object:
        obj = dict(obj)
        if request["desiredAPIVersion"].endswith("/v2") and "hostPort" in obj:
            obj["host"], _, obj["port"] = obj.pop("hostPort").partition(":")
        elif request["desiredAPIVersion"].endswith("/v1") and "host" in obj:
            obj["hostPort"] = f"{obj.pop('host')}:{obj.pop('port', '')}"
        return obj | {"apiVersion": request["desiredAPIVersion"]}

    return {
        "convertedObjects": [convert_object(obj) for obj in request["objects"]],
        "result": {"status": "Success"},
    }


def _create_two_version_crd(hooks: WebhookServer, define: CrdFactory) -> str:
    """Returns the CRD's path."""
    hooks.handlers["/convert"] = _convert_review
    webhook = {"clientConfig": hooks.client("/convert"), "conversionReviewVersions": ["v1"]}
    first = crd_version("v1", object_schema(hostPort=STRING), selectableFields=[{"jsonPath": ".hostPort"}])
    fields = [{"jsonPath": ".host"}, {"jsonPath": ".port"}]
    second = crd_version("v2", object_schema(host=STRING, port=STRING), selectableFields=fields)
    created = define("Thing", first, second, conversion={"strategy": "Webhook", "webhook": webhook})
    return f"/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{created['metadata']['name']}"


def _custom_resource(define: CrdFactory, version_name: str, name: str, **fields: str) -> Object:
    return {
        "apiVersion": f"{define.group}/{version_name}",
        "kind": "Thing",
        "metadata": {"name": name},
        **fields,
    }


@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourceConversionWebhook should be able to convert from CR v1 to CR v2"
)
@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourceConversionWebhook should be able to convert a non homogeneous list "
    "of CRs"
)
def test_conversion_webhook_converts_custom_resources_between_versions(
    namespace: Namespace, hooks: WebhookServer, define: CrdFactory
) -> None:
    url = _create_two_version_crd(hooks, define)
    first = _custom_resource(define, "v1", "first", hostPort="localhost:8080")
    namespace.create(first)
    current = namespace.refresh(_custom_resource(define, "v2", "first"))
    assert (current["host"], current["port"]) == ("localhost", "8080")
    stored = [{"op": "replace", "path": f"/spec/versions/{n}/storage", "value": n == 1} for n in (0, 1)]
    namespace.api.patch(url, stored, "json")
    eventually(
        lambda: namespace.api.get(url)["status"]["storedVersions"] == ["v1", "v2"], what="v2 stored as well"
    )
    namespace.create(_custom_resource(define, "v1", "second", hostPort="localhost:8081"))
    items = namespace.api.get(f"/apis/{define.group}/v2/namespaces/{namespace.name}/things")["items"]
    assert [(item["host"], item["port"]) for item in items] == [("localhost", "8080"), ("localhost", "8081")]


@pytest.mark.conformance(
    "[sig-api-machinery] CustomResourceFieldSelectors CustomResourceFieldSelectors MUST list and watch "
    "custom resources matching the field selector"
)
def test_crd_field_selectors_work_for_each_version(
    namespace: Namespace, hooks: WebhookServer, define: CrdFactory
) -> None:
    _create_two_version_crd(hooks, define)
    first, second = (f"/apis/{define.group}/{v}/namespaces/{namespace.name}/things" for v in ("v1", "v2"))
    since = namespace.api.get(second)["metadata"]["resourceVersion"]
    namespace.create(_custom_resource(define, "v2", "a", host="host1", port="80"))
    namespace.create(_custom_resource(define, "v2", "b", host="host1", port="8080"))
    namespace.create(_custom_resource(define, "v2", "c", host="host2"))
    selections = {
        (second, "host=host1"): ["a", "b"],
        (second, "host=host1,port=80"): ["a"],
        (first, "hostPort=host1:80"): ["a"],
        (first, "hostPort=host1:8080"): ["b"],
    }
    for (path, selector), expected in selections.items():
        assert names(namespace.api.get(path, fieldSelector=selector)["items"]) == expected
    namespace.api.delete(second, fieldSelector="host=host1,port=80")
    namespace.api.patch(f"{second}/b", {"host": "host2"})
    for (path, selector), expected in selections.items():
        assert names(namespace.api.get(path, fieldSelector=selector)["items"]) == []
        with namespace.api.watch(path, resourceVersion=since, fieldSelector=selector) as watch:
            for kind in ("ADDED", "DELETED"):
                for name in expected:
                    watch.event(kind, name)
