"""Reads aggregated discovery."""

import json
from typing import Any

from tests.conformance.api import Api

AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"


def aggregated_discovery(api: Api, path: str = "/apis") -> dict[str, Any]:
    """Resources by group and version, from the aggregated discovery document."""
    response = api.request("GET", path, headers={"Accept": f"{AGGREGATED},application/json"})
    assert response.headers["Content-Type"] == AGGREGATED
    document = json.loads(response.data)
    assert (document["apiVersion"], document["kind"]) == ("apidiscovery.k8s.io/v2", "APIGroupDiscoveryList")
    return {
        f"{group['metadata'].get('name', '')}/{version['version']}": {
            resource["resource"]: resource for resource in version["resources"]
        }
        for group in document["items"]
        for version in group["versions"]
    }
