"""Built-in admission plugins, webhooks and policies. Each public function is a scenario."""

import base64
import json

from tests.parity.registry.objects import HELD, LABELS, container, pod, pvc, workload
from tests.parity.registry.session import Object, Session
from tests.parity.registry.webhook import RESPONSE
from tests.support.waiting import eventually

_DRY_PODS = "pods?dryRun=All"
_OWN_NAMESPACE = {"matchLabels": {"kubernetes.io/metadata.name": "NS"}}


def limit_ranges(api: Session) -> None:
    limits = [
        {
            "type": "Container",
            "max": {"cpu": "2"},
            "min": {"cpu": "100m"},
            "maxLimitRequestRatio": {"cpu": "3"},
        },
        {"type": "Pod", "max": {"cpu": "3"}},
        {"type": "PersistentVolumeClaim", "max": {"storage": "2Gi"}, "min": {"storage": "1Gi"}},
    ]
    api.given("limitranges", "a", spec={"limits": limits})
    api.wait_for("LimitRanger", "pods", spec=pod())
    sidecar = container("s") | {"restartPolicy": "Always"}
    for spec in (
        pod(),
        pod(container(requests={"cpu": "50m"})),
        pod(container(limits={"cpu": "2001m"})),
        pod(container(limits={"cpu": "1"}, requests={"cpu": "333m"})),
        pod(initContainers=[container("i")]),
        pod(initContainers=[sidecar]),
        pod(resources={"limits": {"cpu": "4"}, "requests": {"cpu": "4"}}),
    ):
        api.create(_DRY_PODS, "a", spec=spec)
    api.given("pods", "b", spec=pod())
    api.patch("pods/b/resize", spec=pod(container(limits={"cpu": "3"})))
    for size in ("1", "3Gi"):
        api.create("persistentvolumeclaims", "a", spec=pvc(size))


def mountable_secrets(api: Session) -> None:
    meta = {"annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}}
    fields = {"secrets": [{"name": "own"}], "imagePullSecrets": [{"name": "pull"}]}
    api.given("serviceaccounts", "a", meta, automountServiceAccountToken=False, **fields)
    reader = container("e") | {"envFrom": [{"secretRef": {"name": "other"}}]}
    for spec in (
        pod(volumes=[{"name": "v", "secret": {"secretName": "other"}}]),
        pod(initContainers=[reader]),
        pod(imagePullSecrets=[{"name": "other"}]),
        pod(),
    ):
        api.create("pods", "a", spec=spec | {"serviceAccountName": "a"})
    api.patch("pods/a/ephemeralcontainers", spec={"ephemeralContainers": [reader]})
    api.create("pods", "b", spec=pod(serviceAccountName="missing"))
    mirror = {"annotations": {"kubernetes.io/config.mirror": "x"}}
    api.create("pods", "b", mirror, spec=pod(reader, nodeName="n"))


def runtime_and_priority_classes(api: Session) -> None:
    scheduling = {"nodeSelector": LABELS, "tolerations": [{"key": "a", "operator": "Exists"}]}
    api.given("runtimeclasses", "NS", handler="h", overhead={"podFixed": {"cpu": "1"}}, scheduling=scheduling)
    api.given("priorityclasses", "NS", value=5, preemptionPolicy="Never")
    api.wait_for("Never", "pods", spec=pod(priorityClassName="NS"))
    for fields in (
        {"runtimeClassName": "NS", "tolerations": [{"key": "a", "value": "covered"}]},
        {"runtimeClassName": "NS", "nodeSelector": {"app": "b"}},
        {"runtimeClassName": "NS", "overhead": {"cpu": "2"}},
        {"runtimeClassName": "missing"},
        {"overhead": {"cpu": "1"}},
        {"priorityClassName": "NS", "priority": 6},
        {"priorityClassName": "NS", "preemptionPolicy": "PreemptLowerPriority"},
        {"priorityClassName": "missing"},
    ):
        api.create(_DRY_PODS, "a", spec=pod(**fields))


def volume_expansion(api: Session) -> None:
    api.given("storageclasses", "NS", provisioner="example.com/a")
    api.given("persistentvolumeclaims", "a", spec=pvc("1Gi", storageClassName="NS"))
    api.patch("persistentvolumeclaims/a", spec=pvc("2Gi"))
    api.patch("persistentvolumeclaims/a/status", status={"phase": "Bound", "capacity": {"storage": "1Gi"}})
    api.patch("persistentvolumeclaims/a", spec=pvc("2Gi"))
    api.patch("persistentvolumeclaims/a", spec=pvc(str(2**30)))


def pod_security(api: Session) -> None:
    prefix = "pod-security.kubernetes.io/"
    for name in ("a", "b"):
        api.given("pods", name, spec=pod(hostPID=True))
    for level in ("unknown", "baseline"):
        api.patch("namespaces/NS", metadata={"labels": {f"{prefix}enforce": level}})
    api.wait_for("violates", "pods", spec=pod(hostPID=True))
    api.patch("pods/a", metadata={"labels": LABELS})
    api.patch("pods/a", spec=pod(container() | {"image": "j"}))
    api.patch("pods/a/ephemeralcontainers", spec={"ephemeralContainers": [container("e")]})
    api.create("deployments", "a", spec=workload(pod(hostPID=True)))


def _webhook(api: Session, kind: str, resource: str, **fields: object) -> None:
    rule = {"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource]}
    webhook = {
        "name": "a.example.com",
        "clientConfig": api.webhook_config,
        "rules": [rule],
        "namespaceSelector": _OWN_NAMESPACE,
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    api.given(f"{kind}webhookconfigurations", "NS", webhooks=[webhook | fields])


def _scripted(**response: object) -> Object:
    return {"annotations": {RESPONSE: json.dumps(response)}}


def _send_scripted_responses(api: Session, failure_policy: str) -> None:
    _webhook(api, "mutating", "configmaps", failurePolicy=failure_policy)
    api.wait_for("denied", "configmaps", _scripted(allowed=False))
    patches = (
        '[{"op":"add","path":"/data","value":{"a":"b"}}]',
        '[{"op":"add","path":"/unknown","value":1}]',
        '[{"op":"remove","path":"/data/missing"}]',
        '[{"op":"add","path":"/data","value":1}]',
        *("null", "[]", "{}", "[1]", "[{", "[{}]"),
    )
    for response in (
        *({"patchType": "JSONPatch", "patch": base64.b64encode(text.encode()).decode()} for text in patches),
        {"patchType": "JSONPatch"},
        {"warnings": ["first", "first", "second"]},
        {"allowed": False, "status": {"code": 200, "reason": "Why"}},
        {"allowed": False, "status": {"code": 409, "message": "busy"}, "warnings": ["still shown"]},
    ):
        api.create("configmaps?dryRun=All", "a", _scripted(**response))


def webhook_that_fails_closed(api: Session) -> None:
    _send_scripted_responses(api, "Fail")


def webhook_that_fails_open(api: Session) -> None:
    _send_scripted_responses(api, "Ignore")


def repeated_deletion(api: Session) -> None:
    for name, spec in (("graceful", pod(nodeName="n")), ("held", pod())):
        api.given("pods", name, HELD | _scripted(allowed=False), spec=spec)
        api.delete(f"pods/{name}")
    _webhook(api, "validating", "pods")
    api.wait_for("denied", "pods", _scripted(allowed=False), spec=pod())
    api.delete("pods/graceful")
    api.delete("pods/graceful", gracePeriodSeconds=1)
    api.delete("pods/held")


def validating_policy(api: Session) -> None:
    rule = {
        "operations": ["*"],
        "apiGroups": [""],
        "apiVersions": ["v1"],
        "resources": ["secrets", "namespaces"],
    }
    spec = {
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConstraints": {"resourceRules": [rule], "namespaceSelector": _OWN_NAMESPACE},
        "matchConditions": [{"name": "labeled", "expression": "has(object.metadata.labels)"}],
        "validations": [
            {"expression": "object.metadata.labels.app != params.data.app", "reason": "Forbidden"},
            {"expression": "object.metadata.name != 'b'", "messageExpression": "' not ' + request.namespace"},
        ],
    }
    api.given("configmaps", "limits", data=LABELS)
    api.given("validatingadmissionpolicies", "NS", spec=spec)
    reference = {"name": "limits", "parameterNotFoundAction": "Deny"}
    binding = {"policyName": "NS", "validationActions": ["Deny"], "paramRef": reference}
    api.given("validatingadmissionpolicybindings", "NS", spec=binding)
    api.wait_for("failed expression", "secrets", {"labels": LABELS})
    for name, labels in (("a", LABELS), ("a", {"other": "x"}), ("b", {"app": "b"}), ("c", {"app": "b"})):
        api.create("secrets", name, {"labels": labels})
    for labels in (LABELS, {"app": "b"}):
        api.patch("namespaces/NS", metadata={"labels": labels})
    api.delete("secrets/c")


def policy_on_scale(api: Session) -> None:
    rule = {"operations": ["*"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["*/scale"]}
    message = "object.status.?selector.orValue('none') + ' ' + string(has(object.metadata.labels))"
    spec = {
        "matchConstraints": {"resourceRules": [rule], "namespaceSelector": _OWN_NAMESPACE},
        "validations": [{"expression": "false", "messageExpression": message}],
    }
    api.given("deployments", "a", spec=workload())
    api.given("validatingadmissionpolicies", "NS", spec=spec)
    binding = {"policyName": "NS", "validationActions": ["Deny"]}
    api.given("validatingadmissionpolicybindings", "NS", spec=binding)
    eventually(lambda: api.request("PATCH", "deployments/a/scale?dryRun=All", {}).is_error, "the policy", 60)
    for fields in ({}, {"status": {"replicas": 7, "selector": "app=other"}}):
        api.replace("deployments/a/scale", {"labels": LABELS}, spec={"replicas": 2}, **fields)
