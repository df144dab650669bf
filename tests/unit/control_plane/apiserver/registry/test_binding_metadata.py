"""A Binding gives a pod no label or annotation that an update could not."""

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.registry.subresources import pods

POD = {
    "metadata": {"name": "p", "annotations": {"old": "x" * 200_000}},
    "spec": {"containers": [{"name": "c"}]},
}


def bind(**metadata):
    binding = {"metadata": metadata, "target": {"name": "n1"}}
    pods._check_binding(binding, "p")
    return pods.assign_pod_to_node(POD, binding, "2027-01-10T00:00:00Z")


@pytest.mark.parametrize(
    ("metadata", "code", "text"),
    [
        ({"labels": {"bad key!": "x"}}, 500, "metadata.labels: Invalid value"),
        ({"annotations": {"bad key!": "x"}}, 500, "metadata.annotations: Invalid value"),
        ({"annotations": {"new": "x" * 100_000}}, 422, "metadata.annotations: Too long"),
        ({"annotations": {"kubernetes.io/config.mirror": "x"}}, 422, "may not add mirror pod annotation"),
        (
            {"annotations": {"container.apparmor.security.beta.kubernetes.io/c": "unconfined"}},
            422,
            "may not add",
        ),
    ],
)
def test_invalid_metadata_is_rejected(metadata, code, text):
    with pytest.raises(StatusError, match=text) as raised:
        bind(**metadata)
    assert raised.value.code == code


def test_valid_metadata_is_added():
    metadata = bind(labels={"zone": "a"}, annotations={"new": "x"})["metadata"]
    assert (metadata["labels"], list(metadata["annotations"])) == ({"zone": "a"}, ["old", "new"])
