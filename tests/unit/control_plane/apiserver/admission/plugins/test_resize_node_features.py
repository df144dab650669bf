"""Resizes that need a feature which the pod's node has to declare."""

from typing import Any

import pytest

from control_plane.apiserver.admission.plugins import pod_resize

MORE = {"requests": {"cpu": "2"}}


def pod(resources: Any = None, init: Any = None, main: Any = None, **first: Any) -> dict[str, Any]:
    spec = {
        "containers": [{"name": "c", "resources": main or {}}],
        "initContainers": [{"name": "i", "resources": init or {}, **first}],
    }
    return {
        "spec": {**spec, "resources": resources} if resources else spec,
        "status": {"qosClass": "Guaranteed"},
    }


@pytest.mark.parametrize(
    ("old", "new", "needed"),
    [
        pytest.param(pod(), pod(main=MORE), [], id="containers-of-any-class"),
        pytest.param(pod(), pod(resources=MORE), ["InPlacePodLevelResourcesVerticalScaling"], id="pod-level"),
        pytest.param(
            pod(), pod(init=MORE), ["InPlacePodVerticalScalingInitContainers"], id="init-containers"
        ),
        pytest.param(
            pod(restartPolicy="Always"), pod(init=MORE, restartPolicy="Always"), [], id="but-not-sidecars"
        ),
    ],
)
def test_pod_resize_requires_declared_node_features(old: Any, new: Any, needed: list[str]) -> None:
    assert pod_resize.required_node_features(old, new) == needed
