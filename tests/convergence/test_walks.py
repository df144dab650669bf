"""The state after `up` depends on the inventory alone, and `down` restores the machines."""

import itertools
import shutil

import pytest

from tests.convergence import inventories, snapshots, workload
from tests.convergence.walk import Files, installed
from tests.e2e.cluster import ROLLOUT_SECONDS, eventually
from tests.flannel import images as flannel_images

WALKS = inventories.walks()
_WAYS = ("from a new admin directory", "with a kill", "plainly")


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return Files(tmp_path_factory.mktemp("files"))


def fresh_state(directory, files, row, problems):
    with installed(directory, files, row, problems) as walk:
        return walk.settled_snapshot()


@pytest.mark.parametrize("installs", [1, pytest.param(2, marks=pytest.mark.long)])
def test_turning_most_features_on_and_off_gives_the_same_cluster_as_a_fresh_install(
    tmp_path, files, installs
):
    """With two installs, the state with the features is also compared with a cluster that always had them."""
    problems, nothing, everything = [], frozenset(), inventories.most_features()
    with_everything = fresh_state(tmp_path / "fresh", files, everything, problems) if installs == 2 else None
    with installed(tmp_path / "walk", files, nothing, problems) as walk:
        with_nothing = walk.settled_snapshot()
        walk.change(everything, "with a kill")
        if with_everything:
            walk.compare("after turning the features on", with_everything)
        else:
            walk.settled_snapshot()
        walk.change(nothing, "from a new admin directory")
        walk.compare("after turning the features off", with_nothing)
        walk.check_that_up_changes_nothing()
        check_node_storage_is_removed_only_without_volumes(walk)
    assert not problems, "\n".join(problems)


def check_node_storage_is_removed_only_without_volumes(walk):
    for settings in ({"path": "/srv/volumes"}, {"enabled": False}):
        walk.write_inventory(walk.row, node_storage=settings)
        result = walk.cluster.kubeforge("plan", seconds=ROLLOUT_SECONDS, expect=None)
        assert result.returncode and "still has volumes or snapshots (1)" in " ".join(result.stderr.split())
    walk.cluster.kubectl("delete", "namespace", workload.NAMESPACE, seconds=180)
    eventually(lambda: not walk.cluster.get("pv")["items"], what="the deletion of the volume")
    walk.cluster.up()
    state = snapshots.of_machines(walk.servers)
    mentions = [key for key in state if "node-storage" in key or "/volumes" in key]
    walk.note("after turning node-storage off", [f"left over: {key}" for key in mentions])
    assert "node-storage" not in state["w1 units"]


@pytest.mark.parametrize("name", WALKS)
@pytest.mark.long
def test_every_step_gives_the_same_cluster_as_a_fresh_install(tmp_path, files, name):
    if "flannel" in name and not (files.directory / "flannel.tar").exists():
        assert shutil.which("go"), "flannel's images are built with Go 1.27"
        flannel_images.build(tmp_path)
        for file in ("kube-flannel.yml", "flannel.tar", "plugin.tar"):
            shutil.move(tmp_path / file, files.directory)
    problems, (first, *others) = [], WALKS[name]
    expected = {
        row: fresh_state(tmp_path / f"fresh{number}", files, row, problems)
        for number, row in enumerate(others)
    }
    ways = itertools.islice(itertools.cycle(_WAYS), inventories.SEED + list(WALKS).index(name), None)
    with installed(tmp_path / "walk", files, first, problems) as walk:
        expected[first] = walk.settled_snapshot()
        for row, how in zip([*others, first] if others else [], ways, strict=False):
            walk.change(row, how)
            walk.compare(f"after a change {how}", expected[row])
    assert not problems, "\n".join(problems)
