"""Pods' PVCs, as the API server reports them."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from control_plane.node.kubelet.pods.references import References
from control_plane.node.kubelet.volumes.payload import VolumeError

POD = {"metadata": {"name": "p", "namespace": "ns", "uid": "u"}}


def references(**metadata: Any) -> References:
    claim = {
        "metadata": {"uid": "c-1", **metadata},
        "spec": {"volumeName": "v"},
        "status": {"phase": "Bound"},
    }

    async def get(resource: Any, name: str, namespace: str = "") -> dict[str, Any]:
        return claim if namespace else {"metadata": {"name": name}, "spec": {"claimRef": {"uid": "c-1"}}}

    return References(cast(Any, SimpleNamespace(get=get)), None, None)


async def test_terminating_pvc_is_usable_only_with_protection_finalizer() -> None:
    """The PVC remains while a pod uses it. Without the finalizer, the volume may vanish at any time."""
    protected = references(deletionTimestamp="now", finalizers=["kubernetes.io/pvc-protection"])
    assert (await protected.claim(POD, "c"))[1]["metadata"] == {"name": "v"}
    with pytest.raises(VolumeError, match="PVC is being deleted"):
        await references(deletionTimestamp="now", finalizers=["a/b"]).claim(POD, "c")


async def test_pv_that_is_bound_to_another_pvc_is_not_mounted() -> None:
    with pytest.raises(VolumeError, match=r"ClaimRef\.UID c-1 does not point to claim\.UID c-2"):
        await references(uid="c-2").claim(POD, "c")
