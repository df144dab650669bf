"""One node does not decide what the autoscaler expects of new machines."""

import pytest

from control_plane.services.cluster_autoscaler import templates
from control_plane.services.cluster_autoscaler.messages import Pool

USUAL = {"cpu": "4", "memory": "8Gi"}


def node(name, arch="amd64", **status):
    metadata = {"name": name, "labels": {"kubernetes.io/arch": arch}}
    return {"metadata": metadata, "status": {"conditions": [{"type": "Ready", "status": "True"}], **status}}


@pytest.mark.parametrize(
    "status",
    [
        {},
        {"allocatable": {"cpu": "1m", "memory": "1"}},
        {"allocatable": {"cpu": "900", "example.com/gpu": "8"}},
    ],
)
def test_new_machines_are_expected_to_be_like_most_of_their_pool(status):
    nodes = [node("a", "s390x", **status), node("b", allocatable=USUAL), node("c", allocatable=USUAL)]
    pool = Pool(name="pool", min=0, max=9, nodes=("a", "b", "c"))
    assert templates.find_node_template(pool, nodes) == (USUAL, nodes[1])
