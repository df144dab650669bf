"""PDBs, roles, tokens, volumes and certificates: controller decisions without a cluster."""

import base64
import hashlib
import hmac
from datetime import UTC, datetime, timedelta
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from control_plane.api import aggregated_roles
from control_plane.api import pvc_matching as claims
from control_plane.api.meta import Object, get_condition
from control_plane.api.resources import (
    PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES,
    POD_DISRUPTION_BUDGETS,
    PODS,
    STATEFUL_SETS,
)
from control_plane.controller_manager.access import bootstrap_tokens, token_secrets
from control_plane.controller_manager.policy import disruption
from control_plane.controller_manager.volume import binder_updates, ephemeral, protection
from control_plane.controller_manager.volume.binder import VolumeBinder
from tests.support import certs
from tests.unit.control_plane.controller_manager.world import World

NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)


# --- disruption budgets


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        pytest.param({"maxUnavailable": 1}, (10, 9), id="max-unavailable"),
        pytest.param({"maxUnavailable": "25%"}, (10, 7), id="percentage-rounds-up"),
        pytest.param({"minAvailable": 4}, (8, 4), id="min-available-counts-pods"),
        pytest.param({"minAvailable": "55%"}, (10, 6), id="min-percentage-of-the-scale"),
        pytest.param({"maxUnavailable": 99}, (10, 0), id="never-below-zero"),
    ],
)
def test_pdb_expected_and_desired_healthy_counts(spec: Object, expected: tuple[int, int]) -> None:
    result = disruption.expected_pod_counts({"spec": spec}, pods=8, scale=10)
    assert (result.count, result.healthy) == expected


def _pod(name: str, *, ready: bool = True) -> Object:
    condition = {"type": "Ready", "status": "True" if ready else "False"}
    return {"metadata": {"name": name}, "status": {"conditions": [condition]}}


def test_disrupted_pods_count_as_unhealthy_until_timeout() -> None:
    recent, old = "2026-01-01T11:59:00Z", "2026-01-01T11:50:00Z"
    pdb: Object = {
        "metadata": {"generation": 2},
        "spec": {"minAvailable": 1},
        "status": {"disruptedPods": {"a": recent, "b": old, "gone": recent}},
    }
    pods = [_pod("a"), _pod("b"), _pod("c"), _pod("d", ready=False)]
    evicted = disruption.classify_disrupted_pods(pdb, pods, NOW)
    assert (evicted.awaited, evicted.overdue, evicted.recheck) == ({"a": recent}, ["b"], 60.0)
    status = disruption.compute_pdb_status(
        pdb, pods, disruption.ExpectedPodCounts(4, 1), evicted.awaited, NOW
    )
    assert (status["currentHealthy"], status["disruptionsAllowed"]) == (2, 1)
    assert status["conditions"][0]["reason"] == "SufficientPods"


# --- roles and tokens


def test_aggregated_cluster_role_deduplicates_rules_in_role_name_order() -> None:
    def role(name: str, *verbs: str, label: str = "yes") -> Object:
        return {
            "metadata": {"name": name, "labels": {"agg": label}},
            "rules": [{"verbs": [v]} for v in verbs],
        }

    aggregate: Object = {
        "metadata": {"name": "all", "labels": {"agg": "yes"}},
        "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"agg": "yes"}}]},
    }
    roles = [role("b", "get", "list"), role("a", "get"), role("c", "watch", label="no"), aggregate]
    assert aggregated_roles.aggregate_rules(aggregate, roles) == [{"verbs": ["get"]}, {"verbs": ["list"]}]


def _bootstrap_token_secret(token_id: str, **fields: str) -> Object:
    data = {
        "token-id": token_id,
        "token-secret": "0123456789abcdef",
        "usage-bootstrap-signing": "true",
        **fields,
    }
    return {
        "metadata": {"name": f"bootstrap-token-{token_id}"},
        "data": {key: base64.b64encode(value.encode()).decode() for key, value in data.items()},
    }


def test_cluster_info_is_signed_by_each_valid_token_and_no_other() -> None:
    expired = _bootstrap_token_secret("ffffff", expiration="2026-01-01T11:00:00Z")
    non_signing = _bootstrap_token_secret("dddddd", **{"usage-bootstrap-signing": "false"})
    tokens = bootstrap_tokens.signing_tokens([_bootstrap_token_secret("abcdef"), expired, non_signing], NOW)
    data = bootstrap_tokens.signed_cluster_info_data(
        {"data": {"kubeconfig": "x: y", "jws-kubeconfig-old": "z"}}, tokens
    )
    assert set(data) == {"kubeconfig", "jws-kubeconfig-abcdef"}
    header, empty, signature = data["jws-kubeconfig-abcdef"].split(".")
    payload = base64.urlsafe_b64encode(b"x: y").rstrip(b"=").decode()
    digest = hmac.new(b"0123456789abcdef", f"{header}.{payload}".encode(), hashlib.sha256).digest()
    assert empty == ""
    assert signature == base64.urlsafe_b64encode(digest).rstrip(b"=").decode()


@pytest.mark.parametrize(
    ("expiration", "left"),
    [("", None), ("2026-01-01T12:00:30Z", 30.0), ("2026-01-01T11:00:00Z", -3600.0), ("soon", 0.0)],
)
def test_bootstrap_token_expires_at_expiration_or_when_unparsable(
    expiration: str, left: float | None
) -> None:
    assert (
        bootstrap_tokens.seconds_until_expiry(_bootstrap_token_secret("abcdef", expiration=expiration), NOW)
        == left
    )


@pytest.mark.parametrize(
    ("key", "algorithm"),
    [
        pytest.param(rsa.generate_private_key(65537, 2048), "RS256", id="rsa"),
        pytest.param(ec.generate_private_key(ec.SECP256R1()), "ES256", id="ecdsa"),
    ],
)
def test_token_secrets_are_filled_once_and_belong_to_one_account(key: Any, algorithm: str) -> None:
    signer = token_secrets.Signer(certs.pem(key))
    account: Object = {"metadata": {"name": "sa", "namespace": "ns", "uid": "u1"}}
    secret: Object = {
        "metadata": {"name": "s", "namespace": "ns", "annotations": {token_secrets.NAME_ANNOTATION: "sa"}}
    }
    filled = token_secrets.populate_token_secret(secret, account, b"CA", signer)
    claims = jwt.decode(base64.b64decode(filled["data"]["token"]), jwt.Key.load(key.public_key(), algorithm))
    assert claims["sub"] == "system:serviceaccount:ns:sa"
    assert token_secrets.populate_token_secret(filled, account, b"CA", signer) is filled
    assert token_secrets.belongs_to_account(filled, account)
    assert not token_secrets.belongs_to_account(filled, {"metadata": {"name": "sa", "uid": "u2"}})


# --- volumes


def pv(name: str, size: str = "1Gi", phase: str = "Available", **spec: Any) -> Object:
    return {
        "metadata": {"name": name, "labels": {"disk": name}},
        "spec": {
            "capacity": {"storage": size},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "m",
            **spec,
        },
        "status": {"phase": phase},
    }


def pvc(size: str = "500Mi", **spec: Any) -> Object:
    return {
        "metadata": {"name": "c", "namespace": "ns", "uid": "c1", "resourceVersion": "7"},
        "spec": {
            "resources": {"requests": {"storage": size}},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "m",
            **spec,
        },
    }


_RESERVED: dict[str, Any] = {"claimRef": {"name": "c", "namespace": "ns"}}


@pytest.mark.parametrize(
    ("wanted", "volumes", "expected"),
    [
        pytest.param(pvc(), [pv("big", "5Gi"), pv("small")], "small", id="smallest"),
        pytest.param(pvc(), [pv("small"), pv("mine", "9Gi", **_RESERVED)], "mine", id="reserved"),
        pytest.param(
            pvc(),
            [pv("v"), pv("w", storageClassName="", **_RESERVED)],
            "w",
            id="reserved-of-any-class",
        ),
        pytest.param(pvc("2Gi"), [pv("small")], None, id="too-small"),
        pytest.param(pvc(), [pv("v", storageClassName="other")], None, id="other-class"),
        pytest.param(pvc(accessModes=["ReadWriteMany"]), [pv("v")], None, id="access-mode"),
        pytest.param(pvc(), [pv("v", volumeMode="Block")], None, id="volume-mode"),
        pytest.param(pvc(), [pv("v", phase="Released")], None, id="released"),
        pytest.param(pvc(selector={"matchLabels": {"disk": "b"}}), [pv("a"), pv("b")], "b", id="selector"),
    ],
)
def test_pvc_gets_best_matching_pv(wanted: Object, volumes: list[Object], expected: str | None) -> None:
    best = claims.find_best_match(wanted, volumes)
    assert (best["metadata"]["name"] if best else None) == expected


def test_binding_updates_pv_and_pvc_and_is_idempotent() -> None:
    bound = claims.volume_with_claim_ref(pv("v"), pvc())
    assert bound["spec"]["claimRef"]["uid"] == "c1"
    assert bound["metadata"]["annotations"] == {claims.BOUND_BY_CONTROLLER: "yes"}
    assert claims.volume_with_claim_ref(bound, pvc()) is bound
    owner = binder_updates.pvc_bound_to_volume(pvc(), bound)
    assert owner["spec"]["volumeName"] == "v"
    assert binder_updates.pvc_bound_to_volume(owner, bound) is owner
    assert "claimRef" not in binder_updates.unbind_volume(bound)["spec"]


MADE = {binder_updates.PROVISIONED_BY: "disks.example", claims.BOUND_BY_CONTROLLER: "yes"}


@pytest.mark.parametrize(
    ("annotations", "policy", "phase", "reference"),
    [
        pytest.param(MADE, "Delete", "Released", "c1", id="provisioned"),
        pytest.param({claims.BOUND_BY_CONTROLLER: "yes"}, "Retain", "Available", None, id="chosen-by-us"),
        pytest.param({}, "Retain", "Available", "", id="reserved-by-its-maker"),
    ],
)
async def test_pv_is_unbound_or_released_when_its_pvc_is_bound_elsewhere(
    annotations: Object, policy: str, phase: str, reference: str | None
) -> None:
    """Source: TestSync (pkg/controller/volume/persistentvolume), 4-5 to 4-8."""
    world = World()
    pv_fields = {"claimRef": {**_RESERVED["claimRef"], "uid": "c1"}, "persistentVolumeReclaimPolicy": policy}
    orphaned = pv("left", phase="Bound", **pv_fields)
    orphaned["metadata"]["annotations"] = annotations
    world.store(PERSISTENT_VOLUMES, orphaned)
    world.store(PERSISTENT_VOLUMES, pv("taken", phase="Bound", claimRef=pv_fields["claimRef"]))
    bound = pvc(volumeName="taken")
    bound["metadata"]["annotations"] = {claims.BIND_COMPLETED: "yes"}
    world.store(PERSISTENT_VOLUME_CLAIMS, bound)
    async with world.running(VolumeBinder):
        synced = world.find(PERSISTENT_VOLUMES, "left", "")
        after = synced["spec"].get("claimRef")
        assert (synced["status"]["phase"], after and after.get("uid", "")) == (phase, reference)


async def test_pvc_is_not_marked_lost_because_of_stale_cache() -> None:
    world = World()
    bound = pvc(volumeName="unseen")
    bound["metadata"]["annotations"] = {claims.BIND_COMPLETED: "yes"}
    async with world.running(VolumeBinder):
        unseen = pv("unseen", phase="Bound")
        unseen["metadata"] |= {"resourceVersion": "1", "uid": "v"}
        world.objects["persistentvolumes", "", "unseen"] = unseen
        world.store(PERSISTENT_VOLUME_CLAIMS, bound, "ADDED")
        await world.clock.advance(0)
        assert world.find(PERSISTENT_VOLUME_CLAIMS, "c")["status"]["phase"] == "Bound"


async def test_pdb_allows_no_disruptions_when_pod_controller_is_missing() -> None:
    """Without that controller, the remaining pods would appear to satisfy the PDB."""
    world = World()
    selector = {"matchLabels": {"app": "db"}}
    for name in ("db-0", "other-0"):
        owner_ref = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": name[:-2], "uid": name[:-2]}
        meta = {"name": name, "namespace": "ns", "labels": {"app": "db"}}
        ready = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
        meta["ownerReferences"] = [{**owner_ref, "controller": True}]
        world.store(PODS, {"metadata": meta, "status": ready})
    world.store(STATEFUL_SETS, {"metadata": {"name": "db", "namespace": "ns", "uid": "db"}, "spec": {}})
    pdb = {
        "metadata": {"name": "b", "namespace": "ns", "generation": 1},
        "spec": {"selector": selector, "maxUnavailable": 1},
        "status": {"disruptionsAllowed": 1},
    }
    world.store(POD_DISRUPTION_BUDGETS, pdb)
    async with world.running(disruption.DisruptionController):
        status = world.find(POD_DISRUPTION_BUDGETS, "b")["status"]
        assert (status["disruptionsAllowed"], status["conditions"][0]["reason"]) == (0, "SyncFailed")


async def test_disruption_target_set_by_kubelet_is_not_cleared() -> None:
    """Source: TestStalePodDisruption."""
    world = World()
    stamp = world.clock.now().strftime("%Y-%m-%dT%H:%M:%SZ")
    target = {"type": "DisruptionTarget", "status": "True", "lastTransitionTime": stamp}
    for name, phase, reason in (
        ("spared", "Running", "EvictionByEvictionAPI"),
        ("ended", "Failed", "EvictionByEvictionAPI"),
        ("ending", "Running", "TerminationByKubelet"),
    ):
        status = {"phase": phase, "conditions": [{**target, "reason": reason}]}
        world.store(PODS, {"metadata": {"name": name, "namespace": "ns", "generation": 3}, "status": status})
    async with world.running(disruption.DisruptionController):
        await world.clock.advance(121)
        conditions_by_pod = {
            name: get_condition(world.find(PODS, name), "DisruptionTarget") for name in world.names(PODS)
        }
        marked = [
            name for name, condition in conditions_by_pod.items() if (condition or {})["status"] == "True"
        ]
        assert marked == ["ended", "ending"]
        assert (conditions_by_pod["spared"] or {})["observedGeneration"] == 3


def pod_with_claims(node: str = "n", **meta: Any) -> Object:
    volumes: list[Object] = [
        {"name": "v", "persistentVolumeClaim": {"claimName": "c"}},
        {"name": "e", "ephemeral": {"volumeClaimTemplate": {"spec": {"x": 1}}}},
    ]
    spec = {"nodeName": node, "volumes": volumes}
    return {"metadata": {"name": "p", "namespace": "ns", "uid": "u", **meta}, "spec": spec}


SHUT_DOWN = {"deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 0}


@pytest.mark.parametrize(
    ("pod", "kept"),
    [
        pytest.param(pod_with_claims(), (True, True), id="runs"),
        pytest.param(pod_with_claims(node=""), (False, False), id="on-no-node"),
        pytest.param(pod_with_claims(**SHUT_DOWN), (True, False), id="held-by-a-finalizer"),
        pytest.param(pod_with_claims(uid="next"), (True, False), id="another-pod-of-that-name"),
    ],
)
def test_pvc_protection_blocks_deletion_while_scheduled_pod_uses_it(
    pod: Object, kept: tuple[bool, bool]
) -> None:
    """Source: TestPVCProtectionController."""
    [ephemeral_pvc] = ephemeral.build_ephemeral_pvcs(pod_with_claims()).values()
    assert ephemeral_pvc["metadata"]["name"] == "p-e"
    claim = {"metadata": {"name": "c", "namespace": "ns"}}
    assert (
        protection.blocks_pvc_deletion(pod, claim),
        protection.blocks_pvc_deletion(pod, ephemeral_pvc),
    ) == kept


async def test_ephemeral_volume_does_not_adopt_unowned_pvc() -> None:
    """Source: TestSyncHandler (pkg/controller/volume/ephemeral)."""
    world = World()
    world.store(PODS, pod_with_claims())
    world.store(PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": "p-e", "namespace": "ns"}})
    async with world.running(ephemeral.EphemeralVolumeController):
        await world.clock.advance(1)
        assert "FailedBinding" in world.events()
        await world.delete_and_settle(PERSISTENT_VOLUME_CLAIMS, "p-e")
        [owner] = world.find(PERSISTENT_VOLUME_CLAIMS, "p-e")["metadata"]["ownerReferences"]
        assert owner["uid"] == "u"


def test_csr_staleness_depends_on_age_and_condition() -> None:
    from control_plane.controller_manager.access import csr_cleaner

    def request(age: timedelta, *kinds: str) -> Object:
        stamp = (NOW - age).strftime("%Y-%m-%dT%H:%M:%SZ")
        conditions = [{"type": kind, "status": "True", "lastUpdateTime": stamp} for kind in kinds]
        return {"metadata": {"creationTimestamp": stamp}, "status": {"conditions": conditions}}

    assert not csr_cleaner.is_stale(request(timedelta(hours=23)), NOW)
    assert csr_cleaner.is_stale(request(timedelta(hours=25)), NOW)
    assert csr_cleaner.is_stale(request(timedelta(hours=2), "Denied"), NOW)
    assert not csr_cleaner.is_stale(request(timedelta(hours=2), "Approved"), NOW)
