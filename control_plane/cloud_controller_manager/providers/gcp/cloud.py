"""Assembles the Google Cloud provider."""

from control_plane.cloud_controller_manager.interface import (
    CloudError,
    Forbidden,
    Instances,
    LoadBalancers,
    Routes,
)
from control_plane.cloud_controller_manager.providers.gcp import config
from control_plane.component_base.flags import UsageError

try:
    from control_plane.cloud_controller_manager.providers.gcp.api import Api, ApiError
except ImportError as error:
    raise UsageError(f"--cloud-provider gcp needs the extra node-gcp: {error}") from error
from control_plane.cloud_controller_manager.providers.gcp.instances import GcpInstances
from control_plane.cloud_controller_manager.providers.gcp.load_balancers import GcpLoadBalancers
from control_plane.cloud_controller_manager.providers.gcp.routes import GcpRoutes


class GcpCloud:
    """Provides instances, load balancers and routes on Google Cloud."""

    name = "gcp"

    def __init__(self, api: Api) -> None:
        self._api = api
        self.instances: Instances | None = GcpInstances(api)
        self.load_balancers: LoadBalancers | None = GcpLoadBalancers(api)
        self.routes: Routes | None = GcpRoutes(api)

    async def start(self) -> None:
        """Checks the project, region and credentials with one cheap call."""
        request = self._api.compute.regions().get(project=self._api.project, region=self._api.region)
        try:
            await self._api.call(request)
        except ApiError as error:
            raise (Forbidden(str(error)) if error.code == 403 else error) from error

    async def close(self) -> None:
        self._api.close()


def make(config_file: str) -> GcpCloud:
    """Creates the provider from gce.conf.

    Raises: UsageError.
    """
    try:
        return GcpCloud(Api(config.load(config_file)))
    except CloudError as error:
        raise UsageError(f"cloud provider gcp: {error}") from error
