"""The key prefix of each resource in the datastore, below ``/registry/``.

Source: kubernetes pkg/kubeapiserver/default_storage_factory_builder.go.
"""

from typing import Final

_IRREGULAR: Final = {
    "apiservices": "apiregistration.k8s.io/apiservices",
    "customresourcedefinitions": "apiextensions.k8s.io/customresourcedefinitions",
    "endpoints": "services/endpoints",
    "ingresses": "ingress",
    "nodes": "minions",
    "replicationcontrollers": "controllers",
    "services": "services/specs",
}


def storage_prefix(resource: str) -> str:
    """Returns the prefix of a built-in resource that is stored. For most, it is the resource's name."""
    return _IRREGULAR.get(resource, resource)
