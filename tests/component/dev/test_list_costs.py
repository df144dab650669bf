"""Commands read and decode only the objects that their work concerns."""

from collections.abc import Iterator

import pytest

from control_plane.api import meta, resources
from control_plane.client import rest
from kubeforge import api_lists
from kubeforge.addons import applied_records, objects
from kubeforge.backups.partial import lost_addons
from kubeforge.dev import launch
from kubeforge.effects.model import Ref
from kubeforge.status import cluster_objects
from kubeforge.volumes import rebinding
from kubeforge.workloads import observed_pods
from tests.component.dev.effects_site import FIRST, HOSTNAME, SECOND, Site
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Iterator[Site]:
    """`web` has a pod on each node, and `other` has three on the first."""
    with launch.start(launch.Options(nodes=2)) as cluster:
        site = Site(cluster, tmp_path_factory.mktemp("site"), "shop")
        spread = {"maxSkew": 1, "topologyKey": HOSTNAME, "whenUnsatisfiable": "DoNotSchedule"}
        constraints = [spread | {"labelSelector": {"matchLabels": {"app": "web"}}}]
        site.deploy("web", 2, topologySpreadConstraints=constraints)
        site.deploy("other", 3, nodeSelector={HOSTNAME: FIRST})
        site.wait_for_ready(5)
        yield site


@pytest.fixture
def lists(monkeypatch) -> list[tuple[resources.GroupVersionResource, str, list[meta.Object]]]:
    """The resource, the namespace and the decoded items of each list."""
    found, list_objects = [], rest.Client.list

    async def record(api, resource, namespace="", **options):
        result = await list_objects(api, resource, namespace, **options)
        found.append((resource, namespace, result.items))
        return result

    monkeypatch.setattr(rest.Client, "list", record)
    return found


def decoded_pods(lists) -> list[meta.Object]:
    return [pod for resource, _, items in lists if resource is resources.PODS for pod in items]


def test_pods_come_in_pages_and_lack_only_their_managed_fields(site, monkeypatch, lists):
    monkeypatch.setattr(api_lists, "PAGE_SIZE", 2)
    pods = site.call(api_lists.pods)
    assert [len(items) for *_, items in lists] == [2, 2, 1]
    whole = site.items()
    assert all(pod["metadata"].pop("managedFields") for pod in whole) and pods == whole


def test_status_decodes_no_healthy_pod(site, lists):
    nodes = site.items(resources.NODES)
    assert not site.call(lambda api: cluster_objects.read(api, nodes)).pods and not decoded_pods(lists)
    assert len(site.call(lambda api: cluster_objects.read(api, nodes[:1])).pods) == 1


def test_drain_reads_only_the_workloads_of_its_node(site, lists):
    (replicas,) = site.call(lambda api: observed_pods.Observer(api, [SECOND]).observe(lambda pod: True, ()))
    assert (replicas.workload.name, replicas.ready_count) == ("web", 2)
    assert {meta.labels_of(pod)["app"] for pod in decoded_pods(lists)} == {"web"}


def test_change_within_a_namespace_reads_no_other(site, lists):
    web = Ref("Deployment", "shop", "web")
    (effect,) = site.effects(updated={web: "it changes"}).workloads
    assert (effect.workload, effect.total) == (web, 2)
    assert {namespace for resource, namespace, _ in lists if resource.namespaced} == {"shop"}
    site.effects(updated={web: "it changes"}, deleted={Ref("PriorityClass", "", "high"): "it goes"})
    assert (resources.PODS, "") in [(resource, namespace) for resource, namespace, _ in lists]


def test_users_of_a_volume_are_the_only_pods_that_are_decoded(site, lists):
    site.deploy("db", volumes=site.local_volume(FIRST))
    site.wait_for_ready(6)
    pvs = site.items(resources.PERSISTENT_VOLUMES)
    lists.clear()
    (user,) = site.call(lambda api: rebinding.users(api, pvs))
    assert meta.labels_of(user)["app"] == "db" and decoded_pods(lists) == [user]
    site.delete(resources.DEPLOYMENTS, "db")
    eventually(lambda: len(site.items()) == 5, "the pod's deletion")


def test_check_of_addons_reads_only_the_storage_of_their_namespaces(site, lists):
    keys = (objects.Key("apps", "StatefulSet", "shop", "db"), objects.Key("", "Secret", "default", "key"))
    record = applied_records.AppliedRecord(name="db", source="manifests", objects=keys)
    site.call(lambda api: applied_records.write(api, record))
    gaps = site.call(lambda api: lost_addons.find_gaps(api, ["db"]))
    assert [(gap.namespace, gap.stateful_sets) for gap in gaps] == [("shop", {"db"})]
    assert {namespace for resource, namespace, _ in lists if resource.namespaced} == {"kube-system", "shop"}
