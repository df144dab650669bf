"""What a namespace's users and kubelets write does not stop an operation, or aim it at others."""

import asyncio
import contextlib
import ipaddress
import random
import sys
from pathlib import Path
from typing import Any

import pytest

from control_plane.api import address_reassignment, meta
from control_plane.api.resources import NODES, POD_DISRUPTION_BUDGETS, PODS, SECRETS, SERVICE_CIDRS, SERVICES
from control_plane.client.rest import Client
from kubeforge import api_session, progress
from kubeforge.config import families
from kubeforge.dashboard import rows
from kubeforge.inventory import members
from kubeforge.migrations import node_by_node, pod_cidr_calico, service_moves
from kubeforge.objects import node_labeling, restore_leftovers
from kubeforge.rotation import credential_renewal
from kubeforge.state import local as states
from kubeforge.workloads import drain, eviction
from tests.component.kubeforge.two_nodes import api, make_pod  # noqa: F401  (fixture)
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
from tests.unit.kubeforge.migrations.sites import load_inventory

MIRROR = "kubernetes.io/config.mirror"


async def test_rotation_names_an_immutable_token_secret_and_renews_the_others(api: Client) -> None:  # noqa: F811
    token = {"data": {"token": "b2xk"}}
    for name, fields in (("empty", {}), ("fixed", {**token, "immutable": True}), ("plain", token)):
        metadata = {"name": name, "annotations": {"kubernetes.io/service-account.name": "default"}}
        secret = {"metadata": metadata, "type": "kubernetes.io/service-account-token", **fields}
        await api.create(SECRETS, secret, "default")
    warnings: list[str] = []
    await credential_renewal.renew_token_secrets(api, warnings.append)
    assert len(warnings) == 1 and "default/fixed" in warnings[0]
    assert not (await api.get(SECRETS, "plain", "default")).get("data")


async def test_reencryption_accepts_a_secret_that_keeps_changing(
    api: Client,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    await api.create(SECRETS, {"metadata": {"name": "busy"}}, "default")
    get = api.get

    async def get_and_change(*arguments: Any) -> Any:
        secret = await get(*arguments)
        change = {"metadata": {"labels": {"a": meta.resource_version_of(secret)}}}
        await api.patch(SECRETS, meta.name_of(secret), change, meta.namespace_of(secret))
        return secret

    monkeypatch.setattr(api, "get", get_and_change)
    assert await credential_renewal.rewrite_secrets(api)


def test_forged_mirror_pod_restarts_only_itself(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    commands: list[list[str]] = []
    monkeypatch.setattr("kubeforge.ssh.client.connect", lambda *_: contextlib.nullcontext())
    monkeypatch.setattr("kubeforge.ssh.client.run_as_root", lambda _, __, text: commands.append(text))
    inventory = load_inventory(tmp_path)
    pod = {"metadata": {"namespace": "team", "name": "p", "annotations": {MIRROR: "uid-of-another"}}}
    node_by_node.restart_static_pods(
        inventory, states.ClusterState(tmp_path), inventory.machines[0].name, [pod]
    )
    assert commands[0][5:] == ["team/p"]


async def test_pod_with_two_pdbs_does_not_keep_others_from_being_evicted(api: Client) -> None:  # noqa: F811
    await make_pod(api, "a", labels={"app": "a"})
    await make_pod(api, "b")
    for name in ("one", "two"):
        spec = {"minAvailable": 0, "selector": {"matchLabels": {"app": "a"}}}
        await api.create(POD_DISRUPTION_BUDGETS, {"metadata": {"name": name}, "spec": spec}, "default")
    _, reasons = await eviction._Loop(api, eviction.Request(selects=bool), print).advance()
    assert any("more than one PodDisruptionBudget" in reason for reason in reasons)
    assert meta.is_deleting(await api.get(PODS, "b", "default"))


@pytest.mark.parametrize("name", ["?watch=true&timeoutSeconds=1", "%zz"])
async def test_name_in_an_owner_reference_cannot_change_the_request_for_it(api: Client, name: str) -> None:  # noqa: F811
    await make_pod(api, "a")
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": name, "uid": "1", "controller": True}
    await api.patch(PODS, "a", {"metadata": {"ownerReferences": [owner]}}, "default")
    await eviction._Loop(api, eviction.Request(selects=bool), print).advance()
    assert meta.is_deleting(await api.get(PODS, "a", "default"))


async def test_pod_that_claims_to_be_left_by_a_restore_delays_up_only_briefly(
    api: Client,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(restore_leftovers, "RETRY_SECONDS", 0.5)
    ready = {"status": {"conditions": [{"type": "Ready", "status": "True"}]}}
    await api.patch(NODES, "w1", ready, subresource="status")
    await make_pod(api, "a", labels={restore_leftovers.LABEL: ""})  # No kubelet will stop it.
    (problem,) = await restore_leftovers.retry(api, print)
    assert restore_leftovers.LABEL in problem


async def test_marked_pod_that_disappears_does_not_stop_up(
    api: Client,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    owner = {"apiVersion": "batch/v1", "kind": "Job", "name": "a", "uid": "1", "controller": True}
    for name in ("a", "b"):
        await make_pod(api, name, labels={restore_leftovers.LABEL: ""}, ownerReferences=[owner])
    patch = api.patch

    async def delete_and_patch(resource: Any, name: str, *arguments: Any) -> Any:
        if name == "a":
            await api.delete(PODS, name, "default", grace_period_seconds=0)
        return await patch(resource, name, *arguments)

    monkeypatch.setattr(api, "patch", delete_and_patch)
    assert await restore_leftovers.remove(api, print) == []
    assert not meta.labels_of(await api.get(PODS, "b", "default"))


async def test_large_services_do_not_stop_a_cidr_change(
    api: Client,  # noqa: F811
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(address_reassignment, "PARAMETERS", {})  # Only the detour saves the spec.
    many = [{"name": f"rtp-{number}", "port": number} for number in range(10000, 11500)]
    padding = {"a": random.Random(0).randbytes(131_000).hex()}
    addresses = {}
    for name, ports, notes in (("full", many[:1], padding), ("media", many, {})):
        service = {"metadata": {"name": name, "annotations": notes}, "spec": {"ports": ports}}
        addresses[name] = (await api.create(SERVICES, service, "default"))["spec"]["clusterIP"]
    cidrs = families.parse((await api.list(SERVICE_CIDRS)).items[0]["spec"]["cidrs"][0])
    successors = {
        ipaddress.ip_address(address): cidrs.first[number]
        for number, address in enumerate(addresses.values(), 3)
    }
    target = service_moves.Target(old=cidrs, new=cidrs, successors=successors, secret=b"k")
    await service_moves.move_services(api, target, progress.PlainReporter(sys.stdout))
    moved = await api.get(SERVICES, "media", "default")
    assert (moved["spec"]["clusterIP"], len(moved["spec"]["ports"])) == (str(cidrs.first[4]), 1500)
    assert capsys.readouterr().out.count("warning: Service default/full keeps its old address") == 1


async def test_node_cannot_aim_its_removal_at_another_machine(
    api: Client,  # noqa: F811
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    victim = members.Member(name="cp1", address="192.0.2.1", groups=(), roles=(), host="192.0.2.1")
    monkeypatch.setattr(members, "read", lambda state: {"cp1": victim})
    monkeypatch.setattr(api_session, "connect", lambda *_: api_session.Client(api.config))
    for name, address in (("w1", victim.address), ("w2", "192.0.2.2")):
        status = {"addresses": [{"type": "InternalIP", "address": address}]}
        await api.patch(NODES, name, {"status": status}, subresource="status")
    found = await asyncio.to_thread(drain.list_node_members, states.ClusterState(tmp_path))
    assert (found["w1"].host, found["w2"].host) == ("w1", "192.0.2.2")


def test_invalid_tunnel_annotation_is_ignored() -> None:
    node = {
        "metadata": {"name": "w1", "annotations": dict.fromkeys(pod_cidr_calico._TUNNEL_ANNOTATIONS, "x")}
    }
    assert pod_cidr_calico._tunnel_users([node], {"spec": {"cidr": "10.244.0.0/16"}}) == []


def test_deeply_nested_node_annotation_is_ignored() -> None:
    node = {"metadata": {"annotations": {node_labeling.RECORD_ANNOTATION: '{"a":' + "[" * 200_000}}}
    assert node_labeling._read_record(node).taints == []


def test_dashboard_shows_enormous_quantities() -> None:
    amounts = {"cpu": "1e400", "memory": "1e400"}
    pod = {"spec": {"containers": [{"resources": {"requests": amounts}}], "overhead": amounts}}
    node = {"metadata": {"name": "w1"}, "spec": {}, "status": {"allocatable": amounts}}
    assert min(*rows.pod_requests(pod), *rows.node_row(node, [], None)["has"]) > 1e15
