"""Unusual requests to the built-in admission plugins."""

import json
from contextlib import nullcontext
from typing import Any

import pytest
from prometheus_client import REGISTRY

from control_plane.api.errors import StatusError
from control_plane.apiserver.admission import objects
from control_plane.apiserver.admission.plugins import node_restriction, pod_toleration_restriction
from control_plane.apiserver.authorization import interface, node_graph, rbac
from control_plane.apiserver.request import UserInfo
from tests.unit.control_plane.apiserver.admission.chain_server import (
    KUBELET,
    Server,
    admission_attributes,
    pod,
)

JANE = UserInfo("jane")
SCHEDULING = "scheduling.k8s.io"


async def test_finalizer_of_a_cluster_trust_bundle_can_be_removed_without_attest(server: Server) -> None:
    spec = {"signerName": "example.com/a", "trustBundle": "old"}
    old = {"metadata": {"name": "b", "finalizers": ["orphan"]}, "spec": spec}

    async def update(bundle: str) -> None:
        new = {"metadata": {"name": "b"}, "spec": {**spec, "trustBundle": bundle}}
        group = "certificates.k8s.io"
        await server.send("UPDATE", "clustertrustbundles", new, old, group=group, user=JANE, namespace="")

    await update("old")
    with pytest.raises(StatusError, match="not permitted to attest"):
        await update("new")


async def test_priority_of_a_pod_group_must_match_its_class(server: Server) -> None:
    server.store.put("priorityclasses", {"metadata": {"name": "high"}, "value": 7})

    async def create(priority: int) -> None:
        group = {"metadata": {"name": "g"}, "spec": {"priorityClassName": "high", "priority": priority}}
        await server.send("CREATE", "podgroups", group, group=SCHEDULING)

    await create(7)
    with pytest.raises(StatusError, match=r"pod group \(0\) must match the priority computed \(7\)"):
        await create(0)


def _annotate_namespace_tolerations(server: Server, annotation: str, *tolerations: dict[str, Any]) -> None:
    annotations = {annotation: json.dumps(tolerations)}
    server.store.put("namespaces", {"metadata": {"name": "shop", "annotations": annotations}})


def test_toleration_of_zero_seconds_does_not_cover_an_unlimited_one() -> None:
    unlimited = {"key": "a", "operator": "Exists", "effect": "NoExecute"}
    immediate = {**unlimited, "tolerationSeconds": 0}
    assert not pod_toleration_restriction.is_toleration_superset(immediate, unlimited)
    assert pod_toleration_restriction.merge_tolerations([immediate], [unlimited]) == [unlimited]


async def test_keys_in_a_toleration_annotation_are_case_insensitive() -> None:
    server = Server("PodTolerationRestriction")
    _annotate_namespace_tolerations(
        server, pod_toleration_restriction.DEFAULTS, {"Key": "pool", "Operator": "Exists"}
    )
    created = await server.send("CREATE", "pods", pod())
    assert {"key": "pool", "operator": "Exists"} in created["spec"]["tolerations"]


async def test_mirror_pod_with_service_account_gets_upstream_rejection() -> None:
    server = Server("NodeRestriction")
    server.store.put("minions", {"metadata": {"name": "n1", "uid": "node"}})
    mirror = pod(nodeName="n1", serviceAccountName="default")
    owner = {"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "node", "controller": True}
    mirror["metadata"] |= {"annotations": {node_graph.MIRROR_ANNOTATION: "x"}, "ownerReferences": [owner]}
    restriction = node_restriction.NodeRestriction(objects.Objects(server.store), None)  # type: ignore[arg-type]
    with pytest.raises(StatusError, match="can not create pods that reference serviceaccounts"):
        await restriction.mutate(admission_attributes("CREATE", "pods", mirror, user=KUBELET))


def test_binding_to_a_missing_role_does_not_make_a_rules_review_incomplete(server: Server) -> None:
    authorizer = rbac.RBACAuthorizer(server.store)  # type: ignore[arg-type]
    grant = {
        "roleRef": {"kind": "ClusterRole", "name": "gone"},
        "subjects": [{"kind": "User", "name": "jane"}],
    }
    server.store.put("clusterrolebindings", {"metadata": {"name": "b"}, **grant})
    error = 'clusterrole.rbac.authorization.k8s.io "gone" not found'
    assert authorizer.rules_for(JANE, "shop") == interface.Rules([], [], False, error)


@pytest.mark.parametrize(
    ("labels", "series"),
    [
        ({}, [("allow", "privileged", "latest", "enforce")]),
        (
            {"enforce": "restricted", "enforce-version": "v1.99", "audit": "restricted"},
            [("deny", "restricted", "future", "enforce"), ("deny", "restricted", "latest", "audit")],
        ),
        (
            {"enforce": "baseline", "enforce-version": "v1.30", "warn": "restricted"},
            [("allow", "baseline", "v1.30", "enforce"), ("deny", "restricted", "latest", "warn")],
        ),
    ],
)
async def test_pod_security_counts_its_evaluations(
    server: Server, labels: dict[str, str], series: list[tuple[str, ...]]
) -> None:
    def counts() -> list[float]:
        names = ("decision", "policy_level", "policy_version", "mode")
        request = {"request_operation": "create", "resource": "pod", "subresource": ""}
        selected = ({**dict(zip(names, values, strict=True)), **request} for values in series)
        return [
            REGISTRY.get_sample_value("pod_security_evaluations_total", labels) or 0 for labels in selected
        ]

    prefixed = {f"pod-security.kubernetes.io/{key}": value for key, value in labels.items()}
    server.store.put("namespaces", {"metadata": {"name": "shop", "labels": prefixed}})
    before = counts()
    with pytest.raises(StatusError) if series[0][0] == "deny" else nullcontext():
        await server.send("CREATE", "pods", pod())
    assert counts() == [count + 1 for count in before]
