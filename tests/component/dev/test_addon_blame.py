"""An add-on's error explains the pods of its current template, with real controllers."""

import asyncio
import json
from pathlib import Path

import pytest

from control_plane.api import resources
from control_plane.client import config, rest
from kubeforge.addons import objects, waiting
from tests.component.dev.conftest import Start
from tests.support.waiting import eventually


@pytest.mark.parametrize(
    ("resource", "explanation"),
    [(resources.DEPLOYMENTS, "second:1"), (resources.STATEFUL_SETS, "kubectl delete pod web-0 -n default")],
    ids=["Deployment", "StatefulSet"],
)
def test_the_pod_of_a_corrected_image_is_not_blamed(start: Start, tmp_path: Path, resource, explanation):
    running, kubectl = start("--pods=image=missing")

    async def reason() -> str:
        async with rest.Client(config.load_kubeconfig(str(running.kubeconfig))) as api:
            key = objects.Key("apps", resource.kind, "default", "web")
            return str(*await waiting.find_unready(api, [(resource, key)]))

    for image, expected in (("first:1", "first:1"), ("second:1", explanation)):
        template = {
            "metadata": {"labels": {"a": "b"}},
            "spec": {"containers": [{"name": "c", "image": image}]},
        }
        spec = {"selector": {"matchLabels": {"a": "b"}}, "template": template}
        manifest = {"apiVersion": "apps/v1", "kind": resource.kind, "metadata": {"name": "web"}, "spec": spec}
        (tmp_path / "web.json").write_text(json.dumps(manifest))
        kubectl("apply", "-f", str(tmp_path / "web.json"))

        def is_explained(image: str = image, expected: str = expected) -> bool:
            text = asyncio.run(reason())
            assert "first:1" not in text or image == "first:1" or "previous template" in text
            return expected in text

        eventually(is_explained)
