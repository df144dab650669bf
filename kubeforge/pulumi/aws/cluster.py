"""A cluster's machines and network in AWS, as a Pulumi component.

    import kubeforge.pulumi as kubeforge
    cluster = kubeforge.AwsCluster("prod", settings=CloudSettings(region="eu-central-1"), ssh_public_key=key)
    pulumi.export("cluster", cluster.outputs)

Unless an existing network is given, it creates a VPC with a public subnet in each zone. If nodes are private,
each zone also gets a private subnet and a NAT gateway. Machines have encrypted disks and require IMDSv2. The
control plane has an IAM role for the cloud-controller-manager. By default, the API is behind a network load
balancer that checks /readyz.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import pulumi
import pulumi_aws as aws

from kubeforge.config import cloud, cloud_layout
from kubeforge.pulumi import firewall
from kubeforge.pulumi.aws import permissions, tables

#: Debian's own account; images are named debian-<release>-<arch>-<date>.
DEBIAN_OWNER = "136693071363"
SSH_USER = "admin"
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}

#: All machines are reached through the bastion at once, which exceeds sshd's default of ten pending logins.
BASTION_USER_DATA = """\
#cloud-config
write_files:
  - path: /etc/ssh/sshd_config.d/kubeforge.conf
    content: |
      MaxStartups 100:30:300
runcmd:
  - [systemctl, reload, ssh]
"""


class AwsCluster(pulumi.ComponentResource):
    """The resources of one cluster. `outputs` is a `CloudOutputs` as a plain mapping.

    The cluster's `name` prefixes all resource names and is part of the tag that controllers look for.
    """

    outputs: pulumi.Output[Mapping[str, Any]]

    def __init__(
        self,
        name: str,
        settings: cloud.CloudSettings,
        ssh_public_key: str,
        opts: pulumi.ResourceOptions | None = None,
        machines: Sequence[cloud_layout.PlannedMachine] = (),
        backup_target: str = "",
        rule_names: Mapping[str, str] | None = None,
    ) -> None:
        """Declare the resources.

        `machines` overrides those that the settings plan. `backup_target` is an `s3://bucket/prefix` that the
        control plane's role may use. `rule_names` is that output of the previous update.

        Raises: ValueError for invalid settings, such as a network that is too small or an unknown zone.
        """
        super().__init__("kubeforge:aws:Cluster", name, None, opts)
        self.name = name
        self._settings = settings
        self._tags = {**settings.tags, tables.cluster_tag(name): "owned"}
        self._zones = cloud_layout.effective_zones("aws", settings)
        planned_machines = tuple(machines) or cloud_layout.plan_machines("aws", settings)
        self._nat_addresses: list[aws.ec2.Eip] = []
        self._internet_gateway: aws.ec2.InternetGateway | None = None
        existing_network = settings.existing
        self._vpc_id: pulumi.Input[str] = existing_network.network_id
        self._public_subnet_ids: Sequence[pulumi.Input[str]] = existing_network.public
        self._private_subnet_ids: Sequence[pulumi.Input[str]] = existing_network.private
        if not existing_network.network_id:
            self._create_network()
        self._security_groups = self._create_security_groups()
        self._instance_profile = self._create_control_plane_profile(backup_target)
        self._ssm_profile = self._create_ssm_profile() if settings.access.mode == "ssm" else None
        self._worker_profile = self._create_worker_profile() if settings.registries else self._ssm_profile
        key = aws.ec2.KeyPair(
            name,
            key_name=f"kubeforge-{name}",
            public_key=ssh_public_key,
            tags=self._tags,
            opts=self._child_options(),
        )
        image_keys = sorted({(spec.architecture, spec.image) for spec in planned_machines})
        images = {
            (architecture, image): self._resolve_image(architecture, image)
            for architecture, image in image_keys
        }
        self.machines = {
            spec.name: self._create_instance(spec, images[spec.architecture, spec.image], key)
            for spec in planned_machines
        }
        self.nodes = {spec.name: self.machines[spec.name] for spec in planned_machines if spec.is_node}
        self._rule_names = self._create_ingress_rules(rule_names or {})
        load_balancer = (
            self._create_load_balancer(planned_machines) if settings.api_load_balancer == "cloud" else None
        )
        self.outputs = self._build_outputs(planned_machines, load_balancer)
        self.register_outputs({"cluster": self.outputs})

    def _child_options(self, **options: Any) -> pulumi.ResourceOptions:
        return pulumi.ResourceOptions(parent=self, **options)

    def _public_resource_options(self, **options: Any) -> pulumi.ResourceOptions:
        """Return the options for a resource with a public address.

        AWS requires the internet gateway to be created before such a resource and deleted after it.
        """
        return self._child_options(
            depends_on=[self._internet_gateway] if self._internet_gateway else None, **options
        )

    def _tags_with_name(self, name: str, **extra_tags: str) -> dict[str, str]:
        return {**self._tags, "Name": f"{self.name}-{name}", **extra_tags}

    # -- network

    def _create_network(self) -> None:
        network, name = self._settings.network, self.name
        self.vpc = aws.ec2.Vpc(
            name,
            cidr_block=str(network),
            enable_dns_support=True,
            enable_dns_hostnames=True,
            tags=self._tags_with_name("vpc"),
            opts=self._child_options(),
        )
        self._internet_gateway = gateway = aws.ec2.InternetGateway(
            name, vpc_id=self.vpc.id, tags=self._tags_with_name("internet"), opts=self._child_options()
        )
        public_route_table = aws.ec2.RouteTable(
            f"{name}-public",
            vpc_id=self.vpc.id,
            routes=[aws.ec2.RouteTableRouteArgs(cidr_block="0.0.0.0/0", gateway_id=gateway.id)],
            tags=self._tags_with_name("public"),
            opts=self._child_options(),
        )
        self.public_subnets = self._create_subnets("public", {"kubernetes.io/role/elb": "1"})
        for zone, subnet in zip(self._zones, self.public_subnets, strict=True):
            self._associate_route_table(f"{name}-public-{zone}", subnet, public_route_table)
        self.private_subnets = (
            self._create_subnets("private", {"kubernetes.io/role/internal-elb": "1"})
            if self._settings.access.mode != "public"
            else ()
        )
        for zone, public_subnet, private_subnet in zip(
            self._zones, self.public_subnets, self.private_subnets, strict=False
        ):
            self._create_nat_gateway(zone, public_subnet, private_subnet)
        self._vpc_id = self.vpc.id
        self._public_subnet_ids = [subnet.id for subnet in self.public_subnets]
        self._private_subnet_ids = [subnet.id for subnet in self.private_subnets]

    def _create_subnets(self, subnet_type: str, tags: dict[str, str]) -> tuple[aws.ec2.Subnet, ...]:
        blocks = cloud_layout.subnet_cidrs(
            self._settings.network, len(self._zones), public=subnet_type == "public"
        )
        return tuple(
            aws.ec2.Subnet(
                f"{self.name}-{subnet_type}-{zone}",
                vpc_id=self.vpc.id,
                cidr_block=block,
                availability_zone=zone,
                map_public_ip_on_launch=False,
                tags=self._tags_with_name(f"{subnet_type}-{zone}", **tags),
                opts=self._child_options(),
            )
            for zone, block in zip(self._zones, blocks, strict=True)
        )

    def _associate_route_table(self, name: str, subnet: aws.ec2.Subnet, table: aws.ec2.RouteTable) -> None:
        aws.ec2.RouteTableAssociation(
            name, subnet_id=subnet.id, route_table_id=table.id, opts=self._child_options()
        )

    def _create_nat_gateway(
        self, zone: str, public_subnet: aws.ec2.Subnet, private_subnet: aws.ec2.Subnet
    ) -> None:
        """Create a NAT gateway for one zone, so that a zone's failure does not affect the others."""
        name = f"{self.name}-nat-{zone}"
        address = aws.ec2.Eip(
            name, domain="vpc", tags=self._tags_with_name(f"nat-{zone}"), opts=self._public_resource_options()
        )
        self._nat_addresses.append(address)
        gateway = aws.ec2.NatGateway(
            name,
            allocation_id=address.id,
            subnet_id=public_subnet.id,
            tags=self._tags_with_name(f"nat-{zone}"),
            opts=self._public_resource_options(),
        )
        table = aws.ec2.RouteTable(
            f"{self.name}-private-{zone}",
            vpc_id=self.vpc.id,
            routes=[aws.ec2.RouteTableRouteArgs(cidr_block="0.0.0.0/0", nat_gateway_id=gateway.id)],
            tags=self._tags_with_name(f"private-{zone}"),
            opts=self._child_options(),
        )
        self._associate_route_table(f"{self.name}-private-{zone}", private_subnet, table)

    # -- security groups and IAM

    def _create_security_groups(self) -> dict[str, aws.ec2.SecurityGroup]:
        """Create a group for each role, and one for all nodes where the cloud controller opens node ports."""
        groups: dict[str, aws.ec2.SecurityGroup] = {
            role: aws.ec2.SecurityGroup(
                f"{self.name}-{role}",
                vpc_id=self._vpc_id,
                description=f"{role} of {self.name}",
                # Only the nodes' group has the cluster's tag, because the cloud controller expects exactly
                # one.
                tags={**self._settings.tags, "Name": f"{self.name}-{role}"},
                opts=self._child_options(),
            )
            for role in firewall.machine_roles(self._settings)
        }
        groups["nodes"] = aws.ec2.SecurityGroup(
            f"{self.name}-nodes",
            vpc_id=self._vpc_id,
            description=f"node ports of {self.name}",
            tags=self._tags_with_name("nodes"),
            # The cloud controller manages its rules.
            opts=self._child_options(ignore_changes=["ingress"]),
        )
        return groups

    def _create_ingress_rules(self, previous_names: Mapping[str, str] | None = None) -> dict[str, str]:
        """Create the rules, and return the names of those that allow a network or an address."""
        for role in firewall.machine_roles(self._settings):
            aws.vpc.SecurityGroupEgressRule(
                f"{self.name}-{role}-out",
                security_group_id=self._security_groups[role].id,
                ip_protocol="-1",
                cidr_ipv4="0.0.0.0/0",
                tags={**self._settings.tags, "Name": f"{self.name}-{role}-out"},
                opts=self._child_options(),
            )
        # AWS rejects the same rule twice, even if two settings ask for it.
        by_key: dict[str, tuple[firewall.Rule, dict[str, Any]]] = {}
        for rule in firewall.rules(self._settings):
            for label, source in self._rule_sources(rule.source):
                by_key.setdefault(f"{rule.to} {rule.protocol} {rule.first} {label}", (rule, source))
        prefixes = {key: rule.name for key, (rule, source) in by_key.items() if "cidr_ipv4" in source}
        names = tables.assign_rule_names(prefixes, previous_names or {})
        for key, (rule, source) in by_key.items():
            name = f"{self.name}-{names.get(key, rule.name)}"
            aws.vpc.SecurityGroupIngressRule(
                name,
                security_group_id=self._security_groups[rule.to].id,
                ip_protocol=rule.protocol,
                from_port=rule.first,
                to_port=rule.last,
                description=rule.why,
                tags={**self._settings.tags, "Name": name},
                opts=self._child_options(),
                **source,
            )
        return names

    def _rule_sources(self, peer: firewall.Peer) -> list[tuple[str, dict[str, Any]]]:
        """Return a label and the source arguments for each source of a peer."""
        networks: dict[str, Any] = {cidr: cidr for cidr in firewall.peer_cidrs(self._settings, peer)}
        if peer == "nodes_outside":
            owners: Iterable[tuple[str, Any]] = zip(self._zones, self._nat_addresses, strict=False)
            if self._settings.access.mode == "public":
                owners = self.nodes.items()
            networks = {label: pulumi.Output.concat(owner.public_ip, "/32") for label, owner in owners}
        elif not networks:
            return [(peer, {"referenced_security_group_id": self._security_groups[peer].id})]
        return [(label, {"cidr_ipv4": network}) for label, network in networks.items()]

    def _create_control_plane_profile(self, backup_target: str) -> aws.iam.InstanceProfile:
        name = f"{self.name}-control-plane"
        role = aws.iam.Role(
            name, assume_role_policy=permissions.MAY_ASSUME, tags=self._tags, opts=self._child_options()
        )
        aws.iam.RolePolicy(
            name,
            role=role.id,
            policy=permissions.control_plane_policy(self.name, backup_target),
            opts=self._child_options(),
        )
        return self._create_node_profile(name, role)

    def _create_worker_profile(self) -> aws.iam.InstanceProfile:
        name = f"{self.name}-workers"
        role = aws.iam.Role(
            name, assume_role_policy=permissions.MAY_ASSUME, tags=self._tags, opts=self._child_options()
        )
        return self._create_node_profile(name, role)

    def _create_node_profile(self, name: str, role: aws.iam.Role) -> aws.iam.InstanceProfile:
        """Grant a role what every node needs, and create its instance profile."""
        if self._settings.registries:
            policy = permissions.pull_policy(self._settings.registries)
            aws.iam.RolePolicy(f"{name}-registries", role=role.id, policy=policy, opts=self._child_options())
        if self._settings.access.mode == "ssm":
            self._attach_ssm_policy(f"{name}-sessions", role)
        return aws.iam.InstanceProfile(name, role=role.name, tags=self._tags, opts=self._child_options())

    def _create_ssm_profile(self) -> aws.iam.InstanceProfile:
        """Create the instance profile for machines that need only Session Manager access."""
        name = f"{self.name}-machines"
        role = aws.iam.Role(
            name, assume_role_policy=permissions.MAY_ASSUME, tags=self._tags, opts=self._child_options()
        )
        self._attach_ssm_policy(name, role)
        return aws.iam.InstanceProfile(name, role=role.name, tags=self._tags, opts=self._child_options())

    def _attach_ssm_policy(self, name: str, role: aws.iam.Role) -> None:
        aws.iam.RolePolicy(name, role=role.id, policy=permissions.SESSIONS_POLICY, opts=self._child_options())

    # -- machines

    def _resolve_image(self, architecture: str, image: str) -> Any:
        if image:
            return image
        filters = [
            aws.ec2.GetAmiFilterArgs(
                name="name",
                values=[f"debian-{self._settings.effective_debian_release}-{_ARCHITECTURES[architecture]}-*"],
            ),
            aws.ec2.GetAmiFilterArgs(name="virtualization-type", values=["hvm"]),
        ]
        ami = aws.ec2.get_ami_output(
            most_recent=True,
            owners=[DEBIAN_OWNER],
            filters=filters,
            opts=pulumi.InvokeOutputOptions(parent=self),
        )
        return ami.id

    def _create_instance(
        self, spec: cloud_layout.PlannedMachine, image: Any, key: aws.ec2.KeyPair
    ) -> aws.ec2.Instance:
        is_public = self._settings.access.is_public(node=spec.is_node)
        node_profiles = {"control_plane": self._instance_profile, "workers": self._worker_profile}
        profile = node_profiles.get(spec.group, self._ssm_profile)
        user_data = BASTION_USER_DATA if spec.group == "bastion" else None
        if self._settings.access.mode == "ssm":
            user_data = tables.agent_user_data(self._settings.region, _ARCHITECTURES[spec.architecture])
        groups = [self._security_groups[spec.group].id, *self._settings.existing.security_groups]
        if spec.is_node:
            groups.append(self._security_groups["nodes"].id)
        spot_options = aws.ec2.InstanceInstanceMarketOptionsArgs(
            market_type="spot",
            spot_options=aws.ec2.InstanceInstanceMarketOptionsSpotOptionsArgs(
                spot_instance_type="one-time", instance_interruption_behavior="terminate"
            ),
        )
        instance = aws.ec2.Instance(
            f"{self.name}-{spec.name}",
            ami=image,
            instance_type=spec.size,
            subnet_id=(self._public_subnet_ids if is_public else self._private_subnet_ids)[spec.zone],
            associate_public_ip_address=is_public,
            vpc_security_group_ids=groups,
            key_name=key.key_name,
            iam_instance_profile=profile.name if profile else None,
            instance_market_options=spot_options if spec.spot else None,
            user_data=user_data,
            # With cloud routes, pod traffic has addresses other than the machine's.
            source_dest_check=False if spec.is_node else None,
            metadata_options=aws.ec2.InstanceMetadataOptionsArgs(
                http_endpoint="enabled", http_tokens="required", http_put_response_hop_limit=1
            ),
            root_block_device=aws.ec2.InstanceRootBlockDeviceArgs(
                volume_size=spec.disk, volume_type="gp3", encrypted=True, tags=self._tags_with_name(spec.name)
            ),
            # The cloud controller finds a node's machine by the cluster's tag and the node's name.
            tags={**self._tags, "Name": spec.name}
            if spec.is_node
            else {**self._settings.tags, "Name": f"{self.name}-{spec.name}"},
            # Do not replace a machine because of a newer image, or because AWS released its public address
            # while it was stopped.
            opts=(self._public_resource_options if is_public else self._child_options)(
                ignore_changes=["ami", "associatePublicIpAddress"]
            ),
        )
        if not spec.spot:
            # The next run starts a machine that was stopped.
            aws.ec2transitgateway.InstanceState(
                f"{self.name}-{spec.name}",
                instance_id=instance.id,
                state="running",
                opts=self._child_options(),
            )
        return instance

    def _create_load_balancer(
        self, planned_machines: Iterable[cloud_layout.PlannedMachine]
    ) -> aws.lb.LoadBalancer:
        name, is_private = tables.balancer_name(self.name), self._settings.access.mode == "private"
        load_balancer = aws.lb.LoadBalancer(
            name,
            load_balancer_type="network",
            internal=is_private,
            security_groups=[self._security_groups["balancer"].id],
            subnets=self._private_subnet_ids if is_private else self._public_subnet_ids,
            enable_cross_zone_load_balancing=True,
            tags=self._tags_with_name("api"),
            opts=self._public_resource_options(),
        )
        group = aws.lb.TargetGroup(
            name,
            port=firewall.API,
            protocol="TCP",
            target_type="instance",
            vpc_id=self._vpc_id,
            # Preserving client IPs breaks connections from a machine to itself through the load balancer.
            preserve_client_ip="false",
            deregistration_delay=30,
            health_check=aws.lb.TargetGroupHealthCheckArgs(
                protocol="HTTPS",
                path="/readyz",
                port=str(firewall.API),
                interval=10,
                timeout=5,
                healthy_threshold=2,
                unhealthy_threshold=2,
            ),
            tags=self._tags_with_name("api"),
            opts=self._child_options(),
        )
        for spec in planned_machines:
            if spec.group == "control_plane":
                aws.lb.TargetGroupAttachment(
                    f"{name}-{spec.name}",
                    target_group_arn=group.arn,
                    target_id=self.machines[spec.name].id,
                    port=firewall.API,
                    opts=self._child_options(),
                )
        aws.lb.Listener(
            name,
            load_balancer_arn=load_balancer.arn,
            port=firewall.API,
            protocol="TCP",
            default_actions=[aws.lb.ListenerDefaultActionArgs(type="forward", target_group_arn=group.arn)],
            tags=self._settings.tags,
            opts=self._child_options(),
        )
        return load_balancer

    # -- outputs

    def _build_outputs(
        self,
        planned_machines: tuple[cloud_layout.PlannedMachine, ...],
        load_balancer: aws.lb.LoadBalancer | None,
    ) -> pulumi.Output[Mapping[str, Any]]:
        rows = [self._machine_output(spec, self.machines[spec.name]) for spec in planned_machines]
        machines = [self.machines[spec.name] for spec in planned_machines if spec.group == "load_balancer"]
        is_private = self._settings.access.mode == "private"
        addresses = [machine.private_ip if is_private else machine.public_ip for machine in machines]
        api = [load_balancer.dns_name] if load_balancer is not None else addresses
        dns = self._settings.dns
        if dns.name:
            aws.route53.Record(
                f"{self.name}-api",
                name=dns.name,
                zone_id=dns.zone,
                type="A" if load_balancer is None else "CNAME",
                ttl=60,
                records=api,
                opts=self._child_options(),
            )
        details = {"vpc": self._vpc_id, "nodes_security_group": self._security_groups["nodes"].id}
        if self._settings.existing.network_id:
            details["existing_vpc"] = self._settings.existing.network_id
        if self._settings.access.mode == "ssm":
            details["access"] = "ssm"
        return pulumi.Output.from_input(
            {
                "machines": rows,
                "api_host": dns.name or api[0],
                "ssh_user": SSH_USER,
                "zones": list(self._zones),
                "details": details | ({"dns_name": dns.name} if dns.name else {}),
                "rule_names": self._rule_names,
            }
        )

    def _machine_output(self, spec: cloud_layout.PlannedMachine, machine: aws.ec2.Instance) -> dict[str, Any]:
        zone = self._zones[spec.zone]
        return {
            **spec.to_machine_fields,
            "address": machine.private_ip,
            "public_address": machine.public_ip,
            "provider_id": pulumi.Output.concat("aws:///", zone, "/", machine.id),
            "zone": zone,
        }
