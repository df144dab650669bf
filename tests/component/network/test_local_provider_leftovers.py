"""`down` removes the network namespaces of local machines whose containers were removed by hand."""

import os

from kubeforge.providers import interface
from kubeforge.providers.local import command, network, provider


def test_destroy_removes_leftover_namespaces_of_its_own_cluster_only(tmp_path, monkeypatch):
    monkeypatch.setattr(provider.host_kernel, "revert_kernel_changes", lambda: None)
    name = f"leftover{os.getpid()}"
    own = provider.LocalProvider(interface.ProvisionSettings(cluster_name=name, state_dir=tmp_path))
    other = network.Network(cluster=f"{name}-b", subnet=own.network.subnet)
    ports = [cluster.machine_port("w1", cluster.gateway) for cluster in (own.network, other)]
    try:
        for port in ports:
            command.run(["ip", "netns", "add", port.namespace])
            veth = ["type", "veth", "peer", "name", "eth0", "netns", port.namespace]
            command.run(["ip", "link", "add", port.interface, *veth])
        own.destroy(lambda machine, step: None)
        namespaces = command.run(["ip", "netns", "list"]).split()
        assert [port.namespace in namespaces for port in ports] == [False, True]
    finally:
        for port in ports:
            network.disconnect(port)
