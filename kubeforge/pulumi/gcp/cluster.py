"""A cluster's machines and network in Google Cloud, as a Pulumi component.

    import kubeforge.pulumi as kubeforge
    settings = CloudSettings(region="europe-west3", project="example")
    cluster = kubeforge.GcpCluster("prod", settings=settings, ssh_public_key=key)
    pulumi.export("cluster", cluster.outputs)

Subnets are regional, so one public subnet, one private subnet and one Cloud NAT serve the machines in all
zones. Google always encrypts disks. Only control-plane machines have a service account, for the
cloud-controller-manager, so pods on other nodes cannot obtain its token. With `registries`, workers have one
that can only pull images.

The API has a passthrough load balancer: firewall rules see the client's address, and a control-plane machine
that connects to the load balancer reaches itself.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import pulumi
import pulumi_gcp as gcp

from kubeforge.config import cloud, cloud_layout
from kubeforge.config.providers import gcp as known
from kubeforge.pulumi import bastion, firewall
from kubeforge.pulumi.gcp import network, permissions, tables

#: Debian's own project; its families are named like debian-13 and debian-13-arm64.
DEBIAN_PROJECT = "debian-cloud"
SSH_USER = "kubeforge"
#: Where probes of passthrough balancers come from.
#: Source: cloud.google.com/load-balancing/docs/health-check-concepts.
HEALTH_CHECKS = ("35.191.0.0/16", "209.85.152.0/22", "209.85.204.0/22")
#: The source range of Identity-Aware Proxy. Source: cloud.google.com/iap/docs/using-tcp-forwarding.
IAP = "35.235.240.0/20"
INTERNAL_HEALTH_CHECKS = ("35.191.0.0/16", "130.211.0.0/22")
_IMAGES = {"x86_64": "debian-{}", "aarch64": "debian-{}-arm64"}
_IGNORED_CHANGES = (
    # A newer image must not replace a running machine.
    "bootDisk.initializeParams.image",
    # The CSI driver attaches these. After a refresh, an update would detach them from running pods.
    "attachedDisks",
)


class GcpCluster(pulumi.ComponentResource):
    """The resources of one cluster. `outputs` is a `CloudOutputs` as a plain mapping.

    The cluster's `name` prefixes all resource names. `settings.project` defaults to the provider's.
    """

    outputs: pulumi.Output[Mapping[str, Any]]

    def __init__(
        self,
        name: str,
        settings: cloud.CloudSettings,
        ssh_public_key: str,
        opts: pulumi.ResourceOptions | None = None,
        machines: Sequence[cloud_layout.PlannedMachine] = (),
    ) -> None:
        """Declare the resources. `machines` overrides those that the settings plan.

        Raises: ValueError for invalid settings, such as a network that is too small or an unknown zone.
        """
        tables.check_resource_names(name, settings)
        self._zones = cloud_layout.effective_zones("gcp", settings)
        planned_machines = tuple(machines) or cloud_layout.plan_machines("gcp", settings)
        super().__init__("kubeforge:gcp:Cluster", name, None, opts)
        self.name = name
        self._settings = settings
        self._project = settings.project or None
        self._labels = {**settings.tags, tables.cluster_label(name): "owned"}
        self._ssh_key = f"{SSH_USER}:{ssh_public_key.strip()}"
        self._enabled_api_services: list[pulumi.Resource] = []
        optional_services = {"dns": bool(settings.dns.name), "iap": settings.access.mode == "iap"}
        for service in (
            *tables.SERVICES,
            *(api for api, is_needed in optional_services.items() if is_needed),
        ):
            enabled_service = gcp.projects.Service(
                f"{name}-{service}",
                service=f"{service}.googleapis.com",
                project=self._project,
                # Other resources in the project may use these APIs.
                disable_on_destroy=False,
                opts=self._child_options(depends_on=self._enabled_api_services[:1]),
            )
            self._enabled_api_services.append(enabled_service)
        self._is_private_access = settings.access.mode == "private"
        self._network = network.Network(
            name,
            settings,
            machines=len(planned_machines),
            below=self._child_options,
            address=self._create_static_address,
        )
        self._service_account = self._create_control_plane_account()
        self._worker_account = (
            self._create_worker_account()
            if any(spec.registry_access and spec.group == "workers" for spec in planned_machines)
            else None
        )
        self._allow_pulls("control-plane", self._service_account)
        image_keys = sorted({(spec.architecture, spec.image) for spec in planned_machines})
        images = {
            (architecture, image): self._resolve_image(architecture, image)
            for architecture, image in image_keys
        }
        self.addresses = {
            spec.name: self._create_static_address(spec.name)
            for spec in planned_machines
            if spec.group in ("bastion", "load_balancer") and not self._is_private_access
        }
        self.machines = {
            spec.name: self._create_instance(spec, images[spec.architecture, spec.image])
            for spec in planned_machines
        }
        self.nodes = {spec.name: self.machines[spec.name] for spec in planned_machines if spec.is_node}
        self._api_address = (
            self._create_load_balancer(planned_machines) if settings.api_load_balancer == "cloud" else None
        )
        self._create_firewall_rules()
        self.outputs = self._build_outputs(planned_machines)
        self.register_outputs({"cluster": self.outputs})

    def _child_options(self, **options: Any) -> pulumi.ResourceOptions:
        """Return a child resource's options. It waits for the APIs, which a new project has disabled."""
        return pulumi.ResourceOptions(
            parent=self, **{"depends_on": list(self._enabled_api_services), **options}
        )

    def _create_static_address(self, name: str) -> gcp.compute.Address:
        return gcp.compute.Address(
            f"{self.name}-{name}",
            name=f"{self.name}-{name}",
            project=self._project,
            region=self._settings.region,
            address_type="INTERNAL" if self._is_private_access else "EXTERNAL",
            subnetwork=self._network.private_subnet_id if self._is_private_access else None,
            labels=self._labels,
            opts=self._child_options(),
        )

    # -- firewall rules and IAM

    def _create_firewall_rules(self) -> None:
        """Create the firewall rules. Load balancer rules apply to its backends, by destination address."""
        for rule in firewall.rules(self._settings):
            targets_balancer, source = rule.to == "balancer", self._firewall_source_arguments(rule.source)
            if source == {"source_ranges": []}:
                continue  # an empty source would allow everyone
            name = tables.truncate_name(f"{self.name}-{rule.name}")
            gcp.compute.Firewall(
                f"{self.name}-{rule.name}",
                name=name,
                project=self._network.project,
                network=self._network.id,
                direction="INGRESS",
                description=rule.why,
                allows=[gcp.compute.FirewallAllowArgs(protocol=rule.protocol, ports=[_port_range(rule)])],
                target_tags=[tables.network_tag(self.name, "control_plane" if targets_balancer else rule.to)],
                destination_ranges=[pulumi.Output.concat(self._api_address.address, "/32")]
                if targets_balancer and self._api_address is not None
                else None,
                opts=self._child_options(),
                **source,
            )

    def _firewall_source_arguments(self, peer: firewall.Peer) -> dict[str, Any]:
        if networks := firewall.peer_cidrs(self._settings, peer):
            return {"source_ranges": networks}
        if peer == "iap":
            return {"source_ranges": [IAP]}
        if peer == "balancer":
            return {
                "source_ranges": list(INTERNAL_HEALTH_CHECKS if self._is_private_access else HEALTH_CHECKS)
            }
        if peer == "nodes_outside":
            # The egress addresses of private machines in an existing network are unknown.
            egress_ips = [address.address for address in self._network.nat_addresses]
            if self._settings.access.mode == "public":
                egress_ips = [_public_address(machine) for machine in self.nodes.values()]
            return {"source_ranges": [pulumi.Output.concat(address, "/32") for address in egress_ips]}
        return {"source_tags": [tables.network_tag(self.name, peer)]}

    def _create_control_plane_account(self) -> gcp.serviceaccount.Account:
        name = f"{self.name}-control-plane"
        account = gcp.serviceaccount.Account(
            name,
            account_id=tables.truncate_name(f"kubeforge-{self.name}", 30),
            display_name=f"Control plane of {self.name}",
            project=self._project,
            opts=self._child_options(),
        )
        role = gcp.projects.IAMCustomRole(
            name,
            role_id=account.unique_id.apply(lambda number: permissions.role_id(self.name, number)),
            title=f"Cloud controller manager of {self.name}",
            permissions=list(permissions.CONTROL_PLANE_PERMISSIONS),
            project=self._project,
            # The role IDs of older clusters lack the account's number.
            opts=self._child_options(ignore_changes=["roleId"]),
        )
        member = pulumi.Output.concat("serviceAccount:", account.email)
        gcp.projects.IAMMember(
            name, project=account.project, role=role.name, member=member, opts=self._child_options()
        )
        # Attaching a disk requires acting as the machine's service account.
        gcp.serviceaccount.IAMMember(
            name,
            service_account_id=account.name,
            role="roles/iam.serviceAccountUser",
            member=member,
            opts=self._child_options(),
        )
        if self._network.project != self._project:
            self._grant_in_host_project(account, member)
        return account

    def _create_worker_account(self) -> gcp.serviceaccount.Account:
        name = f"{self.name}-workers"
        account = gcp.serviceaccount.Account(
            name,
            account_id=tables.truncate_name(f"kf-workers-{self.name}", 30),
            display_name=f"Workers of {self.name}",
            project=self._project,
            opts=self._child_options(),
        )
        # The control plane attaches disks to the workers.
        gcp.serviceaccount.IAMMember(
            name,
            service_account_id=account.name,
            role="roles/iam.serviceAccountUser",
            member=pulumi.Output.concat("serviceAccount:", self._service_account.email),
            opts=self._child_options(),
        )
        self._allow_pulls("workers", account)
        return account

    def _allow_pulls(self, holder: str, account: gcp.serviceaccount.Account) -> None:
        for registry in self._settings.registries:
            parts = known.CLOUD.registry.parse(registry)
            gcp.artifactregistry.RepositoryIamMember(
                f"{self.name}-{holder}-{registry}",
                project=parts["project"],
                location=parts["location"],
                repository=parts["repository"],
                role="roles/artifactregistry.reader",
                member=pulumi.Output.concat("serviceAccount:", account.email),
                opts=self._child_options(),
            )

    def _instance_account(
        self, spec: cloud_layout.PlannedMachine
    ) -> gcp.compute.InstanceServiceAccountArgs | None:
        """Return a machine's service account and scopes, which Google changes only while it is stopped."""
        scopes = [permissions.PULL_SCOPE] if spec.registry_access else []
        if spec.group == "control_plane":
            return gcp.compute.InstanceServiceAccountArgs(
                email=self._service_account.email, scopes=[permissions.SCOPE, *scopes]
            )
        if scopes and self._worker_account is not None:
            return gcp.compute.InstanceServiceAccountArgs(email=self._worker_account.email, scopes=scopes)
        return None

    def _grant_in_host_project(self, account: gcp.serviceaccount.Account, member: pulumi.Output[str]) -> None:
        """Grant permissions in a Shared VPC's host project, which holds the Services' firewall rules."""
        name = f"{self.name}-network"
        role = gcp.projects.IAMCustomRole(
            name,
            role_id=account.unique_id.apply(lambda number: permissions.role_id(self.name, number)),
            title=f"Load balancers of {self.name}",
            permissions=list(permissions.NETWORK_PERMISSIONS),
            project=self._network.project,
            opts=self._child_options(),
        )
        gcp.projects.IAMMember(
            name,
            project=self._network.project or "",
            role=role.name,
            member=member,
            opts=self._child_options(),
        )

    # -- machines

    def _resolve_image(self, architecture: str, image: str) -> Any:
        if image:
            return image
        debian_image = gcp.compute.get_image_output(
            family=_IMAGES[architecture].format(self._settings.effective_debian_release),
            project=DEBIAN_PROJECT,
            opts=pulumi.InvokeOutputOptions(parent=self, depends_on=self._enabled_api_services),
        )
        return debian_image.self_link

    def _create_instance(self, spec: cloud_layout.PlannedMachine, image: Any) -> gcp.compute.Instance:
        is_public = self._settings.access.is_public(node=spec.is_node)
        tags = [tables.network_tag(self.name, spec.group), *self._settings.existing.security_groups]
        return gcp.compute.Instance(
            f"{self.name}-{spec.name}",
            name=f"{self.name}-{spec.name}",
            project=self._project,
            zone=self._zones[spec.zone],
            machine_type=spec.size,
            boot_disk=gcp.compute.InstanceBootDiskArgs(
                auto_delete=True,
                initialize_params=gcp.compute.InstanceBootDiskInitializeParamsArgs(
                    image=image,
                    size=spec.disk,
                    type=known.balanced_disk_type(spec.size),
                    labels=self._labels,
                ),
            ),
            network_interfaces=[
                gcp.compute.InstanceNetworkInterfaceArgs(
                    subnetwork=self._network.public_subnet_id
                    if is_public
                    else self._network.private_subnet_id,
                    access_configs=[self._public_access_config(spec.name)] if is_public else [],
                )
            ],
            # With cloud routes, pod traffic has addresses other than the machine's.
            can_ip_forward=spec.is_node,
            tags=[*tags, tables.network_tag(self.name, "node")] if spec.is_node else tags,
            labels=self._labels if spec.is_node else self._settings.tags,
            metadata={
                "ssh-keys": self._ssh_key,
                # Project-wide keys would give access to users outside this cluster.
                "block-project-ssh-keys": "TRUE",
                # OS Login would ignore the cluster's key and require project roles.
                "enable-oslogin": "FALSE",
                "serial-port-enable": "FALSE",
                # Unlike `metadata_startup_script`, this key changes without replacing the machine.
                **({"startup-script": bastion.BOOT_SCRIPT} if spec.group == "bastion" else {}),
            },
            service_account=self._instance_account(spec),
            # Bare metal and some Arm series do not support Shielded VM and would reject the machine.
            shielded_instance_config=gcp.compute.InstanceShieldedInstanceConfigArgs(
                enable_secure_boot=True, enable_vtpm=True, enable_integrity_monitoring=True
            )
            if spec.architecture == "x86_64" and not known.is_bare_metal(spec.size)
            else None,
            scheduling=_scheduling(spec),
            # Another size stops and starts the machine instead of replacing it.
            allow_stopping_for_update=True,
            # The next `up` starts a machine that was stopped.
            desired_status="RUNNING",
            # The name is in use until the old machine is deleted.
            opts=self._child_options(ignore_changes=list(_IGNORED_CHANGES), delete_before_replace=True),
        )

    def _public_access_config(self, name: str) -> gcp.compute.InstanceNetworkInterfaceAccessConfigArgs:
        """Return a machine's public access config. The bastion and HAProxy have static addresses."""
        static_address = self.addresses.get(name)
        return gcp.compute.InstanceNetworkInterfaceAccessConfigArgs(
            nat_ip=static_address.address if static_address else None
        )

    def _create_load_balancer(
        self, planned_machines: Iterable[cloud_layout.PlannedMachine]
    ) -> gcp.compute.Address:
        name, region = f"{self.name}-api", self._settings.region
        scheme, internal_args = "EXTERNAL", {}
        if self._is_private_access:
            # Clients can be in connected networks in any region.
            internal_args = {
                "network": self._network.id,
                "subnetwork": self._network.private_subnet_id,
                "allow_global_access": True,
            }
            scheme = "INTERNAL"
        address = self._create_static_address("api")
        check = gcp.compute.RegionHealthCheck(
            name,
            name=name,
            project=self._project,
            region=region,
            check_interval_sec=10,
            timeout_sec=5,
            healthy_threshold=2,
            unhealthy_threshold=2,
            https_health_check=gcp.compute.RegionHealthCheckHttpsHealthCheckArgs(
                port=firewall.API, request_path="/readyz"
            ),
            opts=self._child_options(),
        )
        members: dict[str, list[gcp.compute.Instance]] = {}
        for spec in planned_machines:
            if spec.group == "control_plane":
                members.setdefault(self._zones[spec.zone], []).append(self.machines[spec.name])
        groups = [
            gcp.compute.InstanceGroup(
                f"{name}-{zone}",
                name=tables.truncate_name(f"{name}-{zone}"),
                project=self._project,
                zone=zone,
                network=self._network.id,
                instances=[machine.self_link for machine in machines],
                opts=self._child_options(),
            )
            for zone, machines in members.items()
        ]
        service = gcp.compute.RegionBackendService(
            name,
            name=name,
            project=self._project,
            region=region,
            protocol="TCP",
            load_balancing_scheme=scheme,
            health_checks=check.id,
            connection_draining_timeout_sec=30,
            backends=[
                gcp.compute.RegionBackendServiceBackendArgs(
                    group=group.self_link, balancing_mode="CONNECTION"
                )
                for group in groups
            ],
            opts=self._child_options(),
        )
        gcp.compute.ForwardingRule(
            name,
            name=name,
            project=self._project,
            region=region,
            load_balancing_scheme=scheme,
            ip_address=address.self_link,
            ip_protocol="TCP",
            ports=[str(firewall.API)],
            backend_service=service.id,
            labels=self._labels,
            opts=self._child_options(),
            **internal_args,
        )
        return address

    # -- outputs

    def _build_outputs(
        self, planned_machines: tuple[cloud_layout.PlannedMachine, ...]
    ) -> pulumi.Output[Mapping[str, Any]]:
        rows = [self._machine_output(spec, self.machines[spec.name]) for spec in planned_machines]
        api = (
            [self._api_address.address]
            if self._api_address
            else self._load_balancer_addresses(planned_machines)
        )
        name = self._settings.dns.name
        if name:
            gcp.dns.RecordSet(
                f"{self.name}-api",
                name=f"{name}.",
                managed_zone=self._settings.dns.zone,
                project=self._project,
                type="A",
                ttl=60,
                rrdatas=api,
                opts=self._child_options(),
            )
        details = {
            "project": self._service_account.project,
            "network": self._network.name,
            "subnetwork": self._network.subnetwork,
            "node_tag": tables.network_tag(self.name, "node"),
            "service_account": self._service_account.email,
        }
        if self._settings.existing.network_id:
            details |= {
                "existing_vpc": self._settings.existing.network_id,
                "network_project": self._network.project,
            }
        if self._settings.access.mode == "iap":
            details["access"] = "iap"
        return pulumi.Output.from_input(
            {
                "machines": rows,
                "api_host": name or api[0],
                "ssh_user": SSH_USER,
                "zones": list(self._zones),
                "details": details | ({"dns_name": name} if name else {}),
            }
        )

    def _load_balancer_addresses(
        self, planned_machines: Iterable[cloud_layout.PlannedMachine]
    ) -> list[pulumi.Output[str]]:
        names = [spec.name for spec in planned_machines if spec.group == "load_balancer"]
        if self._is_private_access:
            return [_private_address(self.machines[name]) for name in names]
        return [self.addresses[name].address for name in names]

    def _machine_output(
        self, spec: cloud_layout.PlannedMachine, machine: gcp.compute.Instance
    ) -> dict[str, Any]:
        zone = self._zones[spec.zone]
        return {
            **spec.to_machine_fields,
            "address": _private_address(machine),
            "public_address": _public_address(machine)
            if self._settings.access.is_public(node=spec.is_node)
            else "",
            "provider_id": pulumi.Output.concat("gce://", machine.project, "/", zone, "/", machine.name),
            "instance_id": machine.instance_id.apply(lambda instance_id: instance_id or ""),
            "zone": zone,
        }


def _scheduling(spec: cloud_layout.PlannedMachine) -> gcp.compute.InstanceSchedulingArgs | None:
    if spec.spot:
        return _spot_scheduling()
    if known.can_live_migrate(spec.size):
        return None
    # The default is live migration, with which Google rejects the machine.
    return gcp.compute.InstanceSchedulingArgs(on_host_maintenance="TERMINATE", automatic_restart=True)


def _spot_scheduling() -> gcp.compute.InstanceSchedulingArgs:
    return gcp.compute.InstanceSchedulingArgs(
        provisioning_model="SPOT",
        preemptible=True,
        automatic_restart=False,
        on_host_maintenance="TERMINATE",
        instance_termination_action="DELETE",
    )


def _port_range(rule: firewall.Rule) -> str:
    return str(rule.first) if rule.first == rule.last else f"{rule.first}-{rule.last}"


def _private_address(machine: gcp.compute.Instance) -> pulumi.Output[str]:
    address: pulumi.Output[str] = machine.network_interfaces.apply(lambda nics: nics[0].network_ip)
    return address


def _public_address(machine: gcp.compute.Instance) -> pulumi.Output[str]:
    address: pulumi.Output[str] = machine.network_interfaces.apply(
        lambda nics: nics[0].access_configs[0].nat_ip
    )
    return address
