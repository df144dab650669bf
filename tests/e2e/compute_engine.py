"""A simulated Google Cloud whose instances are real local machines.

The cloud controller manager runs with the installer's configuration, so it gets its token from the metadata
server and calls compute.googleapis.com. The machines resolve both names to the simulation.
"""

import contextlib
import os
import ssl
from collections.abc import Iterator
from email.message import Message
from http.server import ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.component.cloud_controller_manager import gcp_world
from tests.component.cloud_controller_manager.gcp_world import PROJECT, REGION, ZONES
from tests.component.kubeforge.cloud import conftest, gcp_account
from tests.component.kubeforge.cloud.plugin import Properties
from tests.e2e import cloud_network
from tests.e2e.cloud_network import CLUSTER
from tests.support import certs

_API_NAME = "compute.googleapis.com"
_REGION_PATH = f"projects/{PROJECT}/regions/{REGION}"
_HOSTS = f"{cloud_network.CLOUD_API} {_API_NAME}\n{cloud_network.METADATA} metadata.google.internal\n"


@contextlib.contextmanager
def open_region(directory: Path, patch: pytest.MonkeyPatch) -> Iterator[cloud_network.Region]:
    patch.setenv("GOOGLE_OAUTH_ACCESS_TOKEN", "testing")
    key, key_file = certs.new_key(), directory / "google.pem"
    certificate = certs.certificate("google", key, ca=True, sans=[_API_NAME])
    key_file.write_bytes(certs.pem(key, certificate))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(key_file)
    with cloud_network.fenced_network(directory), ComputeEngine(directory, CLUSTER) as world:
        project = Project(world, certs.pem(certificate))
        server = ThreadingHTTPServer((cloud_network.NETWORK.gateway, 0), gcp_world.make_handler_class(world))
        server.socket = context.wrap_socket(server.socket, server_side=True)
        with (
            cloud_network.serving(server, cloud_network.CLOUD_API, 443),
            cloud_network.metadata_service(project.metadata, {"Metadata-Flavor": "Google"}),
            conftest.engine("gcp", project, patch, programs=os.environ["PATH"]) as engine,
        ):
            yield cloud_network.Region(
                provider="gcp",
                settings={
                    "region": REGION,
                    "project": PROJECT,
                    "registries": [f"{REGION}-docker.pkg.dev/{PROJECT}/shop"],
                },
                ssh_user="kubeforge",
                zone=ZONES[0],
                provider_id=rf"gce://{PROJECT}/{ZONES[0]}/{CLUSTER}-[-\w]+",
                engine=engine,
                delete_vm=project.delete_vm,
                backends=project.backends,
                connect=project.connect,
                leftovers=lambda: sorted(project.remaining_resources - {_REGION_PATH}),
            )
        assert world.problems == []


class ComputeEngine(gcp_world.SimulatedGcp):
    """Assigns addresses of the fenced network."""

    def __init__(self, directory: Path, cluster: str) -> None:
        super().__init__(directory, cluster)
        self._private_addresses = (str(cloud_network.INSIDE[number]) for number in range(10, 200))
        self._public_addresses = (str(cloud_network.OUTSIDE[number]) for number in range(10, 200))

    def _assign_addresses(self, instance: dict[str, Any]) -> None:
        super()._assign_addresses(instance)
        (interface,) = instance["networkInterfaces"]
        interface["networkIP"] = next(self._private_addresses)
        interface["network"] = self.resources[self._reference_to_path(interface["subnetwork"])]["network"]

    def _unused_address(self, prefix: str) -> str:
        return next(self._public_addresses)


def _address_of(instance: Properties) -> str:
    return str(instance["networkInterfaces"][0]["networkIP"])


class Project(gcp_account.GcpAccount):
    """Creates the stack's resources in the simulation, and its instances on this computer."""

    def __init__(self, world: ComputeEngine, certificate: bytes) -> None:
        super().__init__(world)
        self._files = cloud_network.trusting("HTTPLIB2_CA_CERTS", certificate)
        world.put(_REGION_PATH, {"name": REGION})

    def create(self, kind: str, name: str, inputs: Properties) -> tuple[str, Properties]:
        identity, outputs = super().create(kind, name, inputs)
        if kind.endswith(":Instance"):
            (interface,) = outputs["networkInterfaces"]
            user, _, key = inputs["metadata"]["ssh-keys"].partition(":")
            cloud_network.start_instance(
                inputs["name"],
                interface["networkIp"],
                user=user,
                key=key,
                public_address=next((access["natIp"] for access in interface["accessConfigs"]), ""),
                files=self._files,
                hosts=_HOSTS,
                boot_script=inputs["metadata"].get("startup-script", ""),
            )
        elif kind.endswith(":ForwardingRule"):
            (group,) = self._linked(inputs["backendService"])["backends"]
            backend = _address_of(self._linked(self._linked(group["group"])["members"][0]))
            port = int(inputs["ports"][0])
            cloud_network.balance(self._linked(inputs["ipAddress"])["address"], port, backend, port)
        return identity, outputs

    def delete(self, kind: str, identity: str, last_outputs: Properties) -> None:
        instance = self.world.resources.get(identity) if kind.endswith(":Instance") else None
        super().delete(kind, identity, last_outputs)
        if instance:
            cloud_network.remove_instance(_address_of(instance))

    def _linked(self, link: str) -> Properties:
        return self.world.resources[link[link.index("projects/") :]]

    def _instance_at(self, address: str) -> Properties:
        return next(item for item in self.world.resources_of("instances") if _address_of(item) == address)

    def metadata(self, address: str, target: str, headers: Message) -> Any:
        """Only an instance with a service account gets a token."""
        path = urlsplit(target).path.removeprefix("/computeMetadata/v1")
        if headers["Metadata-Flavor"] != "Google":
            return None
        responses: dict[str, Any] = {"/": "computeMetadata/", "/project/project-id": PROJECT}
        for account in self._instance_at(address)["serviceAccounts"]:
            for name in ("default", account["email"]):
                responses[f"/instance/service-accounts/{name}/"] = {**account, "aliases": ["default"]}
                token = {"access_token": gcp_world.TOKEN, "expires_in": 3600, "token_type": "Bearer"}
                responses[f"/instance/service-accounts/{name}/token"] = token
        return responses.get(path)

    def delete_vm(self, address: str) -> None:
        self.world.delete_instance(self._instance_at(address)["name"])
        for endpoints in self.world.members.values():
            endpoints[:] = [endpoint for endpoint in endpoints if endpoint["ipAddress"] != address]
        cloud_network.remove_instance(address)

    def _service_rules(self) -> list[Properties]:
        return [
            rule for rule in self.world.resources_of("forwardingRules") if rule["name"] != f"{CLUSTER}-api"
        ]

    def backends(self) -> set[str]:
        return {
            endpoint["ipAddress"]
            for rule in self._service_rules()
            for backend in self._linked(rule["backendService"]).get("backends", ())
            for endpoint in self.world.members[backend["group"][backend["group"].index("projects/") :]]
        }

    def connect(self, backend: str) -> str:
        (rule,) = self._service_rules()
        cloud_network.pass_through(rule["IPAddress"], backend)
        return str(rule["IPAddress"])
