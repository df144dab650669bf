"""Pod-level resources are completed from the containers' resources after admission."""

import time

import pytest

from control_plane.api import pod_defaults
from control_plane.apiserver.admission.quota import usage
from control_plane.apiserver.registry.strategies import pods
from control_plane.apiserver.registry.validation import resources as resource_validation
from control_plane.scheduler import requests

ONE = {"cpu": "1", "memory": "1Gi"}
PAGES = {"hugepages-2Mi": "4Mi"}


def decoded_pod(resources, *containers):
    pod = {"metadata": {}, "spec": {"resources": resources, "containers": list(map(container, containers))}}
    pod_defaults.default_pod(pod)
    return pod


def container(resources):
    return {"name": "c", "resources": resources}


@pytest.mark.parametrize(
    ("own", "containers", "completed"),
    [
        pytest.param({"requests": ONE}, [{"limits": ONE}], {"requests": ONE, "limits": ONE}, id="limits"),
        pytest.param({"requests": ONE}, [{"limits": ONE}, {}], {"requests": ONE}, id="unlimited-container"),
        pytest.param({"requests": {"cpu": "1"}}, [{"requests": ONE}], {"requests": ONE}, id="requests"),
        pytest.param({"limits": ONE}, [{}], {"requests": ONE, "limits": ONE}, id="requests-from-limits"),
        pytest.param(
            {"requests": {"cpu": "3"}},
            [{"limits": {"cpu": "1"}}, {"limits": {"cpu": "1"}}],
            {"requests": {"cpu": "3"}, "limits": {"cpu": "3"}},
            id="request-above-the-containers-limits",
        ),
        pytest.param(
            {"limits": ONE},
            [{"limits": PAGES}, {}],
            {"requests": ONE | PAGES, "limits": ONE | PAGES},
            id="huge-pages",
        ),
        pytest.param({}, [{"limits": ONE}], {}, id="empty"),
    ],
)
def test_pod_level_resources_are_completed_on_create(own, containers, completed):
    pod = decoded_pod(own, *containers)
    pods.prepare_create(None, pod)
    assert pod["spec"]["resources"] == completed


def test_pod_level_requests_follow_what_admission_gave_the_containers():
    pod = decoded_pod({"limits": {"cpu": "4"}}, {})
    pod["spec"]["containers"][0]["resources"] = {"requests": {"cpu": "100m"}}
    pods.prepare_create(None, pod)
    assert pod["spec"]["resources"]["requests"] == {"cpu": "100m"}


def test_qos_class_counts_defaulted_pod_level_limits():
    pod = decoded_pod({"requests": ONE}, {"limits": ONE})
    pods.prepare_create(None, pod)
    assert pod["status"]["qosClass"] == "Guaranteed"


def test_update_without_pod_level_resources_keeps_them_as_stored():
    new = {"spec": {"containers": [container({"limits": ONE})]}}
    pods.prepare_update(None, new, {"spec": {**new["spec"], "resources": {"requests": ONE}}})
    assert new["spec"]["resources"] == {"requests": ONE}


@pytest.mark.parametrize(
    "aggregate",
    [
        lambda spec: pod_defaults.default_pod_level_resources(spec) or spec["resources"]["requests"],
        lambda spec: resource_validation.aggregate_container_resources(spec, "requests"),
        lambda spec: usage.pod_resources(spec, "requests", {}),
        lambda spec: {"memory": str(requests.pod_requests(spec)["memory"])},
    ],
    ids=["defaults", "validation", "quota", "scheduler"],
)
def test_many_sidecars_and_resources_are_summed_in_linear_time(aggregate):
    count = 5001
    items = [container({"requests": {"memory": "1", f"example.com/r{index}": "1"}}) for index in range(count)]
    spec = {
        "resources": {"requests": {"cpu": "1"}},
        "containers": items,
        "initContainers": [*({**item, "restartPolicy": "Always"} for item in items), *items],
    }
    started_at = time.process_time()
    assert aggregate(spec)["memory"] == str(2 * count)
    assert time.process_time() - started_at < 3
