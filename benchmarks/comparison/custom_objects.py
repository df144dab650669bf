"""Custom resources for `writes.py`: an operator's large resource, and the Gateway API's HTTPRoute."""

import itertools
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from kubeforge.objects.gateway_api import crds
from tests.support import dataset
from tests.support.dataset import Object

STACK_BYTES = 37_000
_GROUP = "platform.example.com"
_NAME = {"type": "string", "maxLength": 63, "pattern": "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"}
_QUANTITY = {"x-kubernetes-int-or-string": True, "pattern": r"^[0-9]+(\.[0-9]+)?(m|[KMGT]i?)?$"}
_PORT = {"type": "integer", "format": "int32", "minimum": 1, "maximum": 65535}
#: The schemas of the fields with these names, wherever they are in a pod's spec.
_FIELDS = {
    "cpu": _QUANTITY,
    "memory": _QUANTITY,
    "port": _PORT,
    "containerPort": _PORT,
    "protocol": {"type": "string", "enum": ["TCP", "UDP", "SCTP"], "default": "TCP"},
}
_RULES = {"env": "has(self.value) != has(self.valueFrom)", "containers": "!self.image.endsWith(':latest')"}


def _object(**properties: Object) -> Object:
    return {"type": "object", "properties": properties}


def _list_map(item: Object, key: str = "name") -> Object:
    return {
        "type": "array",
        "maxItems": 32,
        "items": {**item, "required": [key]},
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": [key],
    }


def _rule(expression: str) -> Object:
    return {"x-kubernetes-validations": [{"rule": expression}]}


def _schema_of(examples: Sequence[Any], name: str = "") -> Object:
    """Returns a schema that has every field of the examples, so that nothing is pruned from them."""
    if name in _FIELDS:
        return _FIELDS[name]
    if isinstance(examples[0], dict):
        keys = dict.fromkeys(itertools.chain(*examples))
        fields = {key: _schema_of([item[key] for item in examples if key in item], key) for key in keys}
        return _object(**fields) | (_rule(_RULES[name]) if name in _RULES else {})
    if isinstance(examples[0], list):
        item = _schema_of(list(itertools.chain(*examples)), name)
        return _list_map(item) if item["type"] == "object" else {"type": "array", "items": item}
    if isinstance(examples[0], str):
        return {"type": "string", "maxLength": 253}
    return {"type": "boolean" if isinstance(examples[0], bool) else "integer"}


def stack_crd() -> Object:
    """Returns a CRD with pod templates, defaults, patterns, list maps, CEL rules and many optional fields."""
    component = _object(
        name=_NAME,
        replicas={"type": "integer", "minimum": 0},
        minReplicas={"type": "integer", "default": 1},
        strategy={"type": "string", "enum": ["Recreate", "RollingUpdate"], "default": "RollingUpdate"},
        template=_schema_of([pod["spec"] for pod in dataset.Dataset(scale=0.01).pods()]),
    )
    condition = _object(
        type={"type": "string"},
        status={"type": "string", "enum": ["True", "False", "Unknown"]},
        reason={"type": "string", "pattern": "^[A-Za-z]+$"},
        lastTransitionTime={"type": "string", "format": "date-time"},
    )
    crd = next(dataset.Dataset().crds())
    crd["metadata"]["name"] = f"stacks.{_GROUP}"
    crd["spec"] |= {"group": _GROUP, "names": {"kind": "Stack", "plural": "stacks"}}
    fields = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]
    fields["spec"]["properties"] |= {
        "release": _NAME | _rule("self == oldSelf"),
        "components": _list_map(component | _rule("self.replicas >= self.minReplicas")),
    }
    fields["status"]["properties"] |= {
        "observedGeneration": {"type": "integer"},
        "conditions": _list_map(condition, "type"),
    }
    return crd


def stacks(namespace: str) -> Iterator[Object]:
    """Yields different objects of `stack_crd`, each of about `STACK_BYTES` in JSON."""
    pods = dataset.Dataset().pods()
    for number in itertools.count():
        components: list[Object] = []
        stack = {
            "apiVersion": f"{_GROUP}/v1",
            "kind": "Stack",
            "metadata": {"name": f"stack-{number}", "namespace": namespace},
            "spec": {"release": f"release-{number}", "components": components},
        }
        while len(msgspec.json.encode(stack)) < STACK_BYTES - 1000:  # The last component adds about 2 kB.
            spec = next(pods)["spec"]
            components.append({"name": spec["containers"][0]["name"], "replicas": 2, "template": spec})
        yield stack


def stack_status(stack: Object) -> Object:
    condition = {"status": "True", "reason": "Reconciled", "lastTransitionTime": "2026-01-15T08:30:00Z"}
    return {
        "phase": "Ready",
        "observedGeneration": stack["metadata"]["generation"],
        "conditions": [{"type": name, **condition} for name in ("Available", "Progressing", "Ready")],
    }


def http_route_crd() -> Object:
    """Returns the CRD that `kubeforge up` installs."""
    return next(crd for crd in crds.build_crds() if crd["spec"]["names"]["kind"] == "HTTPRoute")


def http_route(namespace: str, number: int) -> Object:
    """Returns a route with four rules, each with a match, two filters and two backends."""
    app = f"shop-{number}"

    def rule(part: str) -> Object:
        rewrite = {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}}
        modifier = {"set": [{"name": "X-Service", "value": f"{app}-{part}"}], "remove": ["X-Debug"]}
        match = {
            "path": {"type": "PathPrefix", "value": f"/{app}/{part}"},
            "headers": [{"name": "X-Tenant", "value": app}],
        }
        return {
            "matches": [match],
            "filters": [
                {"type": "RequestHeaderModifier", "requestHeaderModifier": modifier},
                {"type": "URLRewrite", "urlRewrite": rewrite},
            ],
            "backendRefs": [
                {"name": f"{app}-{part}", "port": 8080, "weight": 90},
                {"name": f"{app}-{part}-canary", "port": 8080, "weight": 10},
            ],
            "timeouts": {"request": "30s", "backendRequest": "10s"},
        }

    return {
        "apiVersion": "gateway.networking.k8s.io/v1",
        "kind": "HTTPRoute",
        "metadata": {"name": app, "namespace": namespace},
        "spec": {
            "parentRefs": [{"name": "public", "sectionName": "https"}],
            "hostnames": [f"{app}.example.com"],
            "rules": [rule(part) for part in ("api", "cart", "media", "search")],
        },
    }
