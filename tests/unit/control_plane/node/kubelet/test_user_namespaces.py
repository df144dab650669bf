"""User namespaces: each pod gets its own ID range."""

import shutil
from pathlib import Path

import pytest

from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import cri_translation, dns
from control_plane.node.kubelet.user_namespaces import (
    ID_RANGE_UNIT,
    UserNamespaceError,
    UserNamespaces,
    split_id_ranges,
)


def create_pod_directories(root: Path, *names: str) -> None:
    for name in names:
        (root / "pods" / name).mkdir(parents=True)


async def test_user_namespace_id_range_is_unique_per_pod_and_freed_on_removal(tmp_path: Path) -> None:
    create_pod_directories(tmp_path, "a", "b", "c")
    users = UserNamespaces(str(tmp_path), ID_RANGE_UNIT, 2)
    mappings = await users.get_or_allocate("a")
    [mapping] = mappings.uids
    assert (mapping.host_id, mapping.container_id, mapping.length) == (ID_RANGE_UNIT, 0, ID_RANGE_UNIT)
    assert list(mappings.gids) == list(mappings.uids)
    # A new kubelet knows what the old one gave.
    users = UserNamespaces(str(tmp_path), ID_RANGE_UNIT, 2)
    assert (await users.get_or_allocate("b")).uids[0].host_id == 2 * ID_RANGE_UNIT
    assert await users.get_or_allocate("a") == mappings
    assert (await users.get_or_allocate("c")).uids[0].host_id == 3 * ID_RANGE_UNIT, (
        "terminating pods can exceed maxPods"
    )
    (tmp_path / "pods/c/userns").unlink()
    shutil.rmtree(tmp_path / "pods" / "a")
    assert (await users.get_or_allocate("c")).uids[0].host_id == ID_RANGE_UNIT


async def test_stored_id_range_that_mismatches_settings_is_reported(tmp_path: Path) -> None:
    create_pod_directories(tmp_path, "a")
    await UserNamespaces(str(tmp_path), ID_RANGE_UNIT, 2).get_or_allocate("a")
    with pytest.raises(UserNamespaceError, match="drain the node"):
        await UserNamespaces(str(tmp_path), 2 * ID_RANGE_UNIT, 2).get_or_allocate("a")
    (tmp_path / "pods/a/userns").write_text("{")
    with pytest.raises(UserNamespaceError, match="invalid user namespace mappings file"):
        await UserNamespaces(str(tmp_path), ID_RANGE_UNIT, 2).get_or_allocate("a")


def test_id_ranges_come_from_subordinate_ids_of_kubelet_user() -> None:
    assert split_id_ranges("0: kubelet 65536 7208960\n", ID_RANGE_UNIT, 110) == range(
        ID_RANGE_UNIT, 111 * ID_RANGE_UNIT, ID_RANGE_UNIT
    )


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("0: kubelet 65536 65536\n1: kubelet 1310720 65536\n", "must have one range"),
        ("0: kubelet 100000 7208960\n", "begin at a multiple"),
        ("0: kubelet 0 7208960\n", "begin at a multiple"),
        ("0: kubelet 65536 7208961\n", "a multiple of 65536 long"),
        ("0: kubelet 65536 4294901760\n", "must end below 4294967295"),
        ("0: kubelet 65536 65536\n", "not enough for 110 pods"),
    ],
)
def test_unusable_subordinate_id_range_is_reported(text: str, problem: str) -> None:
    with pytest.raises(UserNamespaceError, match=problem):
        split_id_ranges(text, ID_RANGE_UNIT, 110)


def test_user_namespace_mappings_reach_cri_sandbox_and_mounts() -> None:
    node = cri_translation.Node(name="n", memory_capacity=1 << 30, root_dir="/")
    pod = {"metadata": {"name": "p", "namespace": "ns"}, "spec": {"containers": [{"name": "c"}]}}
    mapping = cri.IDMapping(host_id=ID_RANGE_UNIT, container_id=0, length=ID_RANGE_UNIT)
    users = cri.UserNamespace(mode=cri.POD, uids=[mapping], gids=[mapping])
    resolver = dns.Resolver()
    sandbox = cri_translation.build_sandbox_config(pod, 0, resolver, "/", node, users)
    assert sandbox.linux.security_context.namespace_options.userns_options == users
    host_sandbox = cri_translation.build_sandbox_config(pod, 0, resolver, "/", node)
    assert not host_sandbox.linux.security_context.namespace_options.HasField("userns_options")
    inputs = cri_translation.Inputs(
        image=cri.Image(), environment={}, mounts=(cri.Mount(container_path="/a"),), users=users
    )
    container = cri_translation.build_container_config(pod, pod["spec"]["containers"][0], inputs, node)
    assert container.linux.security_context.namespace_options.userns_options == users
    assert list(container.mounts[0].uidMappings) == list(container.mounts[0].gidMappings) == [mapping]
