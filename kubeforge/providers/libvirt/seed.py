"""The disk from which cloud-init configures a VM's user, keys and addresses; pure.

Source: cloud-init's NoCloud data source and its network configuration version 2.
"""

import io

import pycdlib
import yaml

from kubeforge.config import libvirt
from kubeforge.providers.libvirt import model
from kubeforge.providers.local import keys


def build_seed_iso(
    owner: model.Owner, vm: model.Vm, network: model.Network, admin_key: str, host_key: keys.KeyPair
) -> bytes:
    """Return the ISO 9660 image. It contains the VM's private SSH host key."""
    user = {
        "name": libvirt.USER,
        "shell": "/bin/bash",
        "sudo": "ALL=(ALL) NOPASSWD:ALL",
        "lock_passwd": True,
        "ssh_authorized_keys": [admin_key],
    }
    user_data = {
        "users": [user],
        "ssh_pwauth": False,
        "ssh_keys": {"ed25519_private": host_key.private.decode(), "ed25519_public": host_key.public},
        "manage_etc_hosts": "localhost",
        # A custom image may name the only package mirror that the VMs can reach.
        "apt": {"preserve_sources_list": True},
    }
    interface = {
        "match": {"macaddress": owner.mac_address(vm.name)},
        "set-name": "eth0",
        "addresses": network.cidr_addresses(vm.address),
        "routes": [
            {"to": "::/0" if ":" in gateway else "0.0.0.0/0", "via": gateway} for gateway in network.gateways
        ],
        "nameservers": {"addresses": list(network.dns_servers)},
    }
    return _build_iso(
        {
            "meta-data": yaml.safe_dump({"instance-id": owner.uuid(vm.name), "local-hostname": vm.name}),
            "user-data": "#cloud-config\n" + yaml.safe_dump(user_data),
            "network-config": yaml.safe_dump({"version": 2, "ethernets": {"eth0": interface}}),
        }
    )


def _build_iso(files: dict[str, str]) -> bytes:
    iso, output = pycdlib.PyCdlib(), io.BytesIO()
    iso.new(vol_ident="cidata", rock_ridge="1.09")
    for number, (name, text) in enumerate(files.items()):
        content = text.encode()
        iso.add_fp(io.BytesIO(content), len(content), f"/FILE{number}.;1", rr_name=name)
    iso.write_fp(output)
    iso.close()
    return output.getvalue()
