"""An operator: each Site gets a Deployment and a Service with the same name.

Run it with `kopf run sites.py`.
"""

from typing import Any

import kopf
import kubernetes

SITES = ("example.com", "v1", "sites")


def parts(name: str, spec: Any) -> list[dict[str, Any]]:
    """The objects that make up a Site."""
    labels = {"site": name}
    container = {"name": "site", "image": spec["image"], "ports": [{"containerPort": 80}]}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [container]}}
    return [
        {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": name},
            "spec": {
                "replicas": spec["replicas"],
                "selector": {"matchLabels": labels},
                "template": template,
            },
        },
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": name},
            "spec": {"selector": labels, "ports": [{"port": 80}]},
        },
    ]


@kopf.on.create(*SITES, backoff=0.2)
@kopf.on.update(*SITES, field="spec", backoff=0.2)
def apply(name: str, namespace: str, spec: Any, **_: Any) -> None:
    """Retried after `backoff` seconds on any error, which is safe because applying is idempotent."""
    with kubernetes.client.ApiClient() as client:
        api = kubernetes.dynamic.DynamicClient(client)
        for part in parts(name, spec):
            kopf.adopt(part)  # deleted together with its Site
            resource = api.resources.get(api_version=part["apiVersion"], kind=part["kind"])
            resource.server_side_apply(part, name, namespace, field_manager="sites", force_conflicts=True)
