"""The pure decisions: what a deletion means, continue tokens, address bands, port bitmaps."""

import base64
import ipaddress
import json
from datetime import UTC, datetime

import pytest

from control_plane.api import qos
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.apiserver.registry import continue_tokens, deletion, selection
from control_plane.apiserver.registry.interface import DeleteOptions, ListOptions, WatchOptions
from control_plane.apiserver.registry.services import cluster_ips, node_ports
from control_plane.apiserver.registry.strategies.core import STRATEGIES as CORE
from control_plane.apiserver.registry.strategies.pods import STRATEGIES as PODS
from control_plane.apiserver.registry.strategies.workloads import STRATEGIES as WORKLOADS
from tests.support import builders

NOW = datetime(2026, 1, 1, tzinfo=UTC)
POD, CONFIG_MAP, JOB = PODS["", "pods"], CORE["", "configmaps"], WORKLOADS["batch", "jobs"]


def running_pod(**metadata: object) -> Object:
    spec = {"nodeName": "n", "terminationGracePeriodSeconds": 30}
    return builders.pod(metadata={"generation": 1, **metadata}, phase="Running", **spec)


def test_deleting_running_pod_uses_its_termination_grace_period() -> None:
    planned = deletion.plan_deletion(running_pod(), DeleteOptions(), POD, NOW)
    assert isinstance(planned, deletion.Keep)
    assert planned.object["metadata"] == {
        "name": "p",
        "generation": 2,
        "deletionTimestamp": "2026-01-01T00:00:30Z",
        "deletionGracePeriodSeconds": 30,
    }


@pytest.mark.parametrize(
    ("pod", "asked"),
    [
        pytest.param(running_pod(), 0, id="forced"),
        pytest.param({**running_pod(), "spec": {}}, None, id="unscheduled"),
        pytest.param({**running_pod(), "status": {"phase": "Succeeded"}}, None, id="finished"),
    ],
)
def test_pods_without_grace_period_are_removed_immediately(pod: Object, asked: int | None) -> None:
    planned = deletion.plan_deletion(pod, DeleteOptions(grace_period_seconds=asked), POD, NOW)
    assert isinstance(planned, deletion.Remove)
    assert planned.marks == {
        "deletionTimestamp": "2026-01-01T00:00:00Z",
        "deletionGracePeriodSeconds": 0,
        "generation": 2,
    }


def test_deletion_grace_period_can_only_be_shortened() -> None:
    pod = running_pod(deletionTimestamp="2026-01-01T00:00:30Z", deletionGracePeriodSeconds=30)
    longer = deletion.plan_deletion(pod, DeleteOptions(grace_period_seconds=60), POD, NOW)
    assert longer == deletion.Keep(pod)
    shorter = deletion.plan_deletion(pod, DeleteOptions(grace_period_seconds=5), POD, NOW)
    assert isinstance(shorter, deletion.Keep)
    assert shorter.object["metadata"]["deletionTimestamp"] == "2026-01-01T00:00:05Z"


def test_grace_period_shortened_into_the_past_becomes_one_second() -> None:
    pod = running_pod(deletionTimestamp="2026-01-01T00:00:01Z", deletionGracePeriodSeconds=30)
    planned = deletion.plan_deletion(pod, DeleteOptions(grace_period_seconds=10), POD, NOW)
    assert isinstance(planned, deletion.Keep)
    assert planned.object["metadata"]["deletionTimestamp"] == "2026-01-01T00:00:00Z"
    assert planned.object["metadata"]["deletionGracePeriodSeconds"] == 1


def test_negative_deletion_grace_period_becomes_one_second() -> None:
    planned = deletion.plan_deletion(running_pod(), DeleteOptions(grace_period_seconds=-5), POD, NOW)
    assert isinstance(planned, deletion.Keep)
    assert planned.object["metadata"]["deletionGracePeriodSeconds"] == 1


def test_finalizers_and_propagation_policies_delay_deletion() -> None:
    obj: Object = {"metadata": {"name": "c"}}
    assert deletion.plan_deletion(obj, DeleteOptions(), CONFIG_MAP, NOW) == deletion.Remove()
    foreground = deletion.plan_deletion(obj, DeleteOptions(propagation_policy="Foreground"), CONFIG_MAP, NOW)
    assert isinstance(foreground, deletion.Keep)
    assert foreground.object["metadata"] == {
        "name": "c",
        "finalizers": ["foregroundDeletion"],
        "deletionTimestamp": "2026-01-01T00:00:00Z",
        "deletionGracePeriodSeconds": 0,
    }
    # The second deletion has nothing to add.
    repeated = deletion.plan_deletion(foreground.object, DeleteOptions(), CONFIG_MAP, NOW)
    assert isinstance(repeated, deletion.Keep)
    assert repeated.object is foreground.object
    # A policy of Background takes the garbage collector's finalizer back out.
    background = DeleteOptions(propagation_policy="Background")
    assert deletion.plan_deletion(foreground.object, background, CONFIG_MAP, NOW) == deletion.Remove()


def test_job_deletion_orphans_pods_by_default() -> None:
    planned = deletion.plan_deletion({"metadata": {"name": "j"}}, DeleteOptions(), JOB, NOW)
    assert isinstance(planned, deletion.Keep)
    assert planned.object["metadata"]["finalizers"] == ["orphan"]


def test_continue_tokens_use_upstream_format() -> None:
    token = continue_tokens.encode_token("/registry/pods/default/b\0", "/registry/pods/", 7)
    text = base64.urlsafe_b64decode(token + "=" * (-len(token) % 4))
    assert json.loads(text) == {"v": "meta.k8s.io/v1", "rv": 7, "start": "default/b\0"}
    assert continue_tokens.decode_token(token, "/registry/pods/") == ("/registry/pods/default/b\0", 7)


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(b"no json", id="garbage"),
        pytest.param(b'{"v":"v2","rv":1,"start":"a"}', id="version"),
        pytest.param(b'{"v":"meta.k8s.io/v1","start":"a"}', id="no-revision"),
        pytest.param(b'{"v":"meta.k8s.io/v1","rv":1,"start":"../secrets/x"}', id="escapes-the-prefix"),
        pytest.param(b'{"v":"meta.k8s.io/v1","rv":1,"start":"default//x"}', id="no-clean-path"),
    ],
)
def test_invalid_continue_tokens_are_rejected(content: bytes) -> None:
    token = base64.urlsafe_b64encode(content).rstrip(b"=").decode()
    with pytest.raises(StatusError, match="continue key is not valid") as raised:
        continue_tokens.decode_token(token, "/registry/pods/")
    assert raised.value.code == 400


@pytest.mark.parametrize("foreign", ["/", "+", "!", "="])
def test_continue_token_with_a_character_outside_its_alphabet_is_rejected(foreign) -> None:
    token = base64.urlsafe_b64encode(b'{"v":"meta.k8s.io/v1","rv":1,"start":"ab"}', padded=False).decode()
    assert continue_tokens.decode_token(token, "/registry/pods/") == ("/registry/pods/ab", 1)
    with pytest.raises(StatusError, match="continue key is not valid"):
        continue_tokens.decode_token(token + foreign * 4, "/registry/pods/")


def test_expired_continue_token_offers_inconsistent_continuation() -> None:
    error = continue_tokens.expired_error("/registry/pods/default/b\0", "/registry/pods/", True)
    token = error.status["metadata"]["continue"]
    assert error.code == 410
    assert continue_tokens.decode_token(token, "/registry/pods/")[1] == continue_tokens.INCONSISTENT


def test_unknown_field_selectors_are_rejected_like_upstream() -> None:
    with pytest.raises(StatusError, match=r"field label not supported: spec.x"):
        selection.parse_selectors("", "spec.x=1", POD)
    expected = '"spec.x" is not a known field selector: only "metadata.name", "metadata.namespace"'
    with pytest.raises(StatusError, match=expected):
        selection.parse_selectors("", "spec.x=1", CONFIG_MAP)


def test_invalid_list_and_watch_options_are_rejected() -> None:
    with pytest.raises(StatusError, match="forbidden unless resourceVersion is provided"):
        selection.check_list_options(ListOptions(resource_version_match="Exact"))
    with pytest.raises(StatusError, match="sendInitialEvents requires setting resourceVersionMatch"):
        selection.check_watch_options(WatchOptions(send_initial_events=True))
    selection.check_watch_options(
        WatchOptions(send_initial_events=True, resource_version_match="NotOlderThan")
    )
    selection.check_watch_options(WatchOptions(continue_token="x", resource_version="5"))
    with pytest.raises(StatusError, match="forbidden when continue is provided"):
        selection.check_watch_options(WatchOptions(continue_token="x"))


@pytest.mark.parametrize(
    ("resources", "wanted"),
    [
        ([{}], "BestEffort"),
        ([{"requests": {"cpu": "1"}}], "Burstable"),
        ([{"requests": {"cpu": "1", "memory": "1"}, "limits": {"cpu": "1", "memory": "1"}}], "Guaranteed"),
        ([{"limits": {"cpu": "1", "memory": "1"}, "requests": {"cpu": "500m", "memory": "1"}}], "Burstable"),
        ([{"requests": {"cpu": "1", "memory": "1"}, "limits": {"cpu": "1", "memory": "1"}}, {}], "Burstable"),
        ([{"requests": {"cpu": "0", "memory": "0"}, "limits": {"cpu": "0"}}], "BestEffort"),
        ([{"requests": {"memory": "1"}, "limits": {"memory": "1"}}], "Burstable"),
        ([{"requests": {"cpu": "1"}, "limits": {"cpu": "1"}}], "Burstable"),
    ],
)
def test_qos_class_follows_requests_and_limits(resources: list[Object], wanted: str) -> None:
    assert qos.class_of_pod_spec({"containers": [{"resources": item} for item in resources]}) == wanted


def test_cluster_ips_are_allocated_from_upper_band_first() -> None:
    network = ipaddress.ip_network("10.0.0.0/27")
    order = [str(ipaddress.ip_address(number)) for number in cluster_ips.candidate_addresses(network)]
    assert cluster_ips.static_band_size(network) == 16
    assert len(order) == len(set(order)) == 30
    assert all(int(text.rpartition(".")[2]) > 16 for text in order[:14])
    assert "10.0.0.0" not in order
    assert "10.0.0.31" not in order


def test_node_port_bitmaps_use_upstream_format() -> None:
    assert node_ports.decode_port_bitmap(node_ports.encode_port_bitmap(0b101)) == 0b101
    assert node_ports.encode_port_bitmap(1 << 8) == base64.b64encode(b"\x01\x00").decode()
    assert node_ports.static_band_size(2768) == 86
