"""What a node's network service may publish about its key, under an installed cluster's objects."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec
import pytest

from control_plane.api import errors
from control_plane.api.meta import annotations_of, name_of
from control_plane.api.resources import NODES
from control_plane.client.config import load_kubeconfig
from control_plane.client.rest import Client
from control_plane.node.network import wireguard
from kubeforge import resources
from kubeforge.config.pod_network import NetworkSettings
from kubeforge.inventory import load
from kubeforge.objects import builtin_objects, manifests

ROOT = Path(__file__).parents[3]
TRIES = 400
"""Until the policy is in force."""


def encryption_addon_objects() -> list[Any]:
    inventory = load.load(ROOT / "inventories/local.yml")
    network = NetworkSettings(encryption="wireguard")
    settings = msgspec.structs.replace(inventory.settings, network=network)
    values = manifests.template_values(msgspec.structs.replace(inventory, settings=settings), b"CA", "", "")
    rendered = manifests.render(resources.path("templates/addons"), values)
    return [obj for obj in rendered if name_of(obj) in ("kubeforge:encryption", "kubeforge-encryption")]


async def node_patch_rejection(client: Client, name: str, metadata: dict[str, Any]) -> str:
    """Why an update of a Node is rejected, or "" if it is allowed."""
    try:
        await client.patch(NODES, name, {"metadata": metadata})
    except errors.StatusError as error:
        return error.message
    return ""


async def test_network_service_can_publish_only_its_own_node_key(launcher: Any) -> None:
    server = launcher()
    node_kubeconfig = server.kubeconfig("system:kube-network:n1", "system:kube-networks")
    try:
        async with (
            Client(load_kubeconfig(str(server.kubeconfig())), "test") as admin,
            Client(load_kubeconfig(str(node_kubeconfig)), "test") as client,
        ):
            for name in ("n1", "n2"):
                await admin.create(NODES, {"metadata": {"name": name, "annotations": {"kept": "yes"}}})
            objects = encryption_addon_objects()
            assert len(objects) == 4
            for obj in objects:
                await builtin_objects.apply_object(admin, obj)
            for _ in range(TRIES):
                if "may only publish its own node's key" in await node_patch_rejection(
                    client, "n2", {"annotations": {"try": "x"}}
                ):
                    break
                await asyncio.sleep(0.05)
            else:
                pytest.fail("the policy is not in force")
            await wireguard.publish_annotation(client, "n1", wireguard.ANNOTATION, "key")
            node_annotations = annotations_of(await admin.get(NODES, "n1"))
            assert node_annotations == {"kept": "yes", wireguard.ANNOTATION: "key"}
            for metadata in (
                {"labels": {"zone": "mine"}},
                {"annotations": {"other": "x"}},
                {"annotations": {"kept": None}},
                {"annotations": {"kept": "no"}},
            ):
                assert "may only change the key on its Node" in await node_patch_rejection(
                    client, "n1", metadata
                )
            assert await node_patch_rejection(client, "n2", {"annotations": {wireguard.ANNOTATION: "key"}})
            await wireguard.publish_annotation(client, "n1", wireguard.ANNOTATION, None)
            assert annotations_of(await admin.get(NODES, "n1")) == {"kept": "yes"}
    finally:
        server.stop()
