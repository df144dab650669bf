"""The part of NodeRestriction that compares a PodCertificateRequest with the objects that it names.

A mismatch that a stale cache can explain is a 500 instead of a 403, so that the kubelet tries again.

Source: kubernetes/plugin/pkg/admission/noderestriction/admission.go.
"""

from control_plane.api import meta
from control_plane.api.meta import Object
from control_plane.apiserver.admission import objects, plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.authorization import node_graph

_FIELDS = ("nodeName", "nodeUID", "podName", "podUID", "serviceAccountName", "serviceAccountUID")


async def requested_pod_spec(
    cache: objects.Objects, node_name: str, attributes: AdmissionAttributes
) -> Object:
    """Returns the spec of the request's pod, if its node and service account are the requested ones.

    Raises: StatusError 403, 500.
    """
    request_spec = (attributes.object or {}).get("spec") or {}
    spec = {field: request_spec.get(field) or "" for field in _FIELDS}
    namespace, account_name = attributes.namespace, spec["serviceAccountName"]
    pod_key = f"{namespace}/{spec['podName']}"
    subject = f'PodCertificateRequest for pod "{pod_key}"'
    if spec["nodeName"] != node_name:
        detail = f'NodeName="{spec["nodeName"]}", which is not the requesting node "{node_name}"'
        raise plugin.forbidden_error(attributes, f"PodCertificateRequest.Spec.{detail}")

    uid = meta.uid_of(await _get_required_object(cache, "minions", "node", "", node_name))
    if spec["nodeUID"] != uid:
        detail = f'names node UID "{spec["nodeUID"]}", inconsistent with the running node ("{uid}")'
        raise plugin.unknown_error(f"{subject} {detail}")

    pod = await _get_required_object(cache, "pods", "pod", namespace, spec["podName"])
    if not (pod.get("spec") or {}).get("nodeName"):
        # The kubelet may have seen the binding on another API server whose cache is ahead.
        await cache.store.wait_until_fresh()
        pod = await _get_required_object(cache, "pods", "pod", namespace, spec["podName"])
    pod_spec: Object = pod.get("spec") or {}
    if spec["podUID"] != meta.uid_of(pod):
        detail = f'contains pod UID ("{spec["podUID"]}") which differs from running pod "{meta.uid_of(pod)}"'
        raise plugin.unknown_error(f"{subject} {detail}")
    if pod_spec.get("nodeName") != node_name:
        detail = f'pod "{pod_key}" is not running on node "{node_name}" named in the PodCertificateRequest'
        raise plugin.forbidden_error(attributes, detail)
    if node_graph.MIRROR_ANNOTATION in meta.annotations_of(pod):
        raise plugin.forbidden_error(attributes, f'pod "{pod_key}" is a mirror pod')

    running_as = pod_spec.get("serviceAccountName") or ""
    if account_name != running_as:
        detail = f'serviceAccountName ("{account_name}") that differs from running pod ("{running_as}")'
        raise plugin.forbidden_error(attributes, f"{subject} contains {detail}")
    uid = meta.uid_of(
        await _get_required_object(cache, "serviceaccounts", "service account", namespace, account_name)
    )
    if spec["serviceAccountUID"] != uid:
        raise plugin.unknown_error(
            f'{subject} names service account UID "{spec["serviceAccountUID"]}", which differs from the '
            f'running service account ("{uid}")'
        )
    return pod_spec


async def _get_required_object(
    cache: objects.Objects, prefix: str, kind: str, namespace: str, name: str
) -> Object:
    obj = await cache.get(prefix, namespace, name)
    if obj is None:
        key = f"{namespace}/{name}" if namespace else name
        cause = f'{kind.replace(" ", "")} "{name}" not found'
        raise plugin.unknown_error(
            f'while retrieving {kind} "{key}" named in the PodCertificateRequest: {cause}'
        )
    return obj
