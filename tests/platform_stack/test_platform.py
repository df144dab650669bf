"""The usual platform software works on one cluster, through everything that happens to a cluster.

The tests depend on each other, in this order. `platform_site.py` lists the environment variables.
"""

import time
from collections.abc import Iterator

import pytest

from tests.e2e.released import RELEASED, install_release
from tests.e2e.restoring import restore_and_expire_watches
from tests.platform_stack.platform_site import Site, prepare_site
from tests.platform_stack.stack import WORKERS


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with prepare_site(tmp_path_factory.mktemp("platform")) as prepared:
        prepared.write_inventory()
        prepared.kubeforge("up", program=install_release(RELEASED[-1], tmp_path_factory.mktemp("released")))
        yield prepared


def test_products_work_on_the_previous_release(site: Site) -> None:
    site.use_everything()


def test_upgrade_leaves_nothing_to_do(site: Site) -> None:
    site.kubeforge("up")
    site.stack.memory["upgraded at"] = time.time()
    site.kubeforge("plan")


def test_ca_is_rotated(site: Site) -> None:
    before = site.stack.cluster.client_settings["certificate-authority-data"]
    site.kubeforge("rotate", "ca")
    assert site.stack.cluster.client_settings["certificate-authority-data"] != before


def test_node_is_removed(site: Site) -> None:
    *remaining, removed = WORKERS
    for product in site.products:
        if prepare := getattr(product, "prepare_removal", None):
            prepare(site.stack, removed)
    site.write_inventory({name: WORKERS[name] for name in remaining})
    site.kubeforge("up", "--yes", "--allow-downtime")  # An operator replaces the local volume of its pod.
    assert removed not in site.stack.cluster.kubectl("get", "nodes", "-o", "name")


def test_backup_is_restored(site: Site) -> None:
    cluster, backup = site.stack.cluster, site.stack.directory / "backup.tar"
    site.kubeforge("backup", backup)
    cluster.kubectl("create", "configmap", "later")
    restore_and_expire_watches(cluster, backup)
    assert "later" not in cluster.kubectl("get", "configmaps", "-o", "name")


def test_products_still_work(site: Site) -> None:
    site.use_everything()
    site.kubeforge("status")


def test_no_service_has_logged_a_traceback(site: Site) -> None:
    assert site.journal_lines("Traceback", since=site.stack.memory["upgraded at"]) == []
