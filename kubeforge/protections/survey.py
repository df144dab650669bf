"""Reads the API, and runs the check of each protection that the inventory has and the cluster lacks so far.

A protection that is in force is not checked. What conflicts with it does not work anyway, and a tenant could
otherwise block `up` by creating such an object.
"""

import re
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api import resources
from control_plane.api.meta import Object, ObjectKey, key_of, namespace_of
from control_plane.client import rest
from control_plane.lib.gateway import gateway_api, ingress, ingress_classes, kinds
from kubeforge.config import external_ips
from kubeforge.config.gateway import GatewaySettings
from kubeforge.config.schema import ClusterSettings
from kubeforge.protections import closed_routes, outbound_hosts, shared_hosts
from kubeforge.protections.model import Findings, Routes, classes_with

_OBJECT_NAME = re.compile(r"[a-z0-9][a-z0-9.-]{0,252}")
_PROBE = {
    "metadata": {"generateName": "kubeforge-probe-"},
    "spec": {"ports": [{"port": 80}], "externalIPs": ["192.0.2.254"]},
}


async def run(api: rest.Client, settings: ClusterSettings) -> Findings:
    """Change nothing, and return what the settings would break."""
    findings = Findings()
    if settings.deny_external_ips and not await _denies_external_ips(api):
        _check_external_ips(
            (await api.list(resources.SERVICES)).items, settings.allowed_external_ips, findings
        )
    if settings.gateway.enabled:
        await _check_gateway(api, settings.gateway, findings)
    return findings


def _check_external_ips(
    services: Sequence[Object], allowed: Mapping[str, Sequence[str]], findings: Findings
) -> None:
    problems = []
    for service in services:
        used = external_ips.used_by([service]).get(namespace_of(service), ())
        if unlisted := [address for address in used if address not in allowed.get(namespace_of(service), ())]:
            problems.append(
                f"Service {'/'.join(key_of(service))} could not be created again, because it has the "
                f"externalIPs {', '.join(unlisted)}"
            )
    if problems:
        findings.problems += problems
        needed = external_ips.used_by(services)
        findings.settings["allowed_external_ips"] = {
            name: sorted({*allowed.get(name, ()), *needed.get(name, ())}) for name in {*allowed, *needed}
        }


async def _denies_external_ips(api: rest.Client) -> bool:
    try:
        await api.create(resources.SERVICES, _PROBE, "kube-system", params={"dryRun": "All"})
    except api_errors.StatusError as error:
        return external_ips.DENIAL in error.message
    return False


async def _check_gateway(api: rest.Client, settings: GatewaySettings, findings: Findings) -> None:
    classes = (await api.list(resources.INGRESS_CLASSES)).items
    current = ingress_classes.read(classes)
    checks_hosts = settings.exclusive_hosts and not current.exclusive_hosts
    checks_auth_urls = settings.restrict_auth_urls and current.auth_url_hosts is None
    # Without a gateway so far, the Ingresses are those of another controller, which ignores nothing.
    checks_routes = bool(current.served) and not current.are_protections_checked
    open_classes = current.external_names if current.served else {ingress.NGINX}
    if settings.external_names or current.external_name_hosts is not None:
        open_classes = set()
    if not (checks_hosts or checks_auth_urls or checks_routes or open_classes):
        return
    routes = await _read_routes(api, classes, settings)
    if checks_hosts:
        settings = shared_hosts.check(routes, settings, findings)
    if checks_auth_urls:
        outbound_hosts.check_auth_urls(routes, settings, findings)
    outbound_hosts.check_external_names(routes, settings, open_classes, findings)
    if checks_routes:
        closed_routes.check(routes, settings, findings)


async def _read_routes(api: rest.Client, classes: list[Object], settings: GatewaySettings) -> Routes:
    ingresses = (await api.list(resources.INGRESSES)).items
    objects = {kind: await _list_if_served(api, kind) for kind in kinds.ALL}
    secrets = ingress.all_secrets(ingresses, classes_with(classes, settings)) | gateway_api.secrets_of(
        objects
    )
    return Routes(
        classes=classes,
        ingresses=ingresses,
        services={key_of(service): service for service in (await api.list(resources.SERVICES)).items},
        objects=objects,
        namespaces=(await api.list(resources.NAMESPACES)).items,
        secrets=await _get_existing(api, resources.SECRETS, secrets),
        config_maps=await _get_existing(api, resources.CONFIG_MAPS, gateway_api.config_maps_of(objects)),
    )


async def _list_if_served(api: rest.Client, kind: resources.GroupVersionResource) -> list[Object]:
    for version in dict.fromkeys(("v1", kind.version)):
        try:
            return (await api.list(msgspec.structs.replace(kind, version=version))).items
        except api_errors.StatusError as error:
            if not api_errors.is_not_found(error):
                raise
    return []


async def _get_existing(
    api: rest.Client, resource: resources.GroupVersionResource, keys: Iterable[ObjectKey]
) -> dict[ObjectKey, Object]:
    found: dict[ObjectKey, Object] = {}
    for key in sorted(keys):
        # Tenants choose these names, and they need not be valid.
        if not all(map(_OBJECT_NAME.fullmatch, key)):
            continue
        try:
            found[key] = await api.get(resource, key.name, key.namespace)
        except api_errors.StatusError as error:
            if not api_errors.is_not_found(error):
                raise
    return found
