"""Admission webhooks. Source: test/e2e/apimachinery/webhook.go."""

import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.conformance.api import ApiError, Object
from tests.conformance.conftest import Namespace, NewNamespace
from tests.conformance.custom import CrdFactory, crd_version, object_schema
from tests.conformance.hooks import Answer, WebhookServer, deny, mutate
from tests.e2e.cluster import eventually, idle_pod

STRING = {"type": "string"}


@pytest.fixture
def hooks(namespace: Namespace) -> Iterator[WebhookServer]:
    instance = WebhookServer(namespace)
    yield instance
    instance.close()


def _config_map(name: str = "", **data: str) -> Object:
    meta = {"name": name} if name else {"generateName": "map-"}
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta, "data": data}


def _assert_denied(
    namespace: Namespace, message: str, method: str, path: str, body: Any = None, **options: Any
) -> None:
    with pytest.raises(ApiError, match=message):
        namespace.api.call(method, path, body, **options)


def add(key: str, value: str = "yes") -> Answer:
    return mutate({"op": "add", "path": f"/data/{key}", "value": value})


# -- what webhooks refuse


@pytest.mark.conformance(
    "[sig-api-machinery] AdmissionWebhook should be able to deny pod and configmap creation"
)
def test_validating_webhook_rejects_noncompliant_pods_and_configmaps(
    hooks: WebhookServer, new_namespace: NewNamespace
) -> None:
    def check(request: Object) -> Object:
        obj = request["object"]
        is_denied = (obj.get("data") or obj["metadata"].get("labels") or {}).get("webhook") == "no"
        return {"allowed": not is_denied, "status": {"message": "the object contains unwanted data"}}

    def hang(request: Object) -> Object:
        time.sleep(2)
        return {"allowed": True}

    namespace = hooks.namespace
    slow = {"objectSelector": {"matchLabels": {"slow": "yes"}}, "timeoutSeconds": 1}
    hooks.register(
        "Validating",
        hooks.webhook_entry("/maps", check),
        hooks.webhook_entry("/pods", check, "pods", operations=["CREATE"]),
        hooks.webhook_entry("/slow", hang, "pods", operations=["CREATE"], **slow),
    )
    pods, maps = namespace.path("v1", "pods"), namespace.path("v1", "configmaps")
    _assert_denied(
        namespace, "contains unwanted data", "POST", pods, idle_pod("bad", labels={"webhook": "no"})
    )
    _assert_denied(namespace, "(?i)deadline|timeout", "POST", pods, idle_pod("slow", labels={"slow": "yes"}))
    _assert_denied(namespace, "contains unwanted data", "POST", maps, _config_map(webhook="no"))
    namespace.create(_config_map("good"))
    with pytest.raises(ApiError, match="contains unwanted data"):
        namespace.api.patch(f"{maps}/good", {"data": {"webhook": "no"}})
    _assert_denied(
        namespace, "contains unwanted data", "PUT", f"{maps}/good", _config_map("good", webhook="no")
    )
    new_namespace().create(_config_map(webhook="no"))


@pytest.mark.conformance("[sig-api-machinery] AdmissionWebhook should be able to deny attaching pod")
def test_validating_webhook_rejects_pod_attach(hooks: WebhookServer) -> None:
    namespace = hooks.namespace
    refuse = hooks.webhook_entry(
        "/attach", deny("attaching is not allowed"), "pods/attach", operations=["CONNECT"]
    )
    hooks.register("Validating", refuse)
    namespace.run(idle_pod("attached"))
    assert "attaching is not allowed" in namespace.kubectl("attach", "attached", "-i", check=False)


@pytest.mark.conformance(
    "[sig-api-machinery] AdmissionWebhook should be able to deny custom resource creation, update and "
    "deletion"
)
def test_validating_webhook_rejects_custom_resource_writes(hooks: WebhookServer, define: CrdFactory) -> None:
    def check(request: Object) -> Object:
        old, new = request.get("oldObject") or {}, request.get("object") or {}
        is_denied = new.get("webhook") == "no" or (not new and old.get("webhook") == "kept")
        return {"allowed": not is_denied, "status": {"message": "unwanted data"}}

    namespace = hooks.namespace
    define("Thing")
    all_operations = ["CREATE", "UPDATE", "DELETE"]
    hooks.register(
        "Validating",
        hooks.webhook_entry("/cr", check, f"{define.group}/v1/things", operations=all_operations),
    )
    collection = f"/apis/{define.group}/v1/namespaces/{namespace.name}/things"
    body = {"apiVersion": f"{define.group}/v1", "kind": "Thing", "metadata": {"name": "a"}}
    _assert_denied(namespace, "unwanted data", "POST", collection, {**body, "webhook": "no"})
    namespace.api.create(collection, {**body, "webhook": "kept"})
    with pytest.raises(ApiError, match="unwanted data"):
        namespace.api.patch(f"{collection}/a", {"webhook": "no"})
    _assert_denied(namespace, "unwanted data", "DELETE", f"{collection}/a")
    namespace.api.patch(f"{collection}/a", {"webhook": "free"})
    namespace.api.delete(f"{collection}/a")


@pytest.mark.conformance("[sig-api-machinery] AdmissionWebhook should deny crd creation")
def test_validating_webhook_rejects_crd(hooks: WebhookServer, define: CrdFactory) -> None:
    """The webhook only matches CRDs with this test's label."""
    resource = "apiextensions.k8s.io/v1/customresourcedefinitions"
    selectors = {"objectSelector": {"matchLabels": define.label}, "namespaceSelector": {}}
    hooks.register("Validating", hooks.webhook_entry("/crd", deny("no definitions"), resource, **selectors))
    with pytest.raises(ApiError, match="no definitions"):
        define("Thing")


@pytest.mark.conformance("[sig-api-machinery] AdmissionWebhook should honor timeout")
def test_webhook_timeout_is_honored(hooks: WebhookServer) -> None:
    def slow(request: Object) -> Object:
        time.sleep(2)
        return {"allowed": True}

    maps = hooks.namespace.path("v1", "configmaps")
    for path, seconds, policy in (("/short", 1, "Fail"), ("/ignored", 1, "Ignore"), ("/long", 10, "Fail")):
        fields = {"timeoutSeconds": seconds, "failurePolicy": policy}
        configuration = hooks.register("Validating", hooks.webhook_entry(path, slow, **fields))
        if path == "/short":
            _assert_denied(hooks.namespace, "(?i)deadline|timeout", "POST", maps, _config_map())
        else:
            hooks.namespace.create(_config_map())
        hooks.namespace.api.delete(configuration)


@pytest.mark.conformance(
    "[sig-api-machinery] AdmissionWebhook should unconditionally reject operations on fail closed webhook"
)
def test_unreachable_fail_closed_webhook_rejects_requests(hooks: WebhookServer) -> None:
    """Without a caBundle, the webhook's certificate is not trusted."""
    client = {key: value for key, value in hooks.client("/closed").items() if key != "caBundle"}
    closed = hooks.webhook_entry("/closed", deny("never asked"), clientConfig=client, failurePolicy="Fail")
    hooks.register("Validating", closed)
    maps = hooks.namespace.path("v1", "configmaps")
    _assert_denied(hooks.namespace, "failed calling webhook", "POST", maps, _config_map())


# -- what webhooks change


@pytest.mark.conformance("[sig-api-machinery] AdmissionWebhook should mutate configmap")
def test_mutating_webhook_sees_changes_of_previous_webhook(hooks: WebhookServer) -> None:
    def second_hook(request: Object) -> Object:
        return add("second")(request) if "first" in request["object"]["data"] else {"allowed": True}

    hooks.register(
        "Mutating", hooks.webhook_entry("/first", add("first")), hooks.webhook_entry("/second", second_hook)
    )
    created = hooks.namespace.create(_config_map(start="yes"))
    assert created["data"] == {"start": "yes", "first": "yes", "second": "yes"}


@pytest.mark.conformance(
    "[sig-api-machinery] AdmissionWebhook should mutate everything except 'skip-me' configmaps"
)
def test_webhook_match_condition_skips_object(hooks: WebhookServer) -> None:
    condition = {"name": "not-this", "expression": "object.metadata.name != 'skip-me'"}
    hooks.register("Mutating", hooks.webhook_entry("/most", add("first"), matchConditions=[condition]))
    assert "first" in hooks.namespace.create(_config_map("changed", start="yes"))["data"]
    assert "first" not in hooks.namespace.create(_config_map("skip-me", start="yes"))["data"]


@pytest.mark.conformance(
    "[sig-api-machinery] AdmissionWebhook should mutate pod and apply defaults after mutation"
)
def test_defaults_are_applied_after_webhook_mutation(hooks: WebhookServer) -> None:
    added = {"name": "added", "image": "added"}
    change = mutate({"op": "add", "path": "/spec/initContainers", "value": [added]})
    hooks.register("Mutating", hooks.webhook_entry("/pod", change, "pods", operations=["CREATE"]))
    init_containers = hooks.namespace.create(idle_pod("changed"))["spec"]["initContainers"]
    assert [(item["name"], item["terminationMessagePolicy"]) for item in init_containers] == [
        ("added", "File")
    ]


@pytest.mark.conformance("[sig-api-machinery] AdmissionWebhook should mutate custom resource")
@pytest.mark.conformance("[sig-api-machinery] AdmissionWebhook should mutate custom resource with pruning")
def test_webhook_mutation_of_custom_resource_is_pruned_to_schema(
    hooks: WebhookServer, define: CrdFactory
) -> None:
    namespace = hooks.namespace
    define("Thing", crd_version(schema=object_schema(data=object_schema(start=STRING, first=STRING))))
    resource = f"{define.group}/v1/things"
    webhooks = [hooks.webhook_entry(f"/{name}", add(name), resource) for name in ("first", "unknown")]
    hooks.register("Mutating", *webhooks)
    body = {"apiVersion": f"{define.group}/v1", "kind": "Thing", "metadata": {"name": "a"}}
    created = namespace.create({**body, "data": {"start": "yes"}})
    assert created["data"] == {"start": "yes", "first": "yes"}


@pytest.mark.conformance(
    "[sig-api-machinery] AdmissionWebhook should mutate custom resource with different stored version"
)
def test_webhook_mutates_custom_resource_stored_in_older_version(
    hooks: WebhookServer, define: CrdFactory
) -> None:
    namespace = hooks.namespace
    crd = define("Thing", crd_version("v1"), crd_version("v2"))
    hooks.register("Mutating", hooks.webhook_entry("/cr", add("first"), f"{define.group}/v1/things"))
    body = {"apiVersion": f"{define.group}/v1", "kind": "Thing", "metadata": {"name": "a"}}
    namespace.create({**body, "data": {"start": "yes"}})
    stored = [{"op": "replace", "path": f"/spec/versions/{n}/storage", "value": n == 1} for n in (0, 1)]
    crd = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", **crd}
    namespace.api.patch(namespace.api.path_of(crd), stored, "json")
    patched = namespace.api.patch(namespace.path_of(body), {"data": {"later": "yes"}})
    assert patched["data"] == {"start": "yes", "first": "yes", "later": "yes"}


# -- their configurations


@pytest.mark.conformance(
    "[sig-api-machinery] AdmissionWebhook should not be able to mutate or prevent deletion of webhook "
    "configuration objects"
)
def test_webhooks_cannot_mutate_or_block_webhook_configurations(hooks: WebhookServer) -> None:
    resource = "admissionregistration.k8s.io/v1/*"
    selectors = {"objectSelector": {"matchLabels": {"of": hooks.namespace.name}}, "namespaceSelector": {}}
    operations = ["CREATE", "UPDATE", "DELETE"]
    label = mutate({"op": "add", "path": "/metadata/labels/changed", "value": "yes"})
    hooks.register(
        "Validating", hooks.webhook_entry("/no", deny("never"), resource, operations=operations, **selectors)
    )
    hooks.register(
        "Mutating", hooks.webhook_entry("/change", label, resource, operations=operations, **selectors)
    )
    for kind in ("Mutating", "Validating"):
        path = hooks.register(
            kind, hooks.webhook_entry("/unused", deny("never"), "nothings"), of=hooks.namespace.name
        )
        assert hooks.namespace.api.get(path)["metadata"]["labels"] == {"of": hooks.namespace.name}
        hooks.namespace.api.delete(path)


@pytest.mark.conformance(
    "[sig-api-machinery] AdmissionWebhook should include webhook resources in discovery documents"
)
def test_webhook_configurations_appear_in_discovery(namespace: Namespace) -> None:
    group = namespace.api.get("/apis/admissionregistration.k8s.io")
    assert "v1" in [entry["version"] for entry in group["versions"]]
    for kind in ("MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"):
        assert namespace.api.kind("admissionregistration.k8s.io/v1", kind)


def _parametrize_webhook_kinds(test: str) -> Any:
    """Parameters that run a test for both mutating and validating webhooks."""
    return [
        pytest.param(
            kind,
            id=kind,
            marks=pytest.mark.conformance(f"[sig-api-machinery] AdmissionWebhook {test}" % kind.lower()),
        )
        for kind in ("Mutating", "Validating")
    ]


def _is_webhook_active(hooks: WebhookServer, kind: str) -> bool:
    """Whether a new ConfigMap is mutated or rejected."""
    response = hooks.namespace.api.request(
        "POST", hooks.namespace.path("v1", "configmaps"), _config_map(start="yes")
    )
    return response.status == 400 if kind == "Validating" else "first" in response.json["data"]


def _handler_for_kind(kind: str) -> Answer:
    return {"Validating": deny("no"), "Mutating": add("first")}[kind]


@pytest.mark.parametrize("kind", _parametrize_webhook_kinds("listing %s webhooks should work"))
def test_webhook_configurations_are_listed_and_deleted_by_label(hooks: WebhookServer, kind: str) -> None:
    label = {"of": hooks.namespace.name}
    paths = [
        hooks.register(kind, hooks.webhook_entry(f"/hook-{n}", _handler_for_kind(kind)), **label)
        for n in range(3)
    ]
    collection, selector = paths[0].rpartition("/")[0], f"of={hooks.namespace.name}"
    assert len(hooks.namespace.api.get(collection, labelSelector=selector)["items"]) == 3
    assert _is_webhook_active(hooks, kind)
    hooks.namespace.api.delete(collection, labelSelector=selector)
    eventually(lambda: not _is_webhook_active(hooks, kind), what="no webhook any more")


@pytest.mark.parametrize("kind", _parametrize_webhook_kinds("patching/updating a %s webhook should work"))
def test_updated_webhook_rules_take_effect(hooks: WebhookServer, kind: str) -> None:
    path = hooks.register(kind, hooks.webhook_entry("/hook", _handler_for_kind(kind)))
    assert _is_webhook_active(hooks, kind)

    def updates_alone(obj: Object) -> None:
        obj["webhooks"][0]["rules"][0]["operations"] = ["UPDATE"]

    hooks.namespace.api.update_with_retry(path, updates_alone)
    eventually(lambda: not _is_webhook_active(hooks, kind), what="nothing done on creation")
    patch = [{"op": "replace", "path": "/webhooks/0/rules/0/operations", "value": ["CREATE"]}]
    hooks.namespace.api.patch(path, patch, "json")
    eventually(lambda: _is_webhook_active(hooks, kind), what="creations again")


@pytest.mark.parametrize(
    "kind",
    _parametrize_webhook_kinds(
        "should be able to create and update %s webhook configurations with match conditions"
    ),
)
def test_webhook_match_conditions_can_be_created_and_updated(hooks: WebhookServer, kind: str) -> None:
    conditions = [{"name": "first", "expression": "true"}]
    path = hooks.register(
        kind, hooks.webhook_entry("/hook", _handler_for_kind(kind), matchConditions=conditions)
    )
    assert hooks.namespace.api.get(path)["webhooks"][0]["matchConditions"] == conditions
    conditions = [{"name": "second", "expression": "false"}]

    def edit(obj: Object) -> None:
        obj["webhooks"][0]["matchConditions"] = conditions

    hooks.namespace.api.update_with_retry(path, edit)
    assert hooks.namespace.api.get(path)["webhooks"][0]["matchConditions"] == conditions


@pytest.mark.parametrize(
    "kind",
    _parametrize_webhook_kinds("should reject %s webhook configurations with invalid match conditions"),
)
def test_invalid_webhook_match_condition_is_rejected(hooks: WebhookServer, kind: str) -> None:
    conditions = [{"name": "bad", "expression": "... [] bad expression"}]
    with pytest.raises(ApiError, match="compilation failed"):
        hooks.register(
            kind, hooks.webhook_entry("/hook", _handler_for_kind(kind), matchConditions=conditions)
        )
