"""A simulated Azure whose VMs are real local machines.

The cloud controller manager runs with the installer's configuration, so it gets its token from the metadata
service and calls management.azure.com. The machines resolve that name to the simulation.
"""

import base64
import contextlib
import os
import sys
from collections.abc import Iterator
from email.message import Message
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest

from tests.component.cloud_controller_manager.azure_world import LOCATION, TOKEN, SimulatedAzure
from tests.component.kubeforge.cloud import azure_account, conftest
from tests.component.kubeforge.cloud.plugin import Properties
from tests.e2e import cloud_network, cluster
from tests.e2e.cloud_network import CLUSTER

_REGISTRY = (
    f"{azure_account.SUBSCRIPTION}/resourceGroups/hub/providers/Microsoft.ContainerRegistry/registries/shop"
)
#: The command line, with the Resource Manager that it calls itself replaced by the simulated one.
_KUBEFORGE = """\
import runpy, ssl, urllib.request
from kubeforge.pulumi.azure import power
power.MANAGER = {url!r}
context = ssl.create_default_context()
context.load_verify_locations({certificate!r})
urllib.request.install_opener(urllib.request.build_opener(urllib.request.HTTPSHandler(context=context)))
runpy.run_module("kubeforge", run_name="__main__")
"""


@contextlib.contextmanager
def open_region(directory: Path, patch: pytest.MonkeyPatch) -> Iterator[cloud_network.Region]:
    gateway = cloud_network.NETWORK.gateway
    patch.setenv("ARM_CLIENT_ID", "testing")
    patch.setenv("no_proxy", f"{os.environ.get('no_proxy', '')},{gateway}".lstrip(","))
    with cloud_network.fenced_network(directory), ResourceManager(directory, CLUSTER, gateway) as world:
        certificate = world.environment["REQUESTS_CA_BUNDLE"]
        program = _KUBEFORGE.format(url=world.url, certificate=certificate)
        patch.setattr(cluster, "kubeforge_command", lambda: [sys.executable, "-c", program])
        cloud_network.serve_to_machines(cloud_network.CLOUD_API, 443, int(world.url.rpartition(":")[2]))
        subscription = Subscription(world, Path(certificate).read_bytes())
        with (
            cloud_network.metadata_service(subscription.metadata, {}),
            conftest.engine("azure-native", subscription, patch, programs=os.environ["PATH"]) as engine,
        ):
            yield cloud_network.Region(
                provider="azure",
                settings={"region": LOCATION, "registries": [_REGISTRY]},
                ssh_user="kubeforge",
                zone=f"{LOCATION}-1",
                provider_id=rf"azure://{azure_account.SUBSCRIPTION}/resourceGroups/\S+/virtualMachines/[-\w]+",
                engine=engine,
                delete_vm=subscription.delete_vm,
                backends=subscription.backends,
                connect=subscription.connect,
                leftovers=lambda: sorted(subscription.remaining_resources),
            )
        assert world.problems == []


class ResourceManager(SimulatedAzure):
    """Assigns public addresses of the fenced network."""

    def __init__(self, directory: Path, cluster: str, host: str) -> None:
        super().__init__(directory, cluster, host)
        self._public_addresses: dict[str, str] = {}

    def _public_address(self, path: str) -> str:
        unused = str(cloud_network.OUTSIDE[10 + len(self._public_addresses)])
        return self._public_addresses.setdefault(path.lower(), unused)


class Subscription(azure_account.AzureAccount):
    """Creates the stack's resources in the simulation, and its VMs on this computer."""

    def __init__(self, world: ResourceManager, certificate: bytes) -> None:
        super().__init__(world)
        self._files = cloud_network.trusting("REQUESTS_CA_BUNDLE", certificate)

    def _put(self, type_name: str, identity: str, requested: Properties) -> Properties:
        if type_name != "NetworkInterface":
            return super()._put(type_name, identity, requested)
        with self._lock:
            address = self._addresses.setdefault(
                identity, str(cloud_network.INSIDE[10 + len(self._addresses)])
            )
        outputs = super()._put(type_name, identity, requested)
        self._properties(identity)["ipConfigurations"][0]["properties"]["privateIPAddress"] = address
        return outputs

    def create(self, kind: str, name: str, inputs: Properties) -> tuple[str, Properties]:
        identity, outputs = super().create(kind, name, inputs)
        if kind.endswith(":VirtualMachine"):
            profile, interface = inputs["osProfile"], self._interface_of(identity)
            public_ip, address = interface.get("publicIPAddress"), interface["privateIPAddress"]
            cloud_network.start_instance(
                profile["computerName"],
                address,
                user=profile["adminUsername"],
                key=profile["linuxConfiguration"]["ssh"]["publicKeys"][0]["keyData"],
                public_address=self._properties(public_ip["id"])["ipAddress"] if public_ip else "",
                files=self._files,
                hosts=f"{cloud_network.CLOUD_API} management.azure.com\n",
                boot_script=base64.b64decode(profile.get("customData", "")).decode(),
            )
            for pool in interface.get("loadBalancerBackendAddressPools", ()):
                balancer = self._properties(pool["id"].rsplit("/", 2)[0])
                rule = balancer["loadBalancingRules"][0]["properties"]
                cloud_network.balance(
                    self._frontend_address(balancer), rule["frontendPort"], address, rule["backendPort"]
                )
        return identity, outputs

    def delete(self, kind: str, identity: str, last_outputs: Properties) -> None:
        if kind.endswith(":VirtualMachine") and identity.lower() in self.world.resources:
            cloud_network.remove_instance(self._interface_of(identity)["privateIPAddress"])
        super().delete(kind, identity, last_outputs)

    def _properties(self, identity: str) -> Properties:
        properties: Properties = self.world.resources[identity.lower()]["properties"]
        return properties

    def _interface_of(self, machine: str) -> Properties:
        (interface,) = self._properties(machine)["networkProfile"]["networkInterfaces"]
        settings: Properties = self._properties(interface["id"])["ipConfigurations"][0]["properties"]
        return settings

    def _frontend_address(self, balancer: Properties) -> str:
        (frontend,) = balancer["frontendIPConfigurations"]
        return str(self._properties(frontend["properties"]["publicIPAddress"]["id"])["ipAddress"])

    def _vm_at(self, address: str) -> Properties:
        machines = self.world.resources_of("virtualMachines")
        return next(vm for vm in machines if self._interface_of(vm["id"])["privateIPAddress"] == address)

    def metadata(self, address: str, target: str, headers: Message) -> Any:
        """A VM gets a token only for an identity that is assigned to it."""
        url = urlsplit(target)
        query = dict(parse_qsl(url.query))
        identities = self._vm_at(address).get("identity", {}).get("userAssignedIdentities", ())
        client_ids = [self.other_resources[identity]["clientId"] for identity in identities]
        is_valid = (url.path, headers["Metadata"]) == ("/metadata/identity/oauth2/token", "true")
        if not is_valid or query.get("client_id") not in client_ids:
            return None
        return {
            "access_token": TOKEN,
            "expires_in": "3600",
            "token_type": "Bearer",
            "resource": query["resource"],
        }

    def delete_vm(self, address: str) -> None:
        self.delete_machine(self._vm_at(address)["name"])
        cloud_network.remove_instance(address)

    def _service_balancers(self) -> list[Properties]:
        return [
            item["properties"] for item in self.world.resources_of("loadBalancers") if item["name"] == CLUSTER
        ]

    def backends(self) -> set[str]:
        return {
            entry["properties"]["ipAddress"]
            for balancer in self._service_balancers()
            for entry in balancer["backendAddressPools"][0]["properties"].get(
                "loadBalancerBackendAddresses", ()
            )
        }

    def connect(self, backend: str) -> str:
        (balancer,) = self._service_balancers()
        address, rule = self._frontend_address(balancer), balancer["loadBalancingRules"][0]["properties"]
        if rule["enableFloatingIP"]:
            cloud_network.pass_through(address, backend)
        else:
            cloud_network.balance(address, rule["frontendPort"], backend, rule["backendPort"])
        return address
