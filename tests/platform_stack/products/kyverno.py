"""Kyverno validates, mutates and generates objects, only in the namespaces that its policies select."""

import functools
import json

from tests.e2e.cluster import Object, container, eventually, pod
from tests.platform_stack.products import support
from tests.platform_stack.products.support import SECONDS, resource
from tests.platform_stack.stack import Stack

API = "policies.kyverno.io/v1"
LABEL = "example.com/tenant"
MESSAGE = "Every pod needs the label team."


def addons(stack: Stack) -> list[Object]:
    chart = stack.chart("kyverno", repository="https://kyverno.github.io/kyverno", version="3.9.0")
    chart["values"] = {
        "cleanupController": {"enabled": False},
        "reportsController": {"enabled": False},
        "crds": {"migration": {"enabled": False}},
    }
    return [{"name": "kyverno", "namespace": "kyverno", "chart": chart, "timeout": support.TIMEOUT}]


def use(stack: Stack) -> None:
    """Adds a tenant with its own policies, and checks the policies of all tenants."""
    tenant = f"tenant-{stack.round}"
    tenants: list[str] = stack.memory.setdefault("kyverno", [])
    tenants.append(tenant)
    support.create_namespace(stack, tenant, {LABEL: tenant})
    policies = _policies(tenant)
    support.wait_for_webhook(stack, policies[0], namespace=tenant)
    stack.cluster.apply(*policies, namespace=tenant)
    for name in tenants:
        _check_admission(stack, name)
    assert support.dry_run(stack, _pod({}), namespace="default").returncode == 0, (
        "other namespaces are affected"
    )

    eventually(
        lambda: support.status(stack, "generatingpolicy", tenant, namespace=tenant).get(
            "conditionStatus", {}
        ),
        lambda status: any(
            (condition["type"], condition["status"]) == ("WebhookConfigured", "True")
            for condition in status.get("conditions", [])
        ),
        seconds=SECONDS,
        what="the webhook of the GeneratingPolicy",
    )
    trigger = f"account-{stack.round}"
    for name in tenants:
        stack.cluster.apply(resource("v1", "ServiceAccount", trigger), namespace=name)
        generated = eventually(
            functools.partial(support.find, stack, "configmap", trigger, namespace=name),
            seconds=SECONDS,
            what=f"the generated ConfigMap in {name}",
        )
        assert generated["data"] == {"tenant": name}


def _check_admission(stack: Stack, tenant: str) -> None:
    eventually(
        lambda: support.dry_run(stack, _pod({}), namespace=tenant).stderr,
        lambda error: "denied the request" in error and MESSAGE in error,
        seconds=SECONDS,
        what=f"the rejection of a pod without a team in {tenant}",
    )
    eventually(
        lambda: support.dry_run(stack, _pod({"team": "web"}), namespace=tenant),
        lambda result: (
            result.returncode == 0
            and json.loads(result.stdout)["metadata"]["labels"] == {"team": "web", "billing": tenant}
        ),
        seconds=SECONDS,
        what=f"the added label of a pod in {tenant}",
    )


def _pod(labels: dict[str, str]) -> Object:
    return pod("sample", container("true", securityContext=support.RESTRICTED), labels=labels)


def _policies(tenant: str) -> list[Object]:
    def policy(kind: str, plural: str, **spec: object) -> Object:
        rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [plural]}
        match = {"resourceRules": [rule], "namespaceSelector": {"matchLabels": {LABEL: tenant}}}
        return resource(API, kind, tenant, spec={"matchConstraints": match, **spec})

    has_team = "has(object.metadata.labels) && 'team' in object.metadata.labels"
    add_label = f"Object{{metadata: Object.metadata{{labels: {{'billing': '{tenant}'}}}}}}"
    config_map = """{
        'apiVersion': dyn('v1'),
        'kind': dyn('ConfigMap'),
        'metadata': dyn({'name': string(object.metadata.name)}),
        'data': dyn({'tenant': string(object.metadata.namespace)})
    }"""
    return [
        policy(
            "ValidatingPolicy",
            "pods",
            validationActions=["Deny"],
            validations=[{"expression": has_team, "message": MESSAGE}],
        ),
        policy(
            "MutatingPolicy",
            "pods",
            mutations=[{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": add_label}}],
        ),
        policy(
            "GeneratingPolicy",
            "serviceaccounts",
            generate=[{"expression": f"generator.apply('{tenant}', [{config_map}])"}],
        ),
    ]
