"""Which built-in objects are pruned, and in which order."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.resources import CONFIG_MAPS
from control_plane.client.rest import ObjectList
from kubeforge.objects import applying, manifests, pruning
from kubeforge.objects.labeled import LabeledObjects

LABEL = {"f:metadata": {"f:labels": {f"f:{manifests.MANAGED_BY_LABEL[0]}": {}}}}


class Server:
    """Has one ConfigMap with the owner label. Lists of other kinds fail with `code`."""

    def __init__(self, obj, code=404):
        self.obj, self.code = obj, code

    async def list(self, resource, namespace, label_selector):
        assert label_selector == "=".join(manifests.MANAGED_BY_LABEL)
        if (resource.resource, namespace) != (CONFIG_MAPS.resource, "kube-public"):
            raise StatusError(self.code, "NotFound" if self.code == 404 else "", "failed")
        return ObjectList([self.obj], "1")


def config_map(manager=applying.BUILTIN_MANAGER, fields=LABEL, **metadata):
    entry = {"manager": manager, "operation": "Apply", "fieldsV1": fields}
    metadata |= {"name": "a", "namespace": "kube-public", "managedFields": [entry]}
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}


@pytest.mark.parametrize(
    ("obj", "desired", "is_pruned"),
    [
        (config_map(), [], True),
        (config_map(), [config_map()], False),
        (config_map(manager="kubectl"), [], False),
        (config_map(fields={"f:data": {}}), [], False),
        (config_map(deletionTimestamp="2026-01-01T00:00:00Z"), [], False),
    ],
)
async def test_only_unwanted_objects_that_kubeforge_labeled_are_pruned(obj, desired, is_pruned):
    assert await pruning.unwanted_objects(LabeledObjects(Server(obj)), desired) == [obj] * is_pruned


async def test_failed_list_stops_pruning():
    with pytest.raises(StatusError):
        await pruning.unwanted_objects(LabeledObjects(Server(config_map(), 500)), [])


def test_endpoints_are_deleted_first_and_policies_last():
    objects = [{"kind": kind} for kind in ("Endpoints", "Service", "ValidatingAdmissionPolicy")]
    assert sorted(reversed(objects), key=pruning.deletion_rank) == objects
