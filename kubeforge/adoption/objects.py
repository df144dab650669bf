"""Reads from the cluster's API what an adoption depends on. Nothing is written."""

import json
import urllib.parse
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import msgspec

from control_plane.api import meta, resources, scheme, url_paths
from control_plane.client import rest
from control_plane.lib.tls import certificate_files
from kubeforge import api_lists, api_session, errors
from kubeforge.adoption import machines
from kubeforge.config import external_ips, families
from kubeforge.pki import kubeconfig
from kubeforge.state import local as states

_API_SERVICES = resources.GroupVersionResource(
    "apiregistration.k8s.io", "v1", "apiservices", "APIService", False
)
_NON_SOURCE_PV_FIELDS = ("capacity", "claimRef", "nodeAffinity")


class Objects(msgspec.Struct, frozen=True, kw_only=True):
    """The API objects that an assessment needs.

    `volumes` names one user of each volume type. `proxy` is None without a kube-proxy DaemonSet.
    """

    nodes: tuple[meta.Object, ...]
    kubeadm: dict[str, Any] = {}
    proxy: dict[str, Any] | None = None
    unserved: tuple[str, ...] = ()
    volumes: dict[str, str] = {}
    external_ips: dict[str, list[str]] = {}


def call_as_admin[Result](
    state: states.ClusterState, work: Callable[[rest.Client], Awaitable[Result]]
) -> Result:
    """Run `work` with an administrator's client.

    Raises: errors.VerifyError for any failure of the API.
    """
    return api_session.run(
        state, work, hint="make sure that this computer reaches a working API, and run this again"
    )


def read(first: machines.Survey, scratch: states.ClusterState) -> Objects:
    """Read the API with the admin credentials of the control-plane machine `first`."""
    server = first.programs.get("kube-apiserver")
    pair = (
        certificate_files.client_pair_from_kubeconfig(first.admin_kubeconfig.decode())
        if first.admin_kubeconfig
        else None
    )
    if server is None or pair is None:
        problem = (
            f"{first.machine.name} lacks {machines.MANIFESTS}/kube-apiserver.yaml or a usable admin.conf"
        )
        raise errors.MachineError(
            [problem], hint="name a control-plane machine of a kubeadm or kubespray cluster"
        )
    url = machines.parse_mapping(first.admin_kubeconfig)["clusters"][0]["cluster"]["server"]
    if machines.is_loopback(urllib.parse.urlsplit(url).hostname):
        address = families.bracket_ipv6(server.flag_value("advertise-address"))
        url = f"https://{address}:{server.flag_value('secure-port', '6443')}"
    # Only the address and the certificate are used: a kubeconfig can name local files and commands.
    text = kubeconfig.render(
        cluster="adopted", server=url, ca=server.flag_file_content("client-ca-file"), user="admin", pair=pair
    )
    states.write_atomic(scratch.super_admin_kubeconfig, text)
    return call_as_admin(scratch, _read_objects)


async def find_kube_system_object(
    api: rest.Client, resource: resources.GroupVersionResource, name: str
) -> meta.Object:
    """Return an object in kube-system, or an empty one."""
    result = await api.list(resource, "kube-system", field_selector=f"metadata.name={name}")
    return result.items[0] if result.items else {}


async def _read_objects(api: rest.Client) -> Objects:
    async def read_config_map_document(name: str, key: str) -> dict[str, Any]:
        return machines.parse_mapping(
            ((await find_kube_system_object(api, resources.CONFIG_MAPS, name)).get("data") or {}).get(key, "")
        )

    volumes: dict[str, str] = {}
    async for pod in api_lists.each(api, resources.PODS):
        volume_types = [key for volume in pod["spec"].get("volumes") or () for key in volume if key != "name"]
        volumes |= dict.fromkeys(volume_types, f"pod {meta.namespace_of(pod)}/{meta.name_of(pod)}")
    async for volume in api_lists.each(api, resources.PERSISTENT_VOLUMES):
        volume_types = [
            key
            for key, source in volume["spec"].items()
            if isinstance(source, dict) and key not in _NON_SOURCE_PV_FIELDS
        ]
        if volume["spec"].get("volumeMode") == "Block" and volume["spec"].get("claimRef"):
            volume_types = [
                "raw iscsi" if volume_type == "iscsi" else volume_type for volume_type in volume_types
            ]
        volumes |= dict.fromkeys(volume_types, f"PersistentVolume {meta.name_of(volume)}")
    services = [service async for service in api_lists.each(api, _API_SERVICES)]
    has_proxy = await find_kube_system_object(api, resources.DAEMON_SETS, "kube-proxy")
    return Objects(
        nodes=tuple([node async for node in api_lists.each(api, resources.NODES)]),
        kubeadm=await read_config_map_document("kubeadm-config", "ClusterConfiguration"),
        proxy=await read_config_map_document("kube-proxy", "config.conf") if has_proxy else None,
        unserved=tuple([name for service in services async for name in _unserved_resources(api, service)]),
        volumes=volumes,
        external_ips=external_ips.used_by([item async for item in api_lists.each(api, resources.SERVICES)]),
    )


async def _unserved_resources(api: rest.Client, service: meta.Object) -> AsyncIterator[str]:
    """Yield the resources of a built-in API version that our server does not have."""
    group, version = service["spec"].get("group", ""), service["spec"]["version"]
    if group and meta.labels_of(service).get("kube-aggregator.kubernetes.io/automanaged") == "onstart":
        for resource in json.loads(await api.raw("GET", url_paths.group_version(group, version)))[
            "resources"
        ]:
            if "/" not in resource["name"] and not scheme.lookup_resource(group, version, resource["name"]):
                yield f"{resource['name']}.{version}.{group}"
