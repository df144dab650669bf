"""Per-test CustomResourceDefinitions. Each test has an API group, which is deleted afterwards."""

from typing import Any

from tests.conformance.api import Api, Object
from tests.e2e.cluster import eventually

#: Anything goes.
FREE: Object = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}


def object_schema(**properties: Any) -> Object:
    """The schema of an object with these properties."""
    return {"type": "object", "properties": properties}


def crd_version(name: str = "v1", schema: Object = FREE, **fields: Any) -> Object:
    return {"name": name, "served": True, "storage": False, "schema": {"openAPIV3Schema": schema}, **fields}


class CrdFactory:
    """Creates CRDs in one API group."""

    def __init__(self, api: Api, group: str) -> None:
        self.api = api
        self.group = group
        self.label = {"group": group}

    def __call__(self, kind: str, *versions: Object, scope: str = "Namespaced", **spec: Any) -> Object:
        """Returns once the CRD is established and served. The first version is the storage version."""
        plural = f"{kind.lower()}s"
        names = {"plural": plural, "singular": kind.lower(), "kind": kind, "listKind": f"{kind}List"}
        versions = versions or (crd_version(),)
        body = {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{self.group}", "labels": self.label},
            "spec": {
                "group": self.group,
                "scope": scope,
                "names": names,
                "versions": [{**versions[0], "storage": True}, *versions[1:]],
                **spec,
            },
        }
        created: Object = self.api.make(body)
        self.wait_until_served(body)
        return created

    def wait_until_served(self, crd: Object) -> None:
        for served_version in crd["spec"]["versions"]:
            if served_version["served"]:
                url = f"/apis/{self.group}/{served_version['name']}/{crd['spec']['names']['plural']}"
                eventually(lambda url=url: self.api.request("GET", url).status == 200, what=url)
