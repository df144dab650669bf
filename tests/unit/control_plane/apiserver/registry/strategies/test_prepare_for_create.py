"""What the server adds to an object before it is stored, and what it leaves to the client."""

import copy
from typing import Any

import pytest

from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.request import RequestContext, RequestInfo, UserInfo
from tests.unit.control_plane.apiserver.registry.good_objects import strategy_of, valid_object

_GENERATION = "deprecated.daemonset.template.generation"
_CONTEXT = RequestContext(
    info=RequestInfo(is_resource_request=True, path="/", verb="create"), user=UserInfo("alice", groups=())
)


def prepared_for_create(kind: str, changes: dict[str, Any] | None = None) -> Object:
    """The object as it is stored after a create."""
    obj = valid_object(kind, changes)
    strategy = strategy_of(kind)
    strategy.default(obj)
    obj["metadata"]["uid"] = "u"
    for prepare in strategy.prepare_create:
        prepare(_CONTEXT, obj)
    return obj


def prepared_for_update(kind: str, new: Object, old: Object, *, status: bool = False) -> Object:
    """The object as it is stored after an update of ``old``."""
    strategy = strategy_of(kind)
    new, before = copy.deepcopy(new), copy.deepcopy(old)
    strategy.default(new)
    for prepare in strategy.prepare_status if status else strategy.prepare_update:
        prepare(_CONTEXT, new, old)
    assert old == before, "an update leaves the old object alone"
    return new


def test_host_network_defaults_host_ports_in_pods_but_not_templates() -> None:
    spec = {"hostNetwork": True, "containers": [{"name": "c", "ports": [{"containerPort": 80}]}]}
    pod = prepared_for_create("pods", {"spec": copy.deepcopy(spec)})
    assert pod["spec"]["containers"][0]["ports"][0]["hostPort"] == 80
    deployment = prepared_for_create("deployments.apps", {"spec.template.spec": copy.deepcopy(spec)})
    port = deployment["spec"]["template"]["spec"]["containers"][0]["ports"][0]
    assert port == {"containerPort": 80, "protocol": "TCP"}


_DEFAULT, _OWN = {"type": "RuntimeDefault"}, {"type": "Localhost", "localhostProfile": "p"}


@pytest.mark.parametrize(
    ("value", "of_pod", "own", "wanted", "warned"),
    [
        pytest.param("localhost/p", None, None, _OWN, True, id="becomes-a-field"),
        pytest.param("localhost/p", _DEFAULT, None, _OWN, True, id="other-than-the-pods"),
        pytest.param("runtime/default", _DEFAULT, None, None, False, id="the-pods"),
        pytest.param("localhost/", _DEFAULT, None, None, True, id="no-valid-profile"),
        pytest.param("runtime/default", None, _DEFAULT, _DEFAULT, False, id="both"),
    ],
)
def test_apparmor_annotation_is_converted_to_field_with_warning(
    value: str, of_pod: Any, own: Any, wanted: Any, warned: bool
) -> None:
    key = "container.apparmor.security.beta.kubernetes.io/c"
    spec = {
        "securityContext": {"appArmorProfile": of_pod} if of_pod else {},
        "containers": [{"name": "c", "securityContext": {"appArmorProfile": own} if own else None}],
    }
    _CONTEXT.warnings.clear()
    pod = prepared_for_create("pods", {"metadata.annotations": {key: value}, "spec": spec})
    assert (pod["spec"]["containers"][0].get("securityContext") or {}).get("appArmorProfile") == wanted
    assert pod["metadata"]["annotations"] == {key: value}
    text = f'metadata.annotations[{key}]: deprecated since v1.30; use the "appArmorProfile" field instead'
    assert _CONTEXT.warnings == ([text] if warned else [])


def test_node_pod_cidr_overrides_conflicting_pod_cidrs() -> None:
    spec = {"podCIDR": "10.1.0.0/24", "podCIDRs": ["10.2.0.0/24", "fd00::/64"], "configSource": {}}
    assert prepared_for_create("nodes", {"spec": spec})["spec"] == {
        "podCIDR": "10.1.0.0/24",
        "podCIDRs": ["10.1.0.0/24"],
    }


def test_service_account_keeps_only_secret_names() -> None:
    secrets = [{"kind": "Secret", "name": "a", "uid": "u"}, {"namespace": "other"}]
    assert prepared_for_create("serviceaccounts", {"secrets": secrets})["secrets"] == [{"name": "a"}, {}]


def test_unnamed_limit_range_gets_generated_name() -> None:
    assert prepared_for_create("limitranges", {"metadata": {"namespace": "shop"}})["metadata"]["name"]


GENERATED = {
    "batch.kubernetes.io/controller-uid": "u",
    "batch.kubernetes.io/job-name": "x",
    "controller-uid": "u",
    "job-name": "x",
}


@pytest.mark.parametrize(
    ("own", "of_template", "wanted"),
    [
        pytest.param(None, None, GENERATED, id="no labels at all"),
        pytest.param(None, {"a": "b"}, {"a": "b", **GENERATED}, id="the template's"),
        pytest.param({"c": "d"}, {"a": "b"}, {"c": "d"}, id="its own"),
        pytest.param({"a": "b"}, {"a": "b"}, {"a": "b"}, id="its own, equal to the template's"),
    ],
)
def test_job_without_labels_inherits_template_labels(own: Any, of_template: Any, wanted: Any) -> None:
    template = {"metadata": {"labels": of_template}, "spec": {"containers": [{"name": "c"}]}}
    changes = {"metadata": {"name": "x", "labels": own}, "spec": {"template": template}}
    job = prepared_for_create("jobs.batch", changes)
    assert job["metadata"]["labels"] == wanted
    assert job["spec"]["template"]["metadata"]["labels"] == {**(of_template or {}), **GENERATED}
    assert job["spec"]["selector"] == {"matchLabels": {"batch.kubernetes.io/controller-uid": "u"}}
    assert job["spec"]["manualSelector"] is False


def test_job_from_older_release_is_unchanged_by_update() -> None:
    old = prepared_for_create("jobs.batch", {"spec": {"template": {"spec": {"containers": [{"name": "c"}]}}}})
    del old["spec"]["manualSelector"]
    assert prepared_for_update("jobs.batch", old, old)["spec"] == old["spec"]


def test_daemon_set_tracks_template_generation_in_annotation() -> None:
    first = prepared_for_create("daemonsets.apps")
    assert first["metadata"]["annotations"] == {_GENERATION: "1"}
    no_annotation = copy.deepcopy(first)
    del no_annotation["metadata"]["annotations"]
    assert prepared_for_update("daemonsets.apps", no_annotation, first)["metadata"]["annotations"] == {
        _GENERATION: "1"
    }
    no_annotation["spec"]["template"]["metadata"]["labels"]["c"] = "d"
    second = prepared_for_update("daemonsets.apps", no_annotation, first)
    assert second["metadata"]["annotations"] == {_GENERATION: "2"}
    for text in ("first", ""):
        with pytest.raises(StatusError, match="invalid syntax"):
            prepared_for_create(
                "daemonsets.apps", {"metadata": {"name": "x", "annotations": {_GENERATION: text}}}
            )


def test_pv_tracks_last_phase_transition_time() -> None:
    volume = prepared_for_create("persistentvolumes")
    assert volume["status"]["phase"] == "Pending"
    volume["status"]["lastPhaseTransitionTime"] = long_ago = "2020-01-01T00:00:00Z"
    without_time = {**volume, "status": {"phase": "Pending"}}
    assert (
        prepared_for_update("persistentvolumes", without_time, volume, status=True)["status"]
        == volume["status"]
    )
    bound = {**volume, "status": {"phase": "Bound", "lastPhaseTransitionTime": long_ago}}
    new_status = prepared_for_update("persistentvolumes", bound, volume, status=True)["status"]
    assert new_status["lastPhaseTransitionTime"] > "2026"
    with_time = {**volume, "status": {"phase": "Bound", "lastPhaseTransitionTime": "2021-01-01T00:00:00Z"}}
    assert (
        prepared_for_update("persistentvolumes", with_time, volume, status=True)["status"]
        == with_time["status"]
    )


def test_pvc_update_with_only_one_data_source_field_keeps_spec() -> None:
    """The client sets only one of dataSource and dataSourceRef, and the server fills in the other."""
    source = {"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "monday"}
    for name in ("dataSource", "dataSourceRef"):
        claim = prepared_for_create("persistentvolumeclaims", {f"spec.{name}": dict(source)})
        assert claim["spec"]["dataSource"] == claim["spec"]["dataSourceRef"] == source
        original = valid_object("persistentvolumeclaims", {f"spec.{name}": dict(source)})
        assert prepared_for_update("persistentvolumeclaims", original, claim)["spec"] == claim["spec"]
