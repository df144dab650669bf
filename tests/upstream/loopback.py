"""Upstream's API server as a process on loopback, with the admin host's view of it."""

import contextlib
import shutil
from dataclasses import dataclass

import httpx
import yaml

from kubeforge.inventory import load, model
from kubeforge.state import local as states
from tests.parity.api_server import ApiServer, api_server
from tests.parity.implementations import Implementation
from tests.support import releases


@dataclass
class LoopbackCluster:
    server: ApiServer
    admin: httpx.Client
    inventory: model.Inventory
    state: states.ClusterState

    def create(self, path, obj, **parameters):
        response = self.admin.post(path, json=obj, params=parameters)
        assert response.status_code == 201, response.text
        return response.json()

    def get(self, path):
        """Returns an object, or an empty dict if there is none."""
        response = self.admin.get(path)
        assert response.status_code in (200, 404), response.text
        return response.json() if response.status_code == 200 else {}


@contextlib.contextmanager
def loopback_cluster(binaries, directory, flags=None, **settings):
    """Yields a cluster whose inventory selects all of upstream's binaries. Only its API server runs."""
    upstream = {"version": releases.upstream_version(binaries), "path": str(binaries), "components": ["all"]}
    groups = {"control_plane": {"hosts": {"cp1": {"ansible_host": "192.0.2.11"}}}}
    variables = {"kubeforge": {"upstream": upstream, "service_cidr": "10.96.0.0/16", **settings}}
    (directory / "inventory.yml").write_text(yaml.safe_dump({"all": {"vars": variables, "children": groups}}))
    with (
        api_server(Implementation("upstream", binaries), directory, flags) as server,
        server.client() as admin,
    ):
        state = states.ClusterState(directory / "state")
        state.pki_dir.mkdir(parents=True)
        shutil.copy(server.kubeconfig(), state.super_admin_kubeconfig)
        shutil.copy(server.pki.ca_file, state.pki_dir / "ca.crt")
        shutil.copy(server.pki.ca_key_file, state.pki_dir / "ca.key")
        yield LoopbackCluster(server, admin, load.load(directory / "inventory.yml"), state)
