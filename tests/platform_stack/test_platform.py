"""The usual platform software works on one cluster, through everything that happens to a cluster.

The tests depend on each other, in this order. `platform_site.py` lists the environment variables.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from tests.e2e.released import RELEASED, install_release
from tests.e2e.restoring import restore_and_expire_watches
from tests.platform_stack.platform_site import Site, prepare_site
from tests.platform_stack.stack import WORKERS

#: The previous release's default is not CoreDNS, which Calico's and Cilium's policies need.
DNS = {"provider": "coredns"}
#: Release 0.4 neither forwards a third-party plugin's traffic nor opens its VXLAN port.
OLD_RELEASE_RULES = ("FORWARD -s 10.244.0.0/16", "FORWARD -d 10.244.0.0/16", "INPUT -p udp --dport 8472")


def edit_firewalls(site: Site, action: str) -> None:
    script = "\n".join(f"iptables -w {action} {rule} -j ACCEPT" for rule in OLD_RELEASE_RULES)
    for machine in site.servers.addresses:
        site.servers.shell(machine, script)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with prepare_site(tmp_path_factory.mktemp("platform")) as prepared:
        prepared.write_inventory(dns=DNS)
        edit_firewalls(prepared, "--append")
        prepared.kubeforge("up", program=install_release(RELEASED[-1], tmp_path_factory.mktemp("released")))
        yield prepared


def test_products_work_on_the_previous_release(site: Site) -> None:
    site.use_everything()


def test_upgrade_leaves_nothing_to_do(site: Site) -> None:
    site.kubeforge("up")
    edit_firewalls(site, "--delete")
    site.stack.is_upgraded, site.stack.memory["upgraded at"] = True, time.time()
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
    site.write_inventory({name: WORKERS[name] for name in remaining}, dns=DNS)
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
