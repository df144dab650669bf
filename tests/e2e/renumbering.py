"""Gives local machines new addresses."""

import yaml

from kubeforge.providers.local import podman_containers
from tests.e2e.cluster import ON_THIS_DISK, run


class Network:
    """Changes addresses behind KubeForge's back, as a DHCP server does, and then in the inventory.

    The local provider keeps its machines' addresses, so meanwhile they are listed as existing machines.
    """

    def __init__(self, cluster):
        self.cluster, self.original = cluster, cluster.inventory.read_text()
        self.addresses = dict(cluster.addresses)
        self.prefix = next(iter(self.addresses.values())).rpartition(".")[0]

    def assign(self, addresses):
        addresses = {name: address for name, address in addresses.items() if address != self.addresses[name]}
        for name in addresses:
            self._at_console(name, f"ip address del {self.addresses[name]}/24 dev eth0")
        for name, address in addresses.items():
            router = f"{address.rpartition('.')[0]}.1"
            script = f"ip address add {address}/24 dev eth0; ip route replace default via {router}"
            self._at_console(name, script)
        self.addresses |= addresses
        # Neighbors would keep sending to an address's previous owner for a while.
        run("ip", "neighbour", "flush", "to", f"{self.prefix}.0/24")
        for name in self.addresses:
            self._at_console(name, "ip neighbour flush dev eth0")

    def renumber(self, prefix="", **numbers):
        self.assign({name: f"{prefix or self.prefix}.{number}" for name, number in numbers.items()})
        inventory = yaml.safe_load(self.original)
        variables = inventory["all"]["vars"]
        del variables["kubeforge"]["provider"], variables["kubeforge"]["local"]
        variables["kubeforge"]["cgroup_driver"] = "cgroupfs"
        if prefix and "metal_load_balancer" in variables["kubeforge"]:
            variables["kubeforge"]["metal_load_balancer"]["addresses"] = [f"{prefix}.100-{prefix}.119"]
        variables["kubelet"] = ON_THIS_DISK
        variables["ansible_ssh_private_key_file"] = str(self.cluster.state / "machines/id_ed25519")
        for group in inventory["all"]["children"].values():
            for name, host in group["hosts"].items():
                host["ansible_host"] = self.addresses[name]
        self.cluster.inventory.write_text(yaml.safe_dump(inventory, sort_keys=False))

    def restore(self):
        self.assign(self.cluster.addresses)
        self.cluster.inventory.write_text(self.original)

    def _at_console(self, name, script):
        container = podman_containers.container_name(self.cluster.name, name)
        run(*podman_containers.PODMAN, "exec", container, "sh", "-ec", script)
