"""Installs a cluster with a checkout's `kubeforge up`, on machines that already exist."""

import asyncio
import sys
from pathlib import Path

import yaml

from installers import checkouts
from kubeforge.converge import ansible
from kubeforge.state import local as states
from tests.e2e.machines import Servers


class KubeForgeInstaller:
    """A cluster with the default settings of local machines."""

    def __init__(self, source: Path, datastore: str, servers: Servers, directory: Path) -> None:
        self._source, self._inventory = source, directory / "inventory.yml"
        hosts = {name: {"ansible_host": address} for name, address in servers.addresses.items()}
        groups = {"control_plane": {"hosts": {"cp1": hosts.pop("cp1")}}, "workers": {"hosts": hosts}}
        settings = {"name": servers.name, "provider": "none", "cgroup_driver": "cgroupfs"}
        settings["datastore"] = datastore
        inventory = {"all": {"vars": {"kubeforge": settings, "ansible_user": "root"}, "children": groups}}
        self._inventory.write_text(yaml.safe_dump(servers.add_connection_settings(inventory)))
        self._state = states.ClusterState.for_inventory(self._inventory, servers.name)
        self.kubeconfig = self._state.super_admin_kubeconfig

    @property
    def ssh_control_directory(self) -> Path:
        return ansible.ssh_control_directory(self._state)

    async def copy_software(self) -> None:
        """Do nothing, because copying is part of `up`."""

    async def create_cluster(self) -> None:
        output = await asyncio.to_thread(
            checkouts.run_kubeforge, self._source, "up", "-i", str(self._inventory)
        )
        print(*(line for line in output.splitlines() if ": done in " in line), sep="\n", file=sys.stderr)
