"""Builds CAs, Nodes and datastore entries for tests of restores."""

from typing import Any

import msgspec

from kubeforge.backups import restored_objects


def fake_ca_pem(name: str) -> str:
    return f"-----BEGIN CERTIFICATE-----\n{name}\n-----END CERTIFICATE-----\n"


def stored_entry(path: str, **fields: Any) -> restored_objects.Entry:
    """An object as the API server stores it."""
    name = path.rpartition("/")[2]
    return f"/registry/{path}", msgspec.json.encode({"metadata": {"name": name}, **fields}) + b"\n"


def root_ca(name: str) -> restored_objects.Entry:
    return stored_entry("configmaps/kube-system/kube-root-ca.crt", data={"ca.crt": fake_ca_pem(name)})


def live_node(name: str, cidr: str) -> dict[str, Any]:
    metadata = {"name": name, "resourceVersion": "7", "labels": {"zone": "new"}}
    return {"metadata": metadata, "spec": {"podCIDR": cidr, "podCIDRs": [cidr]}, "status": {}}
