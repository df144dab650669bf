"""Scheduler extenders: an external web server takes part in scheduling decisions."""

import contextlib
import ssl
from pathlib import Path
from typing import Any

import msgspec
import pytest

from control_plane.scheduler.extenders import ExtenderConfig, ExtenderError, Extenders
from control_plane.scheduler.pod_info import parse
from tests.support import certs
from tests.unit.control_plane.scheduler.cluster import Cluster, running_scheduler
from tests.unit.control_plane.scheduler.extender_server import node_name_getter, running_extender


async def test_extender_filters_and_scores_nodes() -> None:
    calls = []

    def respond(verb: str, body: Any) -> Any:
        calls.append((verb, body["NodeNames"], body["Pod"]["metadata"]["annotations"]))
        if verb == "filter":
            return {"NodeNames": ["n2", "n3"], "FailedNodes": {"n1": "too loud"}}
        return [{"Host": "n3", "Score": 10}, {"Host": "n2", "Score": 1}]

    cluster = Cluster()
    for name in ("n1", "n2", "n3", "full"):
        cluster.node(name, cpu="1" if name == "full" else "4")
    verbs = {"filterVerb": "filter", "prioritizeVerb": "score", "weight": 50}
    async with running_extender(respond, **verbs) as config, running_scheduler(cluster, extenders=[config]):
        cluster.pod("p", annotations={"mine": "yes"})
        await cluster.wait_until(node_name_getter(cluster, "p"))
    assert node_name_getter(cluster, "p")() == "n3"
    assert calls == [
        ("filter", ["n1", "n2", "n3"], {"mine": "yes"}),
        ("score", ["n2", "n3"], {"mine": "yes"}),
    ]


async def test_uncached_extender_gets_full_nodes_and_may_reply_in_lower_case() -> None:
    def respond(verb: str, body: Any) -> Any:
        items = [node for node in body["Nodes"]["items"] if node["metadata"]["labels"].get("quiet")]
        return {"nodes": {"items": items}, "failedNodes": {}}

    cluster = Cluster()
    cluster.node("n1")
    cluster.node("n2", labels={"quiet": "yes"})
    verbs = {"filterVerb": "filter", "nodeCacheCapable": False}
    async with running_extender(respond, **verbs) as config, running_scheduler(cluster, extenders=[config]):
        cluster.pod("p")
        await cluster.wait_until(node_name_getter(cluster, "p"))
    assert node_name_getter(cluster, "p")() == "n2"


async def test_extender_rejection_is_reported_and_retried_after_any_change() -> None:
    filter_responses = [{"NodeNames": [], "FailedNodes": {"n1": "too loud"}}, {"NodeNames": ["n1"]}]
    cluster = Cluster()
    cluster.node("n1")
    async with (
        running_extender(lambda *_: filter_responses[0], filterVerb="filter") as config,
        running_scheduler(cluster, extenders=[config]),
    ):
        cluster.pod("p")
        await cluster.wait_until(lambda: cluster.scheduled_condition("p"))
        assert cluster.scheduled_condition("p")["message"].startswith("0/1 nodes are available: 1 too loud.")
        del filter_responses[0]
        cluster.pod("other", nodeName="n1", cpu="0")
        await cluster.clock.advance(3)
        await cluster.wait_until(node_name_getter(cluster, "p"))


@pytest.mark.parametrize("ignorable", [False, True])
async def test_failing_extender_blocks_pods_unless_ignorable(ignorable: bool) -> None:
    cluster = Cluster()
    cluster.node("n1")
    verbs = {"filterVerb": "filter", "bindVerb": "bind", "ignorable": ignorable}
    async with (
        running_extender(lambda *_: 500, **verbs) as config,
        running_scheduler(cluster, extenders=[config]),
    ):
        cluster.pod("p")
        await cluster.wait_until(lambda: node_name_getter(cluster, "p")() or cluster.scheduled_condition("p"))
        assert node_name_getter(cluster, "p")() == ("n1" if ignorable else "")
        if not ignorable:
            assert cluster.scheduled_condition("p")["reason"] == "SchedulerError"
            assert "code 500" in cluster.scheduled_condition("p")["message"]


async def test_extender_is_called_only_for_pods_with_managed_resources() -> None:
    gpu = {"managedResources": [{"name": "example.com/gpu"}], "filterVerb": "filter"}
    config = msgspec.convert({"urlPrefix": "http://127.0.0.1:1", **gpu}, ExtenderConfig)
    extenders = Extenders([config])
    for resources, interested in (
        ({}, False),
        ({"requests": {"cpu": "1"}}, False),
        ({"limits": {"example.com/gpu": "1"}}, True),
    ):
        spec = {"containers": [{"name": "c", "resources": resources}]}
        assert (
            extenders.has_interested_extender(parse({"metadata": {"name": "p"}, "spec": spec})) is interested
        )


async def test_extender_binds_pods() -> None:
    cluster = Cluster()

    def respond(verb: str, body: Any) -> Any:
        pod = cluster.get_pod(body["PodName"], body["PodNamespace"])
        assert pod["metadata"]["uid"] == body["PodUID"]
        cluster.bind_to_node(pod, body["Node"])
        return {"Error": ""}

    cluster.node("n1")
    async with (
        running_extender(respond, bindVerb="bind") as config,
        running_scheduler(cluster, extenders=[config]),
    ):
        cluster.pod("p")
        await cluster.wait_until(node_name_getter(cluster, "p"))
        await cluster.clock.settle()
        assert ("p", "Scheduled", "Successfully assigned d/p to n1") in cluster.events


@pytest.mark.parametrize("cached", [False, True])
async def test_extender_filters_preemption_victims(cached: bool) -> None:
    def respond(verb: str, body: Any) -> Any:
        if cached:
            victims = body["NodeNameToMetaVictims"]["n2"]["Pods"]
        else:
            full_pods = body["NodeNameToVictims"]["n2"]["Pods"]
            assert full_pods[0]["spec"]["containers"][0]["image"] == "x"
            victims = [{"UID": pod["metadata"]["uid"]} for pod in full_pods]
        return {"NodeNameToMetaVictims": {"n2": {"Pods": victims, "NumPDBViolations": 0}}}

    cluster = Cluster()
    for number in (1, 2):
        cluster.node(f"n{number}")
        cluster.pod(f"low-{number}", priority=number, nodeName=f"n{number}")
    verbs = {"preemptVerb": "preempt", "nodeCacheCapable": cached}
    async with running_extender(respond, **verbs) as config, running_scheduler(cluster, extenders=[config]):
        cluster.pod("high", priority=10)
        await cluster.wait_until(lambda: cluster.nominated_node("high"))
        assert cluster.nominated_node("high") == "n2"
        assert ("pods", "d", "low-1") in cluster.objects and ("pods", "d", "low-2") not in cluster.objects


def server_tls_context(directory: Path) -> tuple[ssl.SSLContext, bytes]:
    """A TLS context for a server named extender.local, and the CA data that verifies it."""
    key = certs.new_key()
    cert = certs.pem(certs.certificate("extender.local", key, sans=["extender.local"]))
    (directory / "pair.pem").write_bytes(cert + certs.pem(key))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "pair.pem")
    return context, cert


async def test_extender_is_called_for_gang_scheduling_and_preemption() -> None:
    calls = []

    def respond(verb: str, body: Any) -> Any:
        calls.append((body["Pod"]["metadata"]["name"], body["NodeNames"]))
        return {"NodeNames": [name for name in body["NodeNames"] if name != "n1"]}

    cluster = Cluster()
    for name in ("n1", "n2", "n3"):
        cluster.node(name)
    async with (
        running_extender(respond, filterVerb="filter") as config,
        running_scheduler(cluster, extenders=[config], gangs=True),
    ):
        cluster.group("g", 2)
        for name in "ab":
            cluster.pod(name, schedulingGroup={"podGroupName": "g"})
        await cluster.wait_until(
            lambda: node_name_getter(cluster, "a")() and node_name_getter(cluster, "b")()
        )
        assert {node_name_getter(cluster, name)() for name in "ab"} == {"n2", "n3"}
        assert [name for name, _ in calls] == ["a", "b"]
        # Only a pod on a node that it allows has to go.
        cluster.pod("weak", nodeName="n1")
        cluster.group("strong", 1, priority=10)
        cluster.pod("c", priority=10, schedulingGroup={"podGroupName": "strong"})
        await cluster.wait_until(lambda: len([key for key in cluster.objects if key[0] == "pods"]) == 3)
        assert ("pods", "d", "weak") in cluster.objects


async def test_extender_certificate_is_verified_per_tls_config(tmp_path: Path) -> None:
    context, ca = server_tls_context(tmp_path)
    (tmp_path / "ca.pem").write_bytes(ca)
    checked = {"caFile": str(tmp_path / "ca.pem"), "serverName": "extender.local"}
    info = parse({"metadata": {"name": "p"}, "spec": {}})
    for settings, trusted in (
        ({"tlsConfig": checked}, True),
        ({"tlsConfig": {**checked, "serverName": "another"}}, False),
        ({"tlsConfig": {"insecure": True}}, True),
        ({"enableHTTPS": True}, True),
        ({}, False),
    ):
        response = {"NodeNames": ["n1"]}
        async with running_extender(
            lambda *_, said=response: said, context, filterVerb="f", **settings
        ) as config:
            extenders = Extenders([config])
            try:
                with contextlib.nullcontext() if trusted else pytest.raises(ExtenderError):
                    assert (await extenders.filter(info, {"n1": {}})).nodes == ["n1"]
            finally:
                await extenders.close()
