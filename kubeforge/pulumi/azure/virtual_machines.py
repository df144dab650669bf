"""A cluster's machines in Azure: network interfaces, disks, images."""

import base64
import re
from collections.abc import Sequence
from typing import Any

import pulumi
import pulumi_azure_native as azure

from kubeforge.config import cloud_layout
from kubeforge.config.providers import azure as known
from kubeforge.pulumi import bastion
from kubeforge.pulumi.azure.site import Site

SSH_USER = "kubeforge"
_SKUS = {"x86_64": "gen2", "aarch64": "arm64"}
#: The first Arm series is the only current one without Trusted Launch.
_WITHOUT_TRUSTED_LAUNCH = re.compile(r"Standard_[A-Z]\d+p\w*_v5", re.IGNORECASE)
#: Pay up to the on-demand price.
_SPOT_ARGUMENTS: dict[str, Any] = {
    "priority": "Spot",
    "eviction_policy": "Delete",
    "billing_profile": {"max_price": -1},
}
_IGNORED_CHANGES = (
    # A newer image must not replace a running machine.
    "storageProfile.imageReference",
    # It follows the image, which the machine keeps.
    "securityProfile",
    # The CSI driver attaches these. After a refresh, an update would detach them from running pods.
    "storageProfile.dataDisks",
    # It applies only to the first boot, and changing it would replace the machine.
    "osProfile.customData",
)
_BASTION_DATA = base64.b64encode(bastion.BOOT_SCRIPT.encode()).decode()


def image_reference(image: str, architecture: str, release: int = 12) -> azure.compute.ImageReferenceArgs:
    """Return the reference to a custom image, or to Debian's. Raises: ValueError."""
    if image:
        return azure.compute.ImageReferenceArgs(**known.image_reference(image))
    return azure.compute.ImageReferenceArgs(
        publisher="Debian",
        offer=f"debian-{release}",
        sku=f"{release}-{_SKUS[architecture]}",
        version="latest",
    )


def create_network_interface(
    site: Site,
    one: cloud_layout.PlannedMachine,
    subnet: pulumi.Output[str],
    *,
    roles: Sequence[azure.network.ApplicationSecurityGroupArgs],
    address: azure.network.PublicIPAddress | None,
    pools: Sequence[pulumi.Output[str]],
    rules: azure.network.NetworkSecurityGroup | None,
) -> azure.network.NetworkInterface:
    """Create a machine's network interface.

    `roles` are its application security groups besides the existing network's, and `pools` its load balancer
    backend pools. `rules` is for subnets without our network security group.
    """
    existing_groups = [
        azure.network.ApplicationSecurityGroupArgs(id=group)
        for group in site.settings.existing.security_groups
    ]
    return azure.network.NetworkInterface(
        f"{site.name}-{one.name}",
        network_interface_name=one.name,
        ip_configurations=[
            azure.network.NetworkInterfaceIPConfigurationArgs(
                name="primary",
                primary=True,
                subnet=azure.network.SubnetArgs(id=subnet),
                private_ip_allocation_method="Dynamic",
                public_ip_address=azure.network.PublicIPAddressArgs(id=address.id) if address else None,
                application_security_groups=[*roles, *existing_groups],
                load_balancer_backend_address_pools=[
                    azure.network.BackendAddressPoolArgs(id=pool) for pool in pools
                ],
            )
        ],
        network_security_group=azure.network.NetworkSecurityGroupArgs(id=rules.id) if rules else None,
        # With cloud routes, pod traffic has addresses other than the machine's.
        enable_ip_forwarding=one.is_node,
        # Other sizes may not support it, and Azure would reject them.
        enable_accelerated_networking=one.is_node and one.size == known.CLOUD.sizes[one.architecture],
        tags=site.tags,
        opts=site.below(delete_before_replace=True),
        **site.location_arguments,
    )


def create_virtual_machine(
    site: Site,
    one: cloud_layout.PlannedMachine,
    card: azure.network.NetworkInterface,
    identity: azure.managedidentity.UserAssignedIdentity | None,
    ssh_key: str,
) -> azure.compute.VirtualMachine:
    """Create a VM, with a managed identity if there is one."""
    control_plane = one.group == "control_plane"
    # Bastion and HAProxy machines of earlier releases have an explicit disk size, which they keep.
    ignored_changes = (
        [*_IGNORED_CHANGES] if one.is_node else [*_IGNORED_CHANGES, "storageProfile.osDisk.diskSizeGB"]
    )
    return azure.compute.VirtualMachine(
        f"{site.name}-{one.name}",
        # The cloud controller looks for a machine of the node's name.
        vm_name=one.name,
        zones=[site.zones[one.zone]],
        hardware_profile=azure.compute.HardwareProfileArgs(vm_size=one.size),
        storage_profile=azure.compute.StorageProfileArgs(
            image_reference=image_reference(
                one.image, one.architecture, site.settings.effective_debian_release
            ),
            os_disk=azure.compute.OSDiskArgs(
                name=one.name,
                create_option="FromImage",
                delete_option="Delete",
                caching="ReadWrite",
                # Azure rejects a disk that is smaller than its image, and defaults to the image's size.
                disk_size_gb=one.disk if one.is_node else None,
                managed_disk=azure.compute.ManagedDiskParametersArgs(
                    # etcd waits for its disk at every write.
                    storage_account_type="Premium_LRS" if control_plane else "StandardSSD_LRS"
                ),
            ),
        ),
        os_profile=azure.compute.OSProfileArgs(
            computer_name=one.name,
            admin_username=SSH_USER,
            custom_data=_BASTION_DATA if one.group == "bastion" else None,
            linux_configuration=azure.compute.LinuxConfigurationArgs(
                disable_password_authentication=True,
                ssh=azure.compute.SshConfigurationArgs(
                    public_keys=[
                        azure.compute.SshPublicKeyArgs(
                            key_data=ssh_key, path=f"/home/{SSH_USER}/.ssh/authorized_keys"
                        )
                    ]
                ),
            ),
        ),
        network_profile=azure.compute.NetworkProfileArgs(
            network_interfaces=[
                azure.compute.NetworkInterfaceReferenceArgs(id=card.id, primary=True, delete_option="Detach")
            ]
        ),
        identity=_identity_arguments(one, identity),
        security_profile=_security_profile(one),
        tags=site.tags if one.is_node else site.settings.tags,
        # The name is in use until the old machine is deleted.
        opts=site.below(ignore_changes=ignored_changes, delete_before_replace=True),
        **site.location_arguments,
        **(_SPOT_ARGUMENTS if one.spot else {}),
    )


def _identity_arguments(
    spec: cloud_layout.PlannedMachine, identity: azure.managedidentity.UserAssignedIdentity | None
) -> azure.compute.VirtualMachineIdentityArgs | None:
    if identity is not None:
        return azure.compute.VirtualMachineIdentityArgs(
            type="UserAssigned", user_assigned_identities=[identity.id]
        )
    # An update without this field would leave a worker the identity that it had for the last registry.
    return azure.compute.VirtualMachineIdentityArgs(type="None") if spec.group == "workers" else None


def _security_profile(spec: cloud_layout.PlannedMachine) -> azure.compute.SecurityProfileArgs | None:
    """Return the Trusted Launch profile if it is supported. Custom images may be unsigned."""
    if spec.image or _WITHOUT_TRUSTED_LAUNCH.fullmatch(spec.size):
        return None
    return azure.compute.SecurityProfileArgs(
        security_type="TrustedLaunch",
        uefi_settings=azure.compute.UefiSettingsArgs(secure_boot_enabled=True, v_tpm_enabled=True),
    )
