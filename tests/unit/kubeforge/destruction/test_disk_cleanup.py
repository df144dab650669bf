"""Which pods `kubeforge down` deletes to release their disks."""

import asyncio
from types import SimpleNamespace

from control_plane.api.resources import PODS
from kubeforge.destruction import disk_cleanup


def test_pods_with_generic_ephemeral_volumes_are_deleted():
    claim = {"metadata": {"namespace": "shop", "name": "web-data", "uid": "1"}}
    sources = {
        "web": {"ephemeral": {"volumeClaimTemplate": {}}},
        "other": {"ephemeral": {"volumeClaimTemplate": {}}},
        "reader": {"persistentVolumeClaim": {"claimName": "web-data"}},
        "cache": {"emptyDir": {}},
    }
    pods = [
        {"metadata": {"namespace": "shop", "name": name}, "spec": {"volumes": [{"name": "data", **source}]}}
        for name, source in sources.items()
    ]
    deleted = []

    class Api:
        async def list(self, resource):
            return SimpleNamespace(items=pods if resource == PODS else [claim])

        async def delete(self, resource, name, namespace):
            deleted.append(name)

    asyncio.run(disk_cleanup._delete_pvcs_and_pods(Api(), [{"spec": {"claimRef": claim["metadata"]}}]))
    assert deleted == ["web-data", "web", "reader"]
