"""The actions that the control plane's roles allow in Azure."""

#: What the cloud-controller-manager does, within the cluster's resource group.
CONTROL_PLANE_ACTIONS = tuple(
    f"Microsoft.{resource}/{action}"
    for resource, actions in {
        "Compute/disks": "delete read write",
        "Compute/locations/DiskOperations": "read",
        "Compute/locations/operations": "read",
        # Attaching a disk updates the machine, which also references its network interfaces.
        "Compute/virtualMachines": "instanceView/read read write",
        "Network/loadBalancers": "delete read write",
        "Network/loadBalancers/backendAddressPools": "delete join/action read write",
        "Network/networkInterfaces": "join/action read",
        "Network/networkSecurityGroups": "read",
        "Network/networkSecurityGroups/securityRules": "delete read write",
        "Network/publicIPAddresses": "delete join/action read write",
        "Network/routeTables": "read",
        "Network/routeTables/routes": "delete read write",
        "Network/virtualNetworks": "joinLoadBalancer/action read",
        "Network/virtualNetworks/subnets": "join/action read",
    }.items()
    for action in actions.split()
)

#: The actions that it needs on a network in another resource group.
NETWORK_ACTIONS = tuple(
    control_plane_action
    for control_plane_action in CONTROL_PLANE_ACTIONS
    if control_plane_action.startswith("Microsoft.Network/virtualNetworks/")
)

#: The ID of the built-in role AcrPull.
PULL_ROLE = "7f951dda-4ed3-4680-a7ca-43fe172d538d"
#: The ID of Container Registry Repository Reader. Registries with ABAC honor it instead of AcrPull.
REPOSITORY_READER_ROLE = "b93aa761-3e63-49ed-ac28-beffa264f7ac"
