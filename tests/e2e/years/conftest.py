"""One single-node and one HA cluster go through what time does to clusters. No test changes a clock.

With YEARS_DIRECTORY, the cluster stays in that directory, and the next run continues with it.
"""

import os
from pathlib import Path

import pytest
import yaml

from tests.e2e.cluster import Cluster, copy_inventory
from tests.e2e.years import aged_cluster

_INVENTORIES = {"single": "single.yml", "ha": "local.yml"}
_CA_SECONDS = 300
_FIRST, _LAST = ("test_time",), ("test_addresses", "test_new_machines")


def pytest_collection_modifyitems(items):
    def position(item):
        is_here = item.path.parent == Path(__file__).parent
        return is_here and (item.path.stem in _LAST) - (item.path.stem in _FIRST)

    def applies(item):
        marker = item.get_closest_marker("only_on")
        return not marker or _INVENTORIES[marker.args[0]] == item.callspec.params["aged"]

    items[:] = sorted(filter(applies, items), key=position)


@pytest.fixture(
    scope="session",
    params=[
        pytest.param(_INVENTORIES["single"], id="single"),
        pytest.param(_INVENTORIES["ha"], id="ha", marks=pytest.mark.long),
    ],
)
def aged(request, tmp_path_factory):
    """A cluster, and the checksum of its volume. Its CAs expire soon if a test waits for that."""
    inventory = copy_inventory(request.param, name="e2e-years", network="10.83.17.0/24")
    settings, groups = inventory["all"]["vars"]["kubeforge"], inventory["all"]["children"]
    if "workers" in groups:
        groups["workers"]["hosts"] = dict(list(groups["workers"]["hosts"].items())[:1])
    if any("cas_have_expired" in item.name for item in request.session.items):
        lifetime = f"{_CA_SECONDS}s"
        settings["pki"] = {"ca_lifetime": lifetime, "leaf_lifetime": lifetime, "renew_before": "30s"}
    kept = os.environ.get("YEARS_DIRECTORY")
    directory = Path(kept) if kept else tmp_path_factory.mktemp("years")
    cluster = Cluster(directory, "e2e-years", inventory, mirror=True)
    try:
        if not cluster.kubeconfig.exists():
            cluster.up()
            aged_cluster.create_volume(cluster)
        settings.pop("pki", None)
        cluster.inventory.write_text(yaml.safe_dump(inventory, sort_keys=False))
        checksum = aged_cluster.read_volume(cluster)
        assert checksum
        yield cluster, checksum
    finally:
        if not kept:
            cluster.down()
