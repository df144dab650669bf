"""The objects with which `verify` tests the pod network."""

from pathlib import Path

import msgspec
import pytest

from kubeforge import resources
from kubeforge.config.images import ImageSettings
from kubeforge.inventory import load
from kubeforge.objects import manifests
from kubeforge.software.bundle import images

INVENTORY = load.load(Path(__file__).parents[4] / "inventories" / "local.yml")


@pytest.mark.parametrize(
    ("setting", "image", "program"),
    [("", images.BUSYBOX, "nettool"), ("own/busybox:1", "own/busybox:1", "sh")],
)
def test_probe_pods_run_the_test_image_on_their_nodes(setting, image, program):
    settings = msgspec.structs.replace(INVENTORY.settings, images=ImageSettings(test=setting))
    values = manifests.template_values(msgspec.structs.replace(INVENTORY, settings=settings), b"", "", "")
    values |= {"namespace": "probe", "server_address": "10.96.0.7", "server_second": ""}
    values |= {"server_node": "a", "target_node": "b", "client_node": "c"}
    _, service, *pods = manifests.render(resources.path("templates/verify"), values)
    for pod, node in zip(pods, "abc", strict=True):
        (container,) = pod["spec"]["containers"]
        assert (container["image"], container["command"][0]) == (image, program)
        assert container["imagePullPolicy"] == "IfNotPresent"
        assert pod["metadata"]["namespace"] == service["metadata"]["namespace"] == "probe"
        assert pod["spec"]["tolerations"] == [{"operator": "Exists"}]
        required = pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        assert required["nodeSelectorTerms"][0]["matchFields"][0]["values"] == [node]
    assert service["spec"]["selector"].items() <= pods[0]["metadata"]["labels"].items()
    assert "10.96.0.7" in " ".join(pods[-1]["spec"]["containers"][0]["command"])
