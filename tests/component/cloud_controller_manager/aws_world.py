"""A simulated AWS region (a moto server) with a VPC, node instances and their dependencies."""

import os
import ssl
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

import boto3

from tests.ports import free_port

_ROOT = Path(__file__).parents[3]
_SERVER = "tests.component.cloud_controller_manager.aws_server"
REGION = "eu-central-1"
ZONES = tuple(f"{REGION}{letter}" for letter in "abc")
CLUSTER = "testing"
_TAG = {"Key": f"kubernetes.io/cluster/{CLUSTER}", "Value": "owned"}
_SECONDS = 120.0
#: Credentials that the simulation does not look at.
ENVIRONMENT = {
    "AWS_ACCESS_KEY_ID": "testing",
    "AWS_SECRET_ACCESS_KEY": "testing",
    "AWS_EC2_METADATA_DISABLED": "true",
}


class AwsServer:
    """The moto server process."""

    def __init__(self, directory: Path, *, host: str = "127.0.0.1", tls: Any = None) -> None:
        """``tls`` has the CA, certificate and key files. Without it, the server uses plain HTTP."""
        self.host, self.port = host, free_port()
        self.url = f"{'https' if tls else 'http'}://{host}:{self.port}"
        self._ca_file = tls.cafile if tls else None
        trust = ssl.create_default_context(cafile=tls.cafile) if tls else None
        secured = ["-c", tls.certfile, "-k", tls.keyfile] if tls else []
        with (directory / "aws.log").open("ab") as log:
            self._process = subprocess.Popen(
                [sys.executable, "-m", _SERVER, "-H", host, "-p", str(self.port), *secured],
                cwd=_ROOT,
                stdout=log,
                stderr=log,
            )
        deadline = time.monotonic() + _SECONDS
        while True:
            try:
                urllib.request.urlopen(f"{self.url}/moto-api/", timeout=5, context=trust).close()
                return
            except OSError:
                if time.monotonic() > deadline or self._process.poll() is not None:
                    self._process.kill()
                    self._process.wait(60)
                    raise AssertionError((directory / "aws.log").read_text()) from None
                time.sleep(0.1)

    def client(self, service: str) -> Any:
        return boto3.client(
            service,
            endpoint_url=self.url,
            verify=self._ca_file,
            region_name=REGION,
            aws_access_key_id="testing",
            aws_secret_access_key="testing",
        )

    def stop(self) -> None:
        self._process.terminate()
        self._process.wait(60)


class SimulatedAws:
    """One cluster's resources: a network over three zones, tagged as the controllers expect."""

    def __init__(self, server: AwsServer, directory: Path) -> None:
        urllib.request.urlopen(f"{server.url}/moto-api/reset", data=b"", timeout=10).close()
        self.ec2, self.elbv2 = server.client("ec2"), server.client("elbv2")
        self.vpc = self.ec2.create_vpc(CidrBlock="10.80.0.0/16")["Vpc"]["VpcId"]
        self.subnets = [
            self.ec2.create_subnet(VpcId=self.vpc, CidrBlock=f"10.80.{index}.0/24", AvailabilityZone=zone)[
                "Subnet"
            ]["SubnetId"]
            for index, zone in enumerate(ZONES)
        ]
        self.table = self.ec2.create_route_table(VpcId=self.vpc)["RouteTable"]["RouteTableId"]
        self.group = self.ec2.create_security_group(GroupName="nodes", Description="nodes", VpcId=self.vpc)[
            "GroupId"
        ]
        tags = [_TAG, {"Key": "kubernetes.io/role/elb", "Value": "1"}]
        self.ec2.create_tags(Resources=[self.vpc, self.table, self.group], Tags=[_TAG])
        self.ec2.create_tags(Resources=self.subnets, Tags=tags)
        image = self.ec2.describe_images(Owners=["amazon"])["Images"][0]["ImageId"]
        self._image = image
        self.config = directory / "cloud.conf"
        self.config.write_text(
            f"[Global]\nZone={ZONES[0]}\nVPC={self.vpc}\nKubernetesClusterID={CLUSTER}\n"
            'AdditionalTags={"team": "one"}\n'
            + "".join(
                f'[ServiceOverride "{number}"]\nService={service}\nRegion={REGION}\nURL={server.url}\n'
                for number, service in enumerate(("ec2", "elasticloadbalancing"))
            )
        )
        self.environment = {**os.environ, **ENVIRONMENT, "AWS_DEFAULT_REGION": REGION}

    def run_instance(self, name: str, zone: int = 0) -> Any:
        tags = [{"Key": "Name", "Value": name}, _TAG]
        response = self.ec2.run_instances(
            ImageId=self._image,
            InstanceType="m6i.large",
            MinCount=1,
            MaxCount=1,
            SubnetId=self.subnets[zone],
            SecurityGroupIds=[self.group],
            TagSpecifications=[{"ResourceType": "instance", "Tags": tags}],
        )
        return self.describe_instance(response["Instances"][0]["InstanceId"])

    def describe_instance(self, identity: str) -> Any:
        return self.ec2.describe_instances(InstanceIds=[identity])["Reservations"][0]["Instances"][0]

    def load_balancers(self) -> list[Any]:
        return list(self.elbv2.describe_load_balancers()["LoadBalancers"])

    def groups(self) -> list[Any]:
        return list(self.elbv2.describe_target_groups()["TargetGroups"])

    def listeners(self, balancer: Any) -> list[Any]:
        arn = balancer["LoadBalancerArn"]
        return list(self.elbv2.describe_listeners(LoadBalancerArn=arn)["Listeners"])

    def targets(self, group: Any) -> set[tuple[str, int]]:
        response = self.elbv2.describe_target_health(TargetGroupArn=group["TargetGroupArn"])
        return {
            (entry["Target"]["Id"], entry["Target"]["Port"]) for entry in response["TargetHealthDescriptions"]
        }

    def rules(self) -> set[tuple[str, int, str]]:
        """The inbound rules of the nodes' security group: protocol, port and CIDR."""
        group = self.ec2.describe_security_groups(GroupIds=[self.group])["SecurityGroups"][0]
        return {
            (entry["IpProtocol"], entry["FromPort"], source["CidrIp"])
            for entry in group["IpPermissions"]
            for source in entry["IpRanges"]
        }

    def routes(self) -> dict[str, str]:
        """The target instance of each route, by destination CIDR."""
        table = self.ec2.describe_route_tables(RouteTableIds=[self.table])["RouteTables"][0]
        return {
            route["DestinationCidrBlock"]: route["InstanceId"]
            for route in table["Routes"]
            if route.get("InstanceId")
        }
