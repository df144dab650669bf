"""What a restore keeps, changes and drops, object by object."""

import ipaddress

import pytest

from control_plane.api import node_addresses
from control_plane.api.node_credentials import Revocation
from control_plane.lib.datastore_files import entries, keys
from kubeforge.backups import restored_access, restored_nodes, restored_objects
from tests.unit.kubeforge.backups.stored_objects import fake_ca_pem, live_node, root_ca, stored_entry

POD_CIDR = ipaddress.ip_network("10.244.0.0/16")
INSIDE, OTHER, OUTSIDE = (
    {"podCIDR": cidr, "podCIDRs": [cidr]} for cidr in ("10.244.1.0/24", "10.244.2.0/24", "10.9.0.0/24")
)
GPU = {"key": "gpu", "effect": "NoSchedule"}
TOKEN = {"type": "kubernetes.io/service-account-token"}
REVOKED = {"w2": Revocation(1, True)}


def adapt(data, **fields):
    target = restored_objects.Cluster(
        authority=fake_ca_pem("new"),
        nodes=frozenset({"w1"}),
        pod_cidr=POD_CIDR,
        service_cidr=ipaddress.ip_network("10.96.0.0/12"),
        keys=keys.Keys(""),
        **fields,
    )
    return restored_objects.adapt_backup(data, target, keys.Keys(""))


def node(spec, **metadata):
    return {"metadata": {"name": "w1", **metadata}, "spec": spec}


@pytest.mark.parametrize(
    ("path", "fields", "same_cluster", "other_cluster"),
    [
        ("masterleases/a", {}, "dropped", "dropped"),
        ("csinodes/w1", {}, "kept", "dropped"),
        ("secrets/a/b", {"type": "Opaque", "data": {"token": "x"}}, "kept", "kept"),
        ("secrets/a/b", TOKEN | {"data": {"token": "x", "ca.crt": "y", "own": "z"}}, "kept", {"own": "z"}),
        ("secrets/a/b", TOKEN, "kept", {}),
        (
            "secrets/kube-system/bootstrap-token-a",
            {"type": "bootstrap.kubernetes.io/token"},
            "kept",
            "dropped",
        ),
        ("configmaps/a/b", {"metadata": {"labels": {"kubeforge.io/credential": ""}}}, "kept", "dropped"),
        ("configmaps/kube-system/kubeforge-machines", {"data": {"api": "[]"}}, "kept", "kept"),
        ("configmaps/kube-system/kubeforge-machines", {"data": {"gateways": "[]"}}, {}, {}),
        ("configmaps/kube-system/kubeforge-revocations-copy", {"data": {"a": "b"}}, "kept", "kept"),
        ("configmaps/kube-system/kubeforge-revocations", {"data": {}}, "kept", "kept"),
        ("mutatingwebhookconfigurations/a", {"webhooks": [{"caBundle": None, "name": "a"}]}, "kept", "kept"),
    ],
)
def test_only_another_clusters_backup_loses_its_credentials(path, fields, same_cluster, other_cluster):
    entry = stored_entry(path, **fields)
    for ca, expected in (("new", same_cluster), ("old", other_cluster)):
        value = adapt([root_ca(ca), entry]).changes.get(entry[0], "kept") or "dropped"
        assert (value if isinstance(value, str) else entries.decode(value)["data"]) == expected, ca


@pytest.mark.parametrize("provider", ["kms:v2", "aescbc:v1"])
@pytest.mark.parametrize(
    ("path", "added", "notes"),
    [
        ("secrets/a/b", ["kubeforge-revocations", "w1"], ["adapt them: secrets"]),
        ("minions/w9", ["kubeforge-revocations"], ["adapt them: nodes"]),
        ("configmaps/kube-system/a", ["w1"], ["may work again", "adapt them: configmaps"]),
        ("configmaps/kube-system/kube-root-ca.crt", ["w1"], ["may work again", "configmaps", "--keys"]),
    ],
)
def test_nothing_is_added_next_to_objects_that_cannot_be_decrypted(provider, path, added, notes):
    key = f"/registry/{path}"
    live = {"w1": live_node("w1", "10.244.0.0/24")}
    result = adapt([(key, f"k8s:enc:{provider}:key:x".encode())], live=live, revocations=REVOKED)
    assert sorted(key.rpartition("/")[2] for key in result.changes) == added
    assert all(text in note for text, note in zip(notes, result.notes, strict=True))
    assert (result.unreadable, result.foreign) == ((key,) * (provider != "kms:v2"), False)


@pytest.mark.parametrize(("address", "problems"), [("10.96.0.1", 0), ("", 0), ("10.0.0.1", 1)])
def test_backup_with_another_service_cidr_is_refused(address, problems):
    result = adapt([stored_entry("services/specs/default/kubernetes", spec={"clusterIP": address})])
    assert (len(result.problems), result.notes) == (problems, ())


def test_note_names_the_nodes_that_are_omitted():
    (note,) = adapt([stored_entry(f"minions/{name}", spec={}) for name in ("w1", "w2")]).notes
    assert note.endswith("not in the inventory: w2")


def test_unchanged_access_records_are_not_rewritten():
    record = restored_access.new_record(REVOKED)
    assert restored_access.with_revocations(record, REVOKED, is_other_cluster=False) is record


@pytest.mark.parametrize(
    ("saved", "live", "pod_cidrs", "expected"),
    [
        (INSIDE, None, [POD_CIDR], INSIDE),
        (OUTSIDE, None, [], OUTSIDE),
        (OUTSIDE, None, [POD_CIDR], {}),
        (OUTSIDE, OTHER, [POD_CIDR], OTHER),
        (INSIDE, OTHER, [POD_CIDR], OTHER),
        (INSIDE, {}, [POD_CIDR], INSIDE),
        (INSIDE, None, [ipaddress.ip_network("fd00::/48")], {}),
    ],
)
def test_node_of_the_same_cluster_gets_its_present_pod_cidr(saved, live, pod_cidrs, expected):
    labels = {"a": "b", node_addresses.PREVIOUS_POD_CIDR: "x"}
    restored = restored_nodes.restore_for_same_cluster(
        node(saved | {"taints": [GPU]}, labels=labels), None if live is None else node(live), pod_cidrs
    )
    assert restored == node(expected | {"taints": [GPU]}, labels={"a": "b"})


@pytest.mark.parametrize(
    ("saved", "taints", "expected", "notes"),
    [
        ({}, None, {}, []),
        (INSIDE, None, INSIDE, []),
        (OUTSIDE, None, {}, []),
        ({"providerID": "old"}, None, None, []),
        ({"taints": [GPU]}, None, {"taints": [GPU]}, []),
        ({"taints": [GPU]}, [], {}, ["kubectl taint node w1 gpu:NoSchedule"]),
        ({"unschedulable": True}, None, {}, ["is not here"]),
    ],
)
def test_node_of_another_cluster_keeps_only_what_is_valid_here(saved, taints, expected, notes):
    restored = restored_nodes.restore_for_other_cluster(node(saved), None, taints, POD_CIDR)
    assert (restored and restored["spec"]) == expected
    actual_notes = restored_nodes.dropped_node_settings(node(saved), restored)
    assert all(note.endswith(text) for note, text in zip(actual_notes, notes, strict=True))


def test_cordon_that_the_new_node_has_too_is_not_reported():
    cordoned = node({"unschedulable": True})
    assert not list(restored_nodes.dropped_node_settings(cordoned, cordoned))


@pytest.mark.parametrize(("name", "expected"), [("kube-scheduler", 15), ("of-a-user", 120)])
def test_replaced_machine_does_not_wait_for_the_long_lease_of_its_predecessor(name, expected):
    key, value = stored_entry(f"leases/kube-system/{name}", spec={"leaseDurationSeconds": 120})
    lease = entries.decode(adapt([(key, value)]).changes.get(key, value))
    assert lease["spec"]["leaseDurationSeconds"] == expected
