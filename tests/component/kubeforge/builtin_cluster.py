"""An API server with two Nodes, to which tests apply the built-in objects."""

import asyncio
import itertools
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge import api_session, resources
from kubeforge.inventory import load, model
from kubeforge.objects import builtin_objects, manifests
from kubeforge.state import local as states
from tests.component.apiserver.running_server import Launcher, RunningServer

_BASE = {"node_storage": {"enabled": False}, "metrics_server": False, "dns": {"provider": "coredns"}}


class Cluster:
    """Runs the stage against an API server, each time from a new admin host."""

    def __init__(self, server: RunningServer, directory: Path) -> None:
        self.server, self.admin, self._directory = server, server.admin, directory
        self._kubeconfig = server.kubeconfig()
        self._numbers = itertools.count()

    def admin_host(
        self, settings: dict[str, Any], **worker: Any
    ) -> tuple[model.Inventory, states.ClusterState]:
        state = states.ClusterState(self._directory / f"admin-{next(self._numbers)}")
        state.pki_dir.mkdir(parents=True)
        shutil.copy(self._kubeconfig, state.super_admin_kubeconfig)
        shutil.copy(self.server.authority.cafile, state.pki_dir / "ca.crt")
        first = {"ansible_host": "192.0.2.11", "kubeforge_node_labels": {"a": "1", "b": "2"}}
        groups = {
            "control_plane": {"hosts": {"cp1": first}},
            "workers": {"hosts": {"w1": {"ansible_host": "192.0.2.12", **worker}}},
        }
        path = state.root / "cluster.yml"
        variables = {"kubeforge": _BASE | settings}
        path.write_text(yaml.safe_dump({"all": {"vars": variables, "children": groups}}))
        return load.load(path), state

    def converge(self, settings: dict[str, Any], **worker: Any) -> dict[str, Any]:
        """Run `up`, check that `plan` predicted it and is empty afterwards, and return the plan."""
        planned = builtin_objects.plan_changes(*self.admin_host(settings, **worker))
        changes = builtin_objects.run(*self.admin_host(settings, **worker), "", lambda *_: None)
        assert {(one.action, one.name) for one in planned} == {(one.action, one.name) for one in changes}
        assert builtin_objects.plan_changes(*self.admin_host(settings, **worker)) == ()
        return {f"{change.action} {change.name}": change.patch for change in planned}

    def get(self, path: str) -> Any:
        response = self.admin.get(path)
        assert response.status == 200, response.body
        return response.json

    def edit(self, path: str, patch: dict[str, Any]) -> None:
        response = self.admin.merge_patch(f"{path}?fieldManager=someone", patch)
        assert response.status == 200, response.body

    def install_as_earlier_release(self, settings: dict[str, Any]) -> None:
        """Write the objects with create and merge patches, as releases up to 0.4 do."""
        inventory, state = self.admin_host(settings)
        values = manifests.template_values(inventory, (state.pki_dir / "ca.crt").read_bytes(), "", "")

        async def install() -> None:
            async with api_session.connect(state) as api:
                for obj in manifests.render(resources.path("templates/addons"), values):
                    resource = manifests.RESOURCES[obj["apiVersion"], obj["kind"]]
                    name, namespace = obj["metadata"]["name"], obj["metadata"].get("namespace", "")
                    response = self.admin.get(resource.path(namespace, name))
                    if response.status == 404:
                        await api.create(resource, obj, namespace)
                    elif patch := manifests.merge_patch(obj, response.json):
                        await api.patch(resource, name, patch, namespace, field_manager="kubeforge")

        asyncio.run(install())


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("builtin")
    launcher = Launcher(directory)
    try:
        instance = Cluster(launcher(), directory)
        for name in ("cp1", "w1"):
            node = {"metadata": {"name": name, "labels": {"theirs": "1"}}}
            assert instance.admin.post("/api/v1/nodes", node).status == 201
        yield instance
    finally:
        launcher.close()


def pod_spec(memory: str = "0", **fields: str) -> dict[str, Any]:
    container = {"name": "main", "image": "app", "resources": {"requests": {"memory": memory}}}
    return {"containers": [container], **fields}


def create(cluster: Cluster, path: str, name: str, **fields: Any) -> None:
    response = cluster.admin.post(path, {"metadata": {"name": name}, **fields})
    assert response.status in (201, 409), response.body
