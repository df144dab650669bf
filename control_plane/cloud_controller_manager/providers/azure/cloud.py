"""Assembles the Azure cloud provider."""

from control_plane.cloud_controller_manager.interface import (
    CloudError,
    Forbidden,
    Instances,
    LoadBalancers,
    Routes,
)
from control_plane.cloud_controller_manager.providers.azure import config
from control_plane.component_base.flags import UsageError

try:
    from control_plane.cloud_controller_manager.providers.azure.api import Api, ApiError
except ImportError as error:
    raise UsageError(f"--cloud-provider azure needs the extra node-azure: {error}") from error
from control_plane.cloud_controller_manager.providers.azure.instances import AzureInstances
from control_plane.cloud_controller_manager.providers.azure.load_balancers import AzureLoadBalancers
from control_plane.cloud_controller_manager.providers.azure.routes import AzureRoutes


class AzureCloud:
    """Provides instances and load balancers on Azure, and routes if a route table is configured."""

    name = "azure"

    def __init__(self, api: Api) -> None:
        self._api = api
        self.instances: Instances | None = AzureInstances(api)
        self.load_balancers: LoadBalancers | None = AzureLoadBalancers(api)
        self.routes: Routes | None = AzureRoutes(api) if api.config.routeTableName else None

    async def start(self) -> None:
        """Checks the subscription, resource names and credentials with one cheap call."""
        group_id = self._api.config.security_group_id
        try:
            security_group = await self._api.get(group_id)
        except ApiError as error:
            raise (Forbidden(str(error)) if error.status == 403 else error) from error
        if security_group is None:
            raise CloudError(f"the network security group {group_id} does not exist")

    async def close(self) -> None:
        self._api.close()


def make(config_file: str) -> AzureCloud:
    """Creates the provider from azure.json.

    Raises: UsageError.
    """
    settings = config.load(config_file)
    try:
        return AzureCloud(Api(settings))
    except (CloudError, ValueError) as error:
        raise UsageError(f"cloud provider azure: {error}") from error
