"""Assembles the AWS cloud provider."""

from control_plane.cloud_controller_manager.interface import CloudError, Instances, LoadBalancers, Routes
from control_plane.cloud_controller_manager.providers.aws import config
from control_plane.cloud_controller_manager.providers.aws.api import Api
from control_plane.cloud_controller_manager.providers.aws.instances import AwsInstances
from control_plane.cloud_controller_manager.providers.aws.load_balancers import AwsLoadBalancers
from control_plane.cloud_controller_manager.providers.aws.routes import AwsRoutes
from control_plane.component_base.flags import UsageError


class AwsCloud:
    """Provides instances, load balancers and routes on AWS."""

    name = "aws"

    def __init__(self, api: Api) -> None:
        self._api = api
        self.instances: Instances | None = AwsInstances(api)
        self.load_balancers: LoadBalancers | None = AwsLoadBalancers(api)
        self.routes: Routes | None = AwsRoutes(api)

    async def start(self) -> None:
        """Checks the region and credentials with one cheap call."""
        await self._api.call(self._api.ec2.describe_availability_zones)

    async def close(self) -> None:
        self._api.ec2.close()
        self._api.elbv2.close()


def make(config_file: str) -> AwsCloud:
    """Creates the provider from its configuration file.

    Raises: UsageError.
    """
    try:
        return AwsCloud(Api(config.load(config_file)))
    except CloudError as error:
        raise UsageError(f"cloud provider aws: {error}") from error
