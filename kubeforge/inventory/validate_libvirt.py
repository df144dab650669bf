"""Checks the settings of `provider: libvirt` without contacting the hypervisor; pure."""

import ipaddress
import re
from collections.abc import Iterator
from urllib.parse import urlsplit

import msgspec

from kubeforge.config import libvirt
from kubeforge.inventory import model, source_locations, validate_networks

_Problems = Iterator[tuple[str, str]]
_CHECKSUM = re.compile(r"sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128}|https://\S+", re.IGNORECASE)
_URI = re.compile(r"qemu(\+(ssh|libssh2?|tls|unix))?://[^/\s]*/system(\?\S*)?")
_HOSTNAME_LENGTH = 63


def validate_libvirt_settings(inventory: model.Inventory) -> validate_networks.Problems:
    """Yield the keys and the description of each error."""
    settings, path_keys = inventory.settings.libvirt, (*source_locations.SETTINGS, "libvirt")
    if (provider := inventory.settings.provider) != "libvirt":
        if settings != libvirt.LibvirtSettings():
            yield path_keys, f"these settings are for provider libvirt, but the provider is {provider}"
        return
    for check in (_validate_hypervisor, _validate_image, _validate_network, _validate_sizes):
        for key, text in check(settings):
            yield (*path_keys, *key.split(".")), text
    for machine in inventory.machines:
        for text in _validate_machine(settings, machine):
            yield validate_networks.machine_key_path(machine), text


def _is_url(text: str) -> bool:
    try:
        return urlsplit(text).port != 0
    except ValueError:
        return False


def _validate_hypervisor(settings: libvirt.LibvirtSettings) -> _Problems:
    if not _URI.fullmatch(settings.uri) or not _is_url(settings.uri):
        yield "uri", "this is not a supported URI; write qemu:///system or qemu+ssh://USER@HOST/system"
    elif settings.is_remote and not settings.bridge:
        yield (
            "uri",
            (
                "this computer cannot reach VMs behind another hypervisor's NAT; set libvirt.bridge, or run "
                "kubeforge on the hypervisor"
            ),
        )
    if not settings.storage_directory.startswith("/"):
        yield "storage_directory", "this must be an absolute path on the hypervisor"


def _validate_image(settings: libvirt.LibvirtSettings) -> _Problems:
    checksum_formats = "sha256:DIGEST, sha512:DIGEST or the https URL of a checksum list"
    if "://" in settings.image:
        if not re.fullmatch(r"https?://[^/@\s]+/[!-~]+", settings.image) or not _is_url(settings.image):
            yield "image", "write a path, or an http or https URL without credentials"
        elif not settings.image_checksum:
            yield (
                "image",
                f"a downloaded image must be verified; set libvirt.image_checksum to {checksum_formats}",
            )
    checksum = settings.image_checksum
    if checksum and not (_CHECKSUM.fullmatch(checksum) and _is_url(checksum)):
        yield "image_checksum", f"this is not a checksum; write {checksum_formats}"


def _validate_network(settings: libvirt.LibvirtSettings) -> _Problems:
    if not re.fullmatch(r"[\w.-]{0,15}", settings.bridge, re.ASCII):
        yield "bridge", f"{settings.bridge!r} is not the name of a network interface"
    if settings.gateway and not settings.bridge:
        yield "gateway", "the hypervisor is the gateway of a NAT network; remove this, or set libvirt.bridge"
    elif settings.gateway and settings.gateway not in settings.network.first:
        yield "gateway", f"{settings.gateway} is not in libvirt.network {settings.network.first}"
    for server in settings.dns_servers:
        try:
            ipaddress.ip_address(server)
        except ValueError:
            yield "dns_servers", f"{server!r} is not an IP address"
    if settings.bridge and settings.pools and not settings.pool_addresses:
        yield (
            "pools",
            (
                "other devices share the bridge's network; set libvirt.pool_addresses to a range that is "
                "reserved for the pools"
            ),
        )


def _validate_sizes(settings: libvirt.LibvirtSettings) -> _Problems:
    for group, size in msgspec.structs.asdict(settings.sizes).items():
        try:
            libvirt.parse_size(size)
        except ValueError as error:
            yield f"sizes.{group}", str(error)


def _validate_machine(settings: libvirt.LibvirtSettings, machine: model.Machine) -> Iterator[str]:
    network = settings.network.first
    if machine.address in (str(network[0]), str(settings.gateway or network.network_address + 1)):
        yield f"{machine.address} is the address of the network or of its gateway; choose another one"
    if len(machine.name) > _HOSTNAME_LENGTH:
        yield f"a VM's name is its hostname, which can have at most {_HOSTNAME_LENGTH} characters"
    if machine.second:
        yield "a VM's second address follows from its first; remove it from kubeforge_address"
    fixed_variables = {"ansible_user": libvirt.USER, "ansible_port": "22", "ansible_ssh_private_key_file": ""}
    for name, value in fixed_variables.items():
        if str(machine.variables.get(name) or value) != value:
            yield f"KubeForge connects to its VMs as {libvirt.USER}, with a generated key; remove {name}"
