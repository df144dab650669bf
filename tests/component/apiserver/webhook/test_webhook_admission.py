"""Admission webhooks of a running server, called over TLS in a separate process."""

import base64
import json
from pathlib import Path
from typing import Any

import pytest

from control_plane.lib.duration import parse_duration
from tests.component.apiserver.running_server import Answer, Authority, Launcher, RunningServer, pod
from tests.component.apiserver.webhook.conftest import Hooks, config_map
from tests.support.waiting import eventually


def create(hooks: Hooks, name: str, query: str = "", **fields: Any) -> Answer:
    return hooks.admin.post(
        f"/api/v1/namespaces/{hooks.namespace}/configmaps{query}", config_map(name, **fields)
    )


def webhook_failure_message(path: str, hooks: Hooks, reason: str, timeout: str = "5s") -> str:
    return (
        f'Internal error occurred: failed calling webhook "{path.strip("/")}.example.com": failed to call '
        f'webhook: Post "{hooks.server.url(path)}?timeout={timeout}": {reason}'
    )


def test_webhook_denial_message_and_code_reach_client(hooks: Hooks) -> None:
    hooks.server.set_behavior(
        "/deny", response={"allowed": False, "status": {"message": "not today", "code": 418, "reason": "Tea"}}
    )
    hooks.register("validating", hooks.webhook_entry("/deny"))
    response = create(hooks, "a")
    assert response.status == 418
    assert response.json["message"] == 'admission webhook "deny.example.com" denied the request: not today'
    assert response.json["reason"] == "Tea"


def test_webhook_denial_without_message_says_without_explanation(hooks: Hooks) -> None:
    hooks.server.set_behavior("/mute", response={"allowed": False})
    hooks.register("mutating", hooks.webhook_entry("/mute"))
    response = create(hooks, "a")
    assert response.status == 400
    assert (
        response.json["message"]
        == 'admission webhook "mute.example.com" denied the request without explanation'
    )


def test_webhook_receives_complete_admission_review(hooks: Hooks, apiserver: RunningServer) -> None:
    hooks.register("validating", hooks.webhook_entry("/look"))
    assert create(hooks, "told", "?fieldManager=me", data={"a": "b"}).status == 201
    (call,) = hooks.server.received_requests("/look")
    assert call["query"] == "timeout=5s"
    review = call["body"]
    assert (review["apiVersion"], review["kind"]) == ("admission.k8s.io/v1", "AdmissionReview")
    request = review["request"]
    assert request.pop("uid")
    new = request.pop("object")
    assert new["data"] == {"a": "b"}
    assert (new["apiVersion"], new["kind"]) == ("v1", "ConfigMap")
    assert new["metadata"]["uid"]
    assert request == {
        "kind": {"group": "", "version": "v1", "kind": "ConfigMap"},
        "resource": {"group": "", "version": "v1", "resource": "configmaps"},
        "requestKind": {"group": "", "version": "v1", "kind": "ConfigMap"},
        "requestResource": {"group": "", "version": "v1", "resource": "configmaps"},
        "name": "told",
        "namespace": hooks.namespace,
        "operation": "CREATE",
        "userInfo": {"username": "kubernetes-admin", "groups": ["system:masters", "system:authenticated"]}
        | ({"extra": request["userInfo"]["extra"]} if "extra" in request["userInfo"] else {}),
        "oldObject": None,
        "dryRun": False,
        "options": {"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1", "fieldManager": "me"},
    }


def test_webhook_gets_old_object_on_update_and_delete(hooks: Hooks) -> None:
    rules = hooks.webhook_entry("/old")["rules"]
    rules[0]["operations"] = ["UPDATE", "DELETE"]
    hooks.register("validating", hooks.webhook_entry("/old", rules=rules))
    path = f"/api/v1/namespaces/{hooks.namespace}/configmaps/c"
    assert create(hooks, "c", data={"v": "1"}).status == 201
    assert hooks.admin.merge_patch(path, {"data": {"v": "2"}}).status == 200
    assert hooks.admin.request("DELETE", path).status == 200
    changed, deleted = (item["body"]["request"] for item in hooks.server.received_requests("/old"))
    assert (changed["operation"], deleted["operation"]) == ("UPDATE", "DELETE")
    assert (changed["object"]["data"], changed["oldObject"]["data"]) == ({"v": "2"}, {"v": "1"})
    assert (deleted["object"], deleted["oldObject"]["data"]) == (None, {"v": "2"})
    assert deleted["name"] == "c"


def test_mutating_webhook_patch_is_applied_and_defaulted(hooks: Hooks) -> None:
    rules = hooks.webhook_entry("/side")["rules"]
    rules[0]["resources"] = ["pods"]
    sidecar = {"name": "side", "image": "example.com/side"}
    hooks.server.set_behavior("/side", patch=[{"op": "add", "path": "/spec/containers/-", "value": sidecar}])
    hooks.register("mutating", hooks.webhook_entry("/side", rules=rules))
    response = hooks.admin.post(f"/api/v1/namespaces/{hooks.namespace}/pods", pod("p"))
    assert response.status == 201, response.body
    added = response.json["spec"]["containers"][1]
    assert added["imagePullPolicy"] == "Always"
    # The service account's token is mounted in what came later too: all plug-ins run once more.
    assert [item["mountPath"] for item in added["volumeMounts"]] == [
        "/var/run/secrets/kubernetes.io/serviceaccount"
    ]


def test_webhooks_run_in_order_of_configuration_name(hooks: Hooks) -> None:
    for name in ("b", "a", "c"):
        hooks.server.set_behavior(f"/{name}", patch=[{"op": "add", "path": f"/data/{name}", "value": name}])
    hooks.register("mutating", hooks.webhook_entry("/b"), name=f"b-{hooks.namespace}")
    hooks.register(
        "mutating", hooks.webhook_entry("/c"), hooks.webhook_entry("/a"), name=f"a-{hooks.namespace}"
    )
    assert create(hooks, "ordered", data={"x": "y"}).json["data"] == {"x": "y", "a": "a", "b": "b", "c": "c"}
    assert [item["path"] for item in hooks.server.received_requests()] == ["/c", "/a", "/b"]


def test_webhook_is_reinvoked_after_later_mutation(hooks: Hooks) -> None:
    hooks.server.set_behavior("/late", patch=[{"op": "add", "path": "/data/late", "value": "1"}])
    hooks.register(
        "mutating",
        hooks.webhook_entry("/first", reinvocationPolicy="IfNeeded"),
        hooks.webhook_entry("/never"),
        hooks.webhook_entry("/late"),
    )
    assert create(hooks, "again", data={"x": "y"}).status == 201
    assert [item["path"] for item in hooks.server.received_requests()] == [
        "/first",
        "/never",
        "/late",
        "/first",
    ]
    assert hooks.server.received_requests("/first")[1]["body"]["request"]["object"]["data"] == {
        "x": "y",
        "late": "1",
    }


@pytest.mark.parametrize(
    ("patch", "message"),
    [
        pytest.param(
            [{"op": "replace", "path": "/data", "value": "text"}],
            "Internal error occurred: ",
            id="wrong-type",
        ),
        pytest.param(
            [{"op": "remove", "path": "/nothing/here"}],
            "Internal error occurred: remove operation does not apply: doc is missing path: ",
            id="does-not-fit",
        ),
    ],
)
def test_invalid_webhook_patch_is_internal_error(hooks: Hooks, patch: Any, message: str) -> None:
    hooks.server.set_behavior("/broken", patch=patch)
    # No failure policy helps: the webhook was reached.
    hooks.register("mutating", hooks.webhook_entry("/broken", failurePolicy="Ignore"))
    response = create(hooks, "b")
    assert response.status == 500
    assert response.json["message"].startswith(message)


@pytest.mark.parametrize("patch", [b"no json", b'{"op": "add"}', b'["add"]'])
def test_failure_policy_applies_to_undecodable_patch(hooks: Hooks, patch: bytes) -> None:
    fields = {"patchType": "JSONPatch", "patch": base64.b64encode(patch).decode()}
    hooks.server.set_behavior("/garbled", response=fields)
    hooks.register("mutating", hooks.webhook_entry("/garbled", failurePolicy="Ignore"))
    assert create(hooks, "ignored").status == 201
    hooks.register("mutating", hooks.webhook_entry("/garbled", failurePolicy="Fail"))
    response = create(hooks, "failed")
    assert response.status == 500
    assert response.json["message"].startswith(
        'Internal error occurred: failed calling webhook "garbled.example.com": '
        "received undecodable patch in webhook response: "
    )


def test_mutating_webhook_cannot_patch_delete_request(hooks: Hooks) -> None:
    rules = hooks.webhook_entry("/gone")["rules"]
    rules[0]["operations"] = ["DELETE"]
    hooks.server.set_behavior("/gone", patch=[{"op": "add", "path": "/data", "value": {}}])
    hooks.register("mutating", hooks.webhook_entry("/gone", rules=rules))
    assert create(hooks, "g").status == 201
    response = hooks.admin.request("DELETE", f"/api/v1/namespaces/{hooks.namespace}/configmaps/g")
    assert response.status == 500
    assert response.json["message"] == (
        'Internal error occurred: admission webhook "gone.example.com" attempted to modify the object, '
        "which is not supported for this operation"
    )


BROKEN = [
    pytest.param({"hang_up": True}, "EOF", id="hangs-up"),
    pytest.param({"raw": "x", "status": 500}, 'an error on the server ("x")', id="500"),
    pytest.param({"raw": "", "status": 404}, "the server could not find the requested resource", id="404"),
    pytest.param({"raw": "no json"}, "couldn't get version/kind; json parse error", id="no-json"),
    pytest.param({"raw": "[1]"}, "json: cannot unmarshal array", id="no-object"),
    pytest.param({"raw": "y" * 1024, "times": 20 << 10}, "the response body is larger than", id="huge"),
    pytest.param({"raw": "{}"}, "webhook response was absent", id="no-response"),
    pytest.param({"response": {"uid": "other"}}, 'expected response.uid="', id="wrong-uid"),
    pytest.param(
        {"review": {"kind": "", "apiVersion": ""}},
        "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got /, Kind=",
        id="no-kind",
    ),
    pytest.param(
        {"response": {"patch": "e30="}},
        "received invalid webhook response: validating webhook may not return response.patch",
        id="validating-patch",
    ),
    pytest.param({"response": {"allowed": "yes"}}, "cannot unmarshal", id="wrong-type"),
]


@pytest.mark.parametrize(("behaviour", "message"), BROKEN)
def test_broken_webhook_follows_failure_policy(hooks: Hooks, behaviour: dict[str, Any], message: str) -> None:
    hooks.server.set_behavior("/broken", **behaviour)
    hooks.register("validating", hooks.webhook_entry("/broken"), name=f"z-{hooks.namespace}")
    response = create(hooks, "closed")
    assert response.status == 500
    assert response.json["reason"] == "InternalError"
    assert response.json["message"].startswith(
        'Internal error occurred: failed calling webhook "broken.example.com": '
    )
    assert message in response.json["message"]
    path = f"/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/z-{hooks.namespace}"
    entry = hooks.webhook_entry("/broken", failurePolicy="Ignore")
    assert hooks.admin.merge_patch(path, {"webhooks": [entry]}).status == 200
    assert create(hooks, "open").status == 201


def test_slow_webhook_times_out(hooks: Hooks) -> None:
    hooks.server.set_behavior("/slow", delay=4)
    hooks.register("mutating", hooks.webhook_entry("/slow", timeoutSeconds=1))
    response = create(hooks, "s")
    assert response.status == 500
    assert response.json["message"] == webhook_failure_message(
        "/slow", hooks, "context deadline exceeded", "1s"
    )


def test_unreachable_webhook_reports_connection_refused(hooks: Hooks) -> None:
    config = {"url": "https://127.0.0.1:1/x", "caBundle": hooks.server.ca_bundle}
    hooks.register("validating", hooks.webhook_entry("/dead", clientConfig=config))
    assert create(hooks, "d").json["message"] == (
        'Internal error occurred: failed calling webhook "dead.example.com": failed to call webhook: '
        'Post "https://127.0.0.1:1/x?timeout=5s": dial tcp 127.0.0.1:1: connect: connection refused'
    )


def test_webhook_certificate_from_untrusted_ca_is_rejected(hooks: Hooks, tmp_path: Path) -> None:
    other_ca = base64.b64encode(Authority(tmp_path, "other").cafile.read_bytes()).decode()
    entry = hooks.webhook_entry("/ca", clientConfig={"url": hooks.server.url("/ca"), "caBundle": other_ca})
    hooks.register("validating", entry)
    assert create(hooks, "c").json["message"] == webhook_failure_message(
        "/ca", hooks, "tls: failed to verify certificate: x509: certificate signed by unknown authority"
    )
    assert not hooks.server.received_requests("/ca")


def test_webhook_service_is_called_with_its_dns_name(hooks: Hooks) -> None:
    config = {
        "service": {"namespace": "hooks", "name": "hook", "path": "/svc", "port": hooks.server.port},
        "caBundle": hooks.server.ca_bundle,
    }
    hooks.register("validating", hooks.webhook_entry("/svc", clientConfig=config))
    response = create(hooks, "s")
    assert response.json["message"] == (
        'Internal error occurred: failed calling webhook "svc.example.com": failed to call webhook: '
        f'Post "https://hook.hooks.svc:{hooks.server.port}/svc?timeout=5s": service "hook" not found'
    )
    assert hooks.admin.post("/api/v1/namespaces", {"metadata": {"name": "hooks"}}).status == 201
    service = {
        "metadata": {"name": "hook"},
        "spec": {"type": "ExternalName", "externalName": "localhost"},
    }
    assert hooks.admin.post("/api/v1/namespaces/hooks/services", service).status == 201
    assert create(hooks, "s").status == 201
    (call,) = hooks.server.received_requests("/svc")
    assert call["headers"]["Host"] == f"hook.hooks.svc:{hooks.server.port}"


def test_dry_run_calls_webhook_with_side_effects_none_on_dry_run(hooks: Hooks) -> None:
    hooks.register("validating", hooks.webhook_entry("/dry", sideEffects="NoneOnDryRun"))
    response = create(hooks, "d", "?dryRun=All")
    assert response.status == 201
    (call,) = hooks.server.received_requests("/dry")
    assert call["body"]["request"]["dryRun"] is True
    assert create(hooks, "d").status == 201


def test_webhook_object_selector_matches_new_or_old_labels(hooks: Hooks) -> None:
    hooks.register("validating", hooks.webhook_entry("/sel", objectSelector={"matchLabels": {"look": "yes"}}))
    path = f"/api/v1/namespaces/{hooks.namespace}/configmaps/l"
    assert create(hooks, "l").status == 201
    assert not hooks.server.received_requests("/sel")
    assert hooks.admin.merge_patch(path, {"metadata": {"labels": {"look": "yes"}}}).status == 200
    assert hooks.admin.merge_patch(path, {"metadata": {"labels": {"look": None}}}).status == 200
    assert len(hooks.server.received_requests("/sel")) == 2


def test_match_policy_equivalent_converts_object_to_rule_version(hooks: Hooks) -> None:
    rule = {
        "operations": ["CREATE"],
        "apiGroups": ["autoscaling"],
        "apiVersions": ["v1"],
        "resources": ["horizontalpodautoscalers"],
    }
    hooks.server.set_behavior("/v1", patch=[{"op": "replace", "path": "/spec/maxReplicas", "value": 7}])
    hooks.register(
        "mutating",
        hooks.webhook_entry("/v1", rules=[rule]),
        hooks.webhook_entry("/exact", rules=[rule], matchPolicy="Exact"),
    )
    scaler = {
        "metadata": {"name": "h"},
        "spec": {
            "maxReplicas": 3,
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"},
        },
    }
    path = f"/apis/autoscaling/v2/namespaces/{hooks.namespace}/horizontalpodautoscalers"
    response = hooks.admin.post(path, scaler)
    assert response.status == 201, response.body
    assert response.json["apiVersion"] == "autoscaling/v2"
    assert response.json["spec"]["maxReplicas"] == 7
    request = hooks.server.received_requests("/v1")[0]["body"]["request"]
    assert request["kind"] == {"group": "autoscaling", "version": "v1", "kind": "HorizontalPodAutoscaler"}
    assert request["requestKind"]["version"] == "v2"
    assert request["object"]["apiVersion"] == "autoscaling/v1"
    assert not hooks.server.received_requests("/exact")


def test_catch_all_webhook_does_not_block_its_own_deletion(hooks: Hooks) -> None:
    match_all = {
        "operations": ["*"],
        "apiGroups": ["*"],
        "apiVersions": ["*"],
        "resources": ["*/*"],
    }
    hooks.server.set_behavior("/all", response={"allowed": False})
    name = hooks.register("validating", hooks.webhook_entry("/all", rules=[match_all]))
    review = hooks.admin.post(
        "/apis/authentication.k8s.io/v1/selfsubjectreviews",
        {"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"},
    )
    assert review.status == 201
    assert create(hooks, "x").status == 400
    path = f"/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/{name}"
    assert hooks.admin.request("DELETE", path).status == 200
    assert create(hooks, "x").status == 201


def test_webhook_is_called_for_subresources_and_connect(hooks: Hooks) -> None:
    rule = {
        "operations": ["CONNECT", "UPDATE"],
        "apiGroups": [""],
        "apiVersions": ["v1"],
        "resources": ["pods/exec", "pods/status", "services/proxy"],
    }
    hooks.server.set_behavior("/sub", response={"allowed": False, "status": {"message": "no"}})
    hooks.register("validating", hooks.webhook_entry("/sub", rules=[rule]))
    pods = f"/api/v1/namespaces/{hooks.namespace}/pods"
    assert hooks.admin.post(pods, pod("p")).status == 201
    response = hooks.admin.merge_patch(f"{pods}/p/status", {"status": {"phase": "Running"}})
    assert response.json["message"] == 'admission webhook "sub.example.com" denied the request: no'
    response = hooks.admin.post(f"{pods}/p/exec?command=sh&stdout=true", None)
    assert response.json["message"] == 'admission webhook "sub.example.com" denied the request: no'
    services = f"/api/v1/namespaces/{hooks.namespace}/services"
    response = hooks.admin.get(f"{services}/s:80/proxy/a/b/?c=d")
    assert response.json["message"] == 'admission webhook "sub.example.com" denied the request: no'
    first, second, third = (item["body"]["request"] for item in hooks.server.received_requests("/sub"))
    assert third["object"] == {"kind": "ServiceProxyOptions", "apiVersion": "v1", "path": "/a/b/"}
    assert (third["name"], third["operation"]) == ("s:80", "CONNECT")
    assert (first["subResource"], first["operation"]) == ("status", "UPDATE")
    assert (second["subResource"], second["operation"]) == ("exec", "CONNECT")
    assert second["object"]["kind"] == "PodExecOptions"
    assert second["object"]["command"] == ["sh"]


def test_webhook_warnings_reach_client(hooks: Hooks) -> None:
    hooks.server.set_behavior("/warn", response={"warnings": ["look out"]})
    hooks.register("validating", hooks.webhook_entry("/warn"))
    assert create(hooks, "w").headers.get_all("Warning") == ['299 - "look out"']


def test_webhook_gets_v1beta1_admission_review_when_listed_first(hooks: Hooks) -> None:
    hooks.server.set_behavior(
        "/beta",
        review={"kind": "", "apiVersion": ""},
        response={
            "uid": "",
            "patch": base64.b64encode(b'[{"op":"add","path":"/data","value":{"a":"b"}}]').decode(),
        },
    )
    hooks.register("mutating", hooks.webhook_entry("/beta", admissionReviewVersions=["v9", "v1beta1", "v1"]))
    assert create(hooks, "b").json["data"] == {"a": "b"}
    assert hooks.server.received_requests("/beta")[0]["body"]["apiVersion"] == "admission.k8s.io/v1beta1"


def test_webhook_connections_are_reused(hooks: Hooks) -> None:
    hooks.register("validating", hooks.webhook_entry("/keep"))
    for number in range(5):
        assert create(hooks, f"k{number}").status == 201
    assert len({item["connection"] for item in hooks.server.received_requests("/keep")}) == 1


def test_validating_webhooks_are_called_in_parallel(hooks: Hooks) -> None:
    """Five webhooks that would together exceed the request timeout if called one after another."""
    for number in range(5):
        hooks.server.set_behavior(f"/par{number}", delay=0.5)
    hooks.register(
        "validating", *(hooks.webhook_entry(f"/par{number}", timeoutSeconds=1) for number in range(5))
    )
    assert create(hooks, "p", "?timeout=2s").status == 201
    assert len(hooks.server.received_requests()) == 5


def test_webhook_metrics_record_call_results(hooks: Hooks) -> None:
    hooks.server.set_behavior("/meter", hang_up=True)
    hooks.register("mutating", hooks.webhook_entry("/meter"))
    assert create(hooks, "m").status == 500
    text = hooks.admin.get("/metrics").body.decode()
    labels = 'error_type="calling_webhook_error",name="meter.example.com",operation="CREATE"'
    assert (
        f'apiserver_admission_webhook_rejection_count{{{labels},rejection_code="503",type="admit"}} 1.0'
        in text
    )
    assert (
        'apiserver_admission_webhook_admission_duration_seconds_count{name="meter.example.com",'
        'operation="CREATE",rejected="true",type="admit"} 1.0'
    ) in text


def test_apiserver_authenticates_to_webhook_with_configured_credentials(
    launch: Launcher, hooks: Hooks, tmp_path: Path
) -> None:
    certificate, key = launch.authority.issue("webhook-client")
    (tmp_path / "token").write_text("secret\n")
    kubeconfig = tmp_path / "webhooks.conf"
    kubeconfig.write_text(
        f"apiVersion: v1\nkind: Config\nusers:\n- name: 127.0.0.1:{hooks.server.port}\n  user:\n"
        f"    client-certificate: {certificate}\n    client-key: {key}\n    tokenFile: token\n"
    )
    configuration = tmp_path / "admission.yaml"
    configuration.write_text(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins:\n"
        "- name: ValidatingAdmissionWebhook\n  configuration:\n"
        "    apiVersion: apiserver.config.k8s.io/v1\n    kind: WebhookAdmissionConfiguration\n"
        f"    kubeConfigFile: {kubeconfig}\n"
    )
    server = launch(admission_control_config_file=str(configuration))
    registrar = Hooks(server, hooks.server, "default")
    registrar.register("validating", registrar.webhook_entry("/who"))
    assert create(registrar, "w").status == 201
    (call,) = hooks.server.received_requests("/who")
    assert call["client"] == ["webhook-client"]
    assert call["authorization"] == "Bearer secret"


def test_audit_annotations_record_webhook_mutations_and_failures(
    launch: Launcher, hooks: Hooks, tmp_path: Path
) -> None:
    policy, record = tmp_path / "policy.yaml", tmp_path / "audit.log"
    policy.write_text(
        "apiVersion: audit.k8s.io/v1\nkind: Policy\nomitStages: [RequestReceived]\nrules:\n"
        "- level: Request\n  verbs: [create]\n  resources: [{group: '', resources: [configmaps]}]\n"
        "- level: Metadata\n  verbs: [patch]\n  resources: [{group: '', resources: [configmaps]}]\n"
        "- level: None\n"
    )
    server = launch(audit_policy_file=str(policy), audit_log_path=str(record))
    registrar = Hooks(server, hooks.server, "default")
    patch = [{"op": "add", "path": "/data/more", "value": "1"}]
    hooks.server.set_behavior("/patch", patch=patch, response={"auditAnnotations": {"seen": "yes"}})
    hooks.server.set_behavior("/gone", hang_up=True, delay=0.3)
    name = registrar.register(
        "mutating",
        registrar.webhook_entry("/patch"),
        registrar.webhook_entry("/gone", failurePolicy="Ignore"),
    )
    registrar.register("validating", registrar.webhook_entry("/gone", failurePolicy="Ignore"))
    assert create(registrar, "a", data={"x": "y"}).status == 201
    path = "/api/v1/namespaces/default/configmaps/a"
    assert registrar.admin.merge_patch(path, {"data": {"x": "z"}}).status == 200
    created, patched = eventually(
        lambda: (lines := record.read_text().splitlines()) and len(lines) == 2 and [*map(json.loads, lines)]
    )
    audit_notes = created["annotations"]
    assert audit_notes["patch.example.com/seen"] == "yes"
    assert json.loads(audit_notes["mutation.webhook.admission.k8s.io/round_0_index_0"]) == {
        "configuration": name,
        "webhook": "patch.example.com",
        "mutated": True,
    }
    assert json.loads(audit_notes["patch.webhook.admission.k8s.io/round_0_index_0"])["patch"] == patch
    assert audit_notes["failed-open.mutation.webhook.admission.k8s.io/round_0_index_1"] == "gone.example.com"
    assert (
        audit_notes["failed-open.validating.webhook.admission.k8s.io/round_0_index_0"] == "gone.example.com"
    )
    assert not any(key.startswith("patch.webhook") for key in patched["annotations"])
    # The two delays make the request slow enough for its event to say where the time went.
    total, mutating, validating = (
        parse_duration(audit_notes[f"apiserver.latency.k8s.io/{layer}"])
        for layer in ("total", "mutating-webhook", "validating-webhook")
    )
    assert min(mutating, validating) >= 0.3
    assert total > max(mutating, validating)


def test_webhook_gets_custom_resource_in_rule_version(hooks: Hooks) -> None:
    schema = {
        "openAPIV3Schema": {
            "type": "object",
            "properties": {
                "spec": {
                    "type": "object",
                    "properties": {
                        "size": {"type": "integer"},
                        "color": {"type": "string", "default": "red"},
                    },
                }
            },
        }
    }
    crd = {
        "metadata": {"name": "gadgets.hooks.example.com"},
        "spec": {
            "group": "hooks.example.com",
            "names": {"plural": "gadgets", "kind": "Gadget", "singular": "gadget", "listKind": "GadgetList"},
            "scope": "Namespaced",
            "versions": [
                {"name": "v1", "served": True, "storage": True, "schema": schema},
                {"name": "v1beta1", "served": True, "storage": False, "schema": schema},
            ],
        },
    }
    crds_path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    assert hooks.admin.post(crds_path, crd).status == 201
    path = f"/apis/hooks.example.com/v1beta1/namespaces/{hooks.namespace}/gadgets"
    rule = {
        "operations": ["*"],
        "apiGroups": ["hooks.example.com"],
        "apiVersions": ["v1"],
        "resources": ["gadgets"],
    }
    patch = [
        {"op": "replace", "path": "/spec/size", "value": 2},
        {"op": "remove", "path": "/spec/color"},
        {"op": "add", "path": "/spec/unknown", "value": True},
    ]
    hooks.server.set_behavior("/custom", patch=patch)
    hooks.register("mutating", hooks.webhook_entry("/custom", rules=[rule]))
    eventually(lambda: hooks.admin.get(path).status == 200)
    response = hooks.admin.post(
        path, {**GADGET, "metadata": {"name": "g"}, "spec": {"size": 1, "color": "blue"}}
    )
    assert response.status == 201, response.body
    assert response.json["apiVersion"] == "hooks.example.com/v1beta1"
    # Pruned and defaulted by the schema, as if the client had sent it.
    assert response.json["spec"] == {"size": 2, "color": "red"}
    request = hooks.server.received_requests("/custom")[0]["body"]["request"]
    assert request["object"]["apiVersion"] == "hooks.example.com/v1"
    assert (request["kind"]["version"], request["requestKind"]["version"]) == ("v1", "v1beta1")
    hooks.server.set_behavior("/custom", patch=[{"op": "replace", "path": "/spec/size", "value": "big"}])
    response = hooks.admin.post(
        path, {**GADGET, "metadata": {"name": "h"}, "spec": {"size": 1, "color": "blue"}}
    )
    assert response.status == 422
    assert 'spec.size: Invalid value: "string"' in response.json["message"]
    assert hooks.admin.request("DELETE", f"{crds_path}/gadgets.hooks.example.com").status == 200


GADGET = {"apiVersion": "hooks.example.com/v1beta1", "kind": "Gadget"}
