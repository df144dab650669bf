"""Defaults of pods and of the pod templates inside workloads.

Source: kubernetes/kubernetes pkg/apis/core/v1/defaults.go, zz_generated.defaults.go.
"""

import re
from collections.abc import Iterable
from typing import Any

from control_plane.api import memo, quantity
from control_plane.api.meta import Object

_VOLUME_MODES = {"secret": 420, "configMap": 420, "downwardAPI": 420, "projected": 420}
_SHARED_CONTAINER_FIELDS = ("livenessProbe", "readinessProbe", "startupProbe")


_IMAGE_PATH_COMPONENT = "[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_LABEL = "[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?"
_IMAGE_REFERENCE = re.compile(
    rf"(?:(?:{_LABEL}(?:\.{_LABEL})*|\[[0-9a-fA-F:]+\])(?::[0-9]+)?/)?{_IMAGE_PATH_COMPONENT}(?:/{_IMAGE_PATH_COMPONENT})*"
    r"(?::\w[\w.-]{0,127})?(?:@[A-Za-z][A-Za-z0-9]*(?:[-_+.][A-Za-z][A-Za-z0-9]*)*:[0-9a-fA-F]{32,})?",
    re.ASCII,
)
_MAX_IMAGE_LENGTH = 512
_MAX_REPOSITORY_LENGTH = 255


@memo.bounded_cache(4096)
def default_pull_policy(image: str) -> str:
    """Returns Always for an explicit or implied ``latest`` tag. Digests and invalid names imply none."""
    if len(image) > _MAX_IMAGE_LENGTH or not _IMAGE_REFERENCE.fullmatch(image):
        return "IfNotPresent"
    name, separator, _ = image.partition("@")
    repository_prefix, slash, last_segment = name.rpartition("/")
    last_segment, colon, tag = last_segment.partition(":")
    host = repository_prefix.partition("/")[0]
    if host == "localhost" or "." in host or ":" in host:
        path = f"{repository_prefix}/{last_segment}".removeprefix(f"{host}/")
    else:
        path = f"{repository_prefix}/{last_segment}" if slash else f"library/{last_segment}"
    if len(path) > _MAX_REPOSITORY_LENGTH:
        return "IfNotPresent"
    if not colon:
        return "IfNotPresent" if separator else "Always"
    return "Always" if tag == "latest" else "IfNotPresent"


def _default_http_get(action: Object) -> None:
    if not action.get("path"):
        action["path"] = "/"
    if not action.get("scheme"):
        action["scheme"] = "HTTP"


def _default_probe(probe: Object) -> None:
    if not probe.get("timeoutSeconds"):
        probe["timeoutSeconds"] = 1
    if not probe.get("periodSeconds"):
        probe["periodSeconds"] = 10
    if not probe.get("successThreshold"):
        probe["successThreshold"] = 1
    if not probe.get("failureThreshold"):
        probe["failureThreshold"] = 3
    if probe.get("httpGet"):
        _default_http_get(probe["httpGet"])
    grpc = probe.get("grpc")
    if grpc is not None and grpc.get("service") is None:
        grpc["service"] = ""


def round_resources(resources: Object | None) -> None:
    """Rounds quantities up to milli-units."""
    if not resources:
        return
    for name, text in resources.items():
        # Only n and u are finer than milli, and decimals are canonical by now.
        if text and isinstance(text, str) and text[-1] in "nu":
            resources[name] = quantity.canonicalize(f"{quantity.milli_value(text)}m")


def default_container(spec: Object) -> None:
    """Defaults a regular, init or ephemeral container."""
    if not spec.get("imagePullPolicy"):
        spec["imagePullPolicy"] = default_pull_policy(spec.get("image") or "")
    if not spec.get("terminationMessagePath"):
        spec["terminationMessagePath"] = "/dev/termination-log"
    if not spec.get("terminationMessagePolicy"):
        spec["terminationMessagePolicy"] = "File"
    resources = spec.get("resources")
    if resources is None:
        spec["resources"] = {}
    else:
        round_resources(resources.get("limits"))
        round_resources(resources.get("requests"))
    for port in spec.get("ports") or ():
        if not port.get("protocol"):
            port["protocol"] = "TCP"
    for variable in spec.get("env") or ():
        source = variable.get("valueFrom")
        if source:
            field = source.get("fieldRef")
            if field is not None and not field.get("apiVersion"):
                field["apiVersion"] = "v1"
            resource = source.get("resourceFieldRef")
            if resource is not None and not resource.get("divisor"):
                resource["divisor"] = "0"
            file_key = source.get("fileKeyRef")
            if file_key is not None and file_key.get("optional") is None:
                file_key["optional"] = False
    for name in _SHARED_CONTAINER_FIELDS:
        probe = spec.get(name)
        if probe is not None:
            _default_probe(probe)
    lifecycle = spec.get("lifecycle")
    if lifecycle:
        for name in ("postStart", "preStop"):
            handler = lifecycle.get(name)
            if handler and handler.get("httpGet"):
                _default_http_get(handler["httpGet"])
    context = spec.get("securityContext")
    if context is not None and context.get("procMount") == "":
        del context["procMount"]


def _default_downward_api_items(items: Iterable[Object] | None) -> None:
    for item in items or ():
        field = item.get("fieldRef")
        if field is not None and not field.get("apiVersion"):
            field["apiVersion"] = "v1"
        resource = item.get("resourceFieldRef")
        if resource is not None and not resource.get("divisor"):
            resource["divisor"] = "0"


def _default_projected_volume(source: Object) -> None:
    for projection in source.get("sources") or ():
        token = projection.get("serviceAccountToken")
        if token is not None and token.get("expirationSeconds") is None:
            token["expirationSeconds"] = 3600
        downward_api = projection.get("downwardAPI")
        if downward_api is not None:
            _default_downward_api_items(downward_api.get("items"))
        certificate = projection.get("podCertificate")
        if certificate is not None and certificate.get("maxExpirationSeconds") is None:
            certificate["maxExpirationSeconds"] = 86400


def default_pvc_spec(spec: Object) -> None:
    """Defaults the spec of a PVC, a claim template or an ephemeral volume."""
    if spec.get("volumeMode") is None:
        spec["volumeMode"] = "Filesystem"
    resources = spec.get("resources")
    if resources is None:
        spec["resources"] = {}
    else:
        round_resources(resources.get("limits"))
        round_resources(resources.get("requests"))


def _default_iscsi(source: Object) -> None:
    source.setdefault("iscsiInterface", "default")


def _default_rbd(source: Object) -> None:
    source.setdefault("pool", "rbd")
    source.setdefault("user", "admin")
    source.setdefault("keyring", "/etc/ceph/keyring")


def _default_scale_io(source: Object) -> None:
    source.setdefault("storageMode", "ThinProvisioned")
    source.setdefault("fsType", "xfs")


def _default_azure_disk(source: Object) -> None:
    source.setdefault("cachingMode", "ReadWrite")
    source.setdefault("kind", "Shared")
    source.setdefault("fsType", "ext4")
    source.setdefault("readOnly", False)


def _default_host_path(source: Object) -> None:
    if source.get("type") is None:
        source["type"] = ""


#: The defaults for volume sources. PersistentVolumes share some of them.
SOURCE_DEFAULTS = {
    "hostPath": _default_host_path,
    "iscsi": _default_iscsi,
    "rbd": _default_rbd,
    "scaleIO": _default_scale_io,
    "azureDisk": _default_azure_disk,
}


def default_volume(spec: Object) -> None:
    sources = [(name, source) for name, source in spec.items() if name != "name" and source is not None]
    if not sources:
        spec["emptyDir"] = {}
    for name, source in sources:
        _default_volume_source(name, source)


def _default_volume_source(name: str, source: Any) -> None:
    mode = _VOLUME_MODES.get(name)
    if mode is not None:
        if source.get("defaultMode") is None:
            source["defaultMode"] = mode
        if name == "projected":
            _default_projected_volume(source)
        elif name == "downwardAPI":
            _default_downward_api_items(source.get("items"))
    elif name in SOURCE_DEFAULTS:
        SOURCE_DEFAULTS[name](source)
    elif name == "ephemeral":
        template = source.get("volumeClaimTemplate")
        if template is not None:
            default_pvc_spec(template.setdefault("spec", {}))
    elif name == "image" and not source.get("pullPolicy"):
        source["pullPolicy"] = default_pull_policy(source.get("reference") or "")


def default_pod_spec(spec: Object) -> None:
    """Applies the defaults that pods and pod templates share."""
    if not spec.get("dnsPolicy"):
        spec["dnsPolicy"] = "ClusterFirst"
    if not spec.get("restartPolicy"):
        spec["restartPolicy"] = "Always"
    if spec.get("securityContext") is None:
        spec["securityContext"] = {}
    if spec.get("terminationGracePeriodSeconds") is None:
        spec["terminationGracePeriodSeconds"] = 30
    if not spec.get("schedulerName"):
        spec["schedulerName"] = "default-scheduler"
    # The two names of the service account always agree.
    account = spec.get("serviceAccountName") or spec.get("serviceAccount")
    if account:
        spec["serviceAccountName"] = spec["serviceAccount"] = account
    for item in spec.get("volumes") or ():
        default_volume(item)
    for field in ("initContainers", "containers", "ephemeralContainers"):
        for item in spec.get(field) or ():
            default_container(item)
    round_resources(spec.get("overhead"))


def _default_requests_from_limits(containers: Iterable[Object]) -> None:
    for item in containers:
        resources = item.get("resources") or {}
        limits = resources.get("limits")
        if not limits:
            continue
        requests = resources.get("requests")
        if requests is None:
            resources["requests"] = dict(limits)
        else:
            for name, amount in limits.items():
                requests.setdefault(name, amount)


def _default_host_ports(containers: Iterable[Object]) -> None:
    """Defaults host ports. Templates are skipped, or they would keep them without hostNetwork."""
    for item in containers:
        for port in item.get("ports") or ():
            if not port.get("hostPort"):
                port["hostPort"] = port.get("containerPort") or 0


def default_pod_level_resources(spec: Object) -> None:
    """Completes a pod's own requests and limits, if it has any, from those of its containers.

    It is not part of ``default_pod``, because it must see what admission has added to the containers.
    It replaces ``spec["resources"]``, which may be shared.

    Source: kubernetes/kubernetes pkg/api/pod/util.go (DefaultPodLevelResources).
    """
    resources = spec.get("resources") or {}
    limits, requests = dict(resources.get("limits") or {}), dict(resources.get("requests") or {})
    if not limits and not requests:
        return
    container_limits = _aggregate_container_resources(spec, "limits")
    for name, amount in container_limits.items():
        if name.startswith("hugepages-") and name not in requests:
            limits.setdefault(name, amount)
    for name, amount in _aggregate_container_resources(spec, "requests").items():
        if name in ("cpu", "memory"):
            requests.setdefault(name, amount)
    for name in filter(_is_pod_level_resource, limits):
        requests.setdefault(name, limits[name])
    for name in filter(_is_pod_level_resource, requests):
        if name not in limits and name in container_limits and _all_containers_limit(spec, name):
            exceeds_limits = quantity.compare(requests[name], container_limits[name]) > 0
            limits[name] = requests[name] if exceeds_limits else container_limits[name]
    completed = {"limits": limits, "requests": requests}
    spec["resources"] = resources | {section: amounts for section, amounts in completed.items() if amounts}


def _is_pod_level_resource(name: str) -> bool:
    return name in ("cpu", "memory") or name.startswith("hugepages-")


def _all_containers_limit(spec: Object, resource: str) -> bool:
    return all(
        resource in ((container.get("resources") or {}).get("limits") or ())
        for field in ("initContainers", "containers", "ephemeralContainers")
        for container in spec.get(field) or ()
    )


def _aggregate_container_resources(spec: Object, field: str) -> dict[str, str]:
    """Returns the pod's effective resources: the larger of its running total and any init peak."""
    running_amounts: dict[str, list[str]] = {}
    for item in spec.get("containers") or ():
        for name, amount in ((item.get("resources") or {}).get(field) or {}).items():
            running_amounts.setdefault(name, []).append(amount)
    result = {}
    sidecars: dict[str, str] = {}
    peaks: dict[str, str] = {}
    for item in spec.get("initContainers") or ():
        is_sidecar = item.get("restartPolicy") == "Always"
        for name, amount in ((item.get("resources") or {}).get(field) or {}).items():
            amount = quantity.add(sidecars.get(name, "0"), amount)
            if is_sidecar:
                sidecars[name] = amount
            if name not in peaks or quantity.compare(amount, peaks[name]) > 0:
                peaks[name] = amount
    for name in {*running_amounts, *sidecars, *peaks}:
        amount = quantity.sum_quantities([*running_amounts.get(name, ()), sidecars.get(name, "0")])
        init_peak = peaks.get(name)
        result[name] = (
            init_peak if init_peak is not None and quantity.compare(init_peak, amount) > 0 else amount
        )
    return result


def _sync_pod_ips(status: Object) -> None:
    """Keeps ``podIP`` and the first of ``podIPs`` in sync, for clients that know only one.

    Source: kubernetes/kubernetes pkg/apis/core/v1/conversion.go (Convert_v1_PodStatus_To_core_PodStatus).
    """
    address, pod_ips = status.get("podIP"), status.get("podIPs")
    if address and (not pod_ips or pod_ips[0].get("ip") != address):
        status["podIPs"] = [{"ip": address}]
    elif pod_ips and not address:
        status["podIP"] = pod_ips[0].get("ip") or ""


def default_pod(obj: Object) -> None:
    if obj.get("status"):
        _sync_pod_ips(obj["status"])
    spec = obj.get("spec")
    if spec is None:
        spec = obj["spec"] = {}
    default_pod_spec(spec)
    if spec["terminationGracePeriodSeconds"] < 0:
        # This does not apply to templates. Source: Convert_v1_Pod_To_core_Pod.
        spec["terminationGracePeriodSeconds"] = 1
    _default_requests_from_limits(spec.get("containers") or ())
    if spec.get("initContainers"):
        _default_requests_from_limits(spec["initContainers"])
    if spec.get("hostNetwork"):
        _default_host_ports(spec.get("containers") or ())
        _default_host_ports(spec.get("initContainers") or ())
    if spec.get("enableServiceLinks") is None:
        spec["enableServiceLinks"] = True


def default_workload_template(holder: Object, *, optional: bool = False) -> None:
    """Defaults a workload's pod template, and creates a missing one unless it is ``optional``."""
    template_spec = holder.get("template")
    if template_spec is None:
        if optional:
            return
        template_spec = holder["template"] = {}
    if template_spec.get("metadata") is None:
        template_spec["metadata"] = {}
    default_pod_spec(template_spec.setdefault("spec", {}))


def default_pod_template(obj: Object) -> None:
    default_workload_template(obj)
