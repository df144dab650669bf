"""Which node and which copy a volume gets."""

from typing import Any

import msgspec
import pytest

from control_plane.api import meta, node_storage
from control_plane.lib.volume_copies import messages, records
from kubeforge import errors
from kubeforge.volumes import copies, observation, planning, selection
from tests.support import builders
from tests.support.volume_copies import NOW, copy, pv, pvc


def pod(name: str, node: str, *claims: str, **spec: Any) -> Any:
    volumes = [{"name": claim, "persistentVolumeClaim": {"claimName": claim}} for claim in claims]
    built = builders.pod(
        name, "shop", name, containers=[{"name": "c"}], volumes=volumes, nodeName=node, **spec
    )
    built["metadata"]["labels"] = {"app": "db"}
    return built


def observed(claims: list[str], pods: list[Any], **disks: messages.Reply) -> observation.Observed:
    """The volumes are on w1. A node without a disk is lost."""
    nodes = {
        name: {
            "metadata": {"name": name, "labels": {node_storage.NODE_LABEL: name}},
            "spec": {},
            "status": {
                "allocatable": {"cpu": "1", "memory": "1Gi", "pods": "9"},
                "conditions": [{"type": "Ready", "status": str(name in disks)}],
            },
        }
        for name in ("w1", "w2", "w3")
    }
    return observation.Observed(
        pvs={meta.name_of(pv(name)): pv(name) for name in claims},
        pvcs={f"shop/{name}": pvc(name) for name in claims},
        pods=pods,
        nodes=nodes,
        namespaces={"shop": {}},
        disks=disks,
    )


LARGE, SMALL = messages.Reply(free_bytes=9 << 20), messages.Reply(free_bytes=5 << 20)


def test_grouping_volumes_does_not_read_each_pod_for_each_volume(monkeypatch) -> None:
    names, read, claims_of = [f"data-{number}" for number in range(30)], [], observation.claims_of
    monkeypatch.setattr(observation, "claims_of", lambda pod: read.append(pod) or claims_of(pod))
    cluster = observed(names, [pod(name, "w1", name) for name in names])
    assert len(cluster.groups(cluster.local_volumes())) == 30 and len(read) == 60


def test_lost_volumes_of_one_pod_go_together_to_a_node_where_it_may_run() -> None:
    term = {"labelSelector": {"matchLabels": {"app": "db"}}, "topologyKey": node_storage.NODE_LABEL}
    affinity = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}
    pods = [pod("db-0", "w1", "data", "log", affinity=affinity), pod("db-1", "w2")]
    cluster = observed(["data", "log"], pods, w2=LARGE, w3=SMALL)
    catalog = copies.Catalog([copy("data", hours=3), copy("log", hours=3)])
    (transfer,) = selection.restores(cluster, catalog, [cluster.find("shop/data")]).transfers
    assert (transfer.target, transfer.titles) == ("w3", "PVC shop/data, PVC shop/log")
    assert "  data lost   the writes of the last 3 h" in planning.describe([transfer], cluster, NOW)
    assert (
        "anti-affinity"
        in selection.restores(cluster, catalog, [cluster.find("shop/data")], to="w2").problems[0]
    )


@pytest.mark.parametrize("pods", [[], [pod("db-0", "w1", "data", "cache")]], ids=["alone", "same-pod"])
def test_volume_without_a_copy_is_named_and_the_others_are_restored(pods: list[Any]) -> None:
    cluster = observed(["data", "cache"], pods, w2=SMALL, w3=LARGE)
    result = selection.restores(cluster, copies.Catalog([copy()]), selection.missing_volumes(cluster, "w1"))
    assert [(each.titles, each.target) for each in result.transfers] == [("PVC shop/data", "w3")]
    assert result.problems == ["PVC shop/cache has no copy"]


@pytest.mark.parametrize("disks", [{"w2": SMALL}, {"w1": SMALL}], ids=["lost-node", "in-place"])
def test_volume_that_fits_nowhere_is_named_and_the_others_are_restored(
    disks: dict[str, messages.Reply],
) -> None:
    cluster, names = observed(["first", "second", "data"], [], **disks), ("first", "second")
    catalog = copies.Catalog(
        [*(msgspec.structs.replace(copy(name), bytes=3 << 20) for name in names), copy()]
    )
    result = selection.restores(cluster, catalog, selection.missing_volumes(cluster, "w1"))
    assert [each.titles for each in result.transfers] == ["PVC shop/first", "PVC shop/data"]
    assert len(result.problems) == 1 and "PVC shop/second" in result.problems[0]


def test_name_that_a_retained_volume_had_earlier_does_not_forget_its_copies() -> None:
    catalog, volume = copies.Catalog([copy()]), copy().volume
    assert selection.to_forget(catalog, "shop/data", {}) == {volume}
    with pytest.raises(errors.ConfigError, match="still exists, as PVC shop/renamed"):
        selection.to_forget(catalog, "shop/data", {volume: "shop/renamed"})


def test_cluster_restore_replaces_nothing_and_takes_no_member_for_lost() -> None:
    present = messages.Reply(free_bytes=9 << 20, volumes=(copy("kept").volume,))
    elsewhere = messages.Reply(volumes=(copy("moved").volume,))
    catalog = copies.Catalog([copy("kept"), copy("gone"), copy("moved", node="w2")])
    names, members = ["kept", "gone", "moved"], ["w1", "w2", "w3"]
    result, advice = selection.after_cluster_restore(
        observed(names, [], w1=present, w2=elsewhere), catalog, members
    )
    assert [each.titles for each in result.transfers] == ["PVC shop/gone"]
    assert advice[0].endswith("kubeforge volumes move shop/moved --to w2")
    both = observed(["moved"], [], w1=elsewhere, w2=elsewhere)
    assert "w2 has made its last copy" in selection.after_cluster_restore(both, catalog, members)[1][0]
    result, _ = selection.after_cluster_restore(observed(names, [], w2=LARGE), catalog, members)
    assert result == planning.Selection([], ["w1 may lack volumes, but it cannot be reached"])


@pytest.mark.parametrize(
    ("at", "hours"),
    [("", 1), ("2026-12-20 02:00:00 UTC", 2), ("2026-12-20T03:59+01:00", 2), (copy(hours=3).id[:8], 3)],
)
def test_copy_is_chosen_by_time_or_id(at: str, hours: int) -> None:
    catalog = copies.Catalog([copy(hours=age) for age in (3, 2, 1)])
    assert copies.choose(catalog, catalog.copies, at) == copy(hours=hours)


@pytest.mark.parametrize("at", ["yesterday", "20261220", "2026-13-01"])
def test_unknown_time_or_id_is_rejected(at: str) -> None:
    with pytest.raises(errors.UsageError):
        copies.choose(copies.Catalog([]), [copy()], at)


@pytest.mark.parametrize("claims", [["data"], ["data", "log"]], ids=["one-pvc", "two-pvcs"])
def test_pod_that_waits_for_a_deleted_pvc_decides_where_it_is_restored(claims: list[str]) -> None:
    waiting = pod("db-0", "", *claims, nodeSelector={node_storage.NODE_LABEL: "w3"})
    del waiting["spec"]["nodeName"]
    cluster = observed([], [waiting], w2=LARGE, w3=SMALL)
    (transfer,) = selection.new_volume(cluster, copies.Catalog([copy()]), "shop/data", "").transfers
    assert (transfer.source, transfer.target) == ("", "w3")


@pytest.mark.parametrize(
    ("mode", "at", "hours"),
    [
        ("", "", 2),
        ("pause", "", 2),
        ("live", "", 1),
        ("", "2026-12-20T01:30", 4),
        ("", copy(hours=1).id[:8], 1),
    ],
    ids=["default", "pause", "live", "time", "id"],
)
def test_restore_prefers_a_crash_consistent_copy_and_names_a_newer_one(
    mode: str, at: str, hours: int
) -> None:
    cluster = observed(["data"], [], w1=LARGE)
    cluster.pvcs["shop/data"]["metadata"]["annotations"] |= {records.MODE: mode} if mode else {}
    catalog = copies.Catalog(
        [copy(hours=age, consistency="live" if age % 2 else "paused") for age in (4, 3, 2, 1)]
    )
    (transfer,) = selection.restores(cluster, catalog, [copy().volume], at).transfers
    assert transfer.items[0].copy == catalog.copies[4 - hours]
    offers = [line[-8:] for line in planning.describe([transfer], cluster, NOW) if "--at" in line]
    assert offers == ([] if hours == 1 else [copy(hours=hours - 1).id[:8]])


def test_recreated_pvc_is_offered_the_earlier_ones_copy_but_never_gets_it_unasked() -> None:
    earlier = msgspec.structs.replace(copy(hours=5, consistency="paused"), volume=copy("other").volume)
    cluster, offer = (
        observed(["data"], [], w1=LARGE),
        f"kubeforge volumes restore shop/data --at {earlier.id[:8]}",
    )
    result = selection.restores(cluster, copies.Catalog([earlier]), [copy().volume])
    assert not result.transfers and result.problems[0].endswith(offer)
    catalog = copies.Catalog([earlier, copy()])
    (transfer,) = selection.restores(cluster, catalog, [copy().volume]).transfers
    assert transfer.items[0].copy == copy()
    assert any(line.endswith(offer) for line in planning.describe([transfer], cluster, NOW))
    (beside,) = selection.new_volume(cluster, catalog, "shop/data", "new").transfers
    assert beside.items[0].copy == copy()


@pytest.mark.parametrize("disks", [{"w2": SMALL}, {"w1": SMALL}], ids=["lost-node", "in-place"])
def test_copy_of_unknown_size_on_disk_is_tried_if_its_pvc_fits(disks: dict[str, messages.Reply]) -> None:
    cluster = observed(["data"], [], **disks)
    catalog = copies.Catalog([msgspec.structs.replace(copy(), bytes=900 << 20)])
    assert not selection.restores(cluster, catalog, [copy().volume]).transfers
    cluster.pvs[copy().volume]["spec"]["capacity"] = {"storage": "1Mi"}
    assert selection.restores(cluster, catalog, [copy().volume]).transfers
