"""Changes a cluster IP by way of the type ExternalName, for API servers that cannot do it in one write.

Those are upstream's, and ours in a move that an earlier release started. Unlike deleting the Service, the
detour keeps its UID, and with it everything that it owns. The first update saves the spec in an annotation,
so any later run can finish the move. The annotation is signed, because tenants can write it, and what it
contains is restored with the administrator's permissions. No I/O.
"""

import base64
import hmac
import json
import zlib
from collections.abc import Sequence

import msgspec

from control_plane.api import address_reassignment, load_balancer_annotations, meta
from control_plane.api.meta import Object
from kubeforge.objects.service_ips import aliases

ANNOTATION = "kubeforge.io/service-before-move"
_MAX_ANNOTATIONS_BYTES = 256 * 1024
"""The API's limit for all annotations of an object."""


class Saved(msgspec.Struct, frozen=True, kw_only=True):
    """A Service before its move. `earlier_ips` are those that it had before a move that is being reversed."""

    spec: Object
    managed_fields: list[Object]
    earlier_ips: list[str]
    pinned_external_ips: list[str]


class TooLarge(Exception):
    """A Service's spec does not fit into its annotations."""


class Signer(msgspec.Struct, frozen=True):
    """Writes and reads the annotation, which is valid for one Service in a change between two `ranges`."""

    secret: bytes
    ranges: Sequence[str]

    def _sign(self, service: Object, text: str) -> str:
        subject = [ANNOTATION, *sorted(self.ranges), meta.uid_of(service), text]
        return f"{hmac.new(self.secret, json.dumps(subject).encode(), 'sha256').hexdigest()} {text}"

    def read(self, service: Object) -> Saved | None:
        """Return what an unfinished detour has saved."""
        value = meta.annotations_of(service).get(ANNOTATION, "")
        text = value.partition(" ")[2]
        if not text or not hmac.compare_digest(value.encode(), self._sign(service, text).encode()):
            return None
        content = text if text.startswith("{") else zlib.decompress(base64.b64decode(text))
        return msgspec.json.decode(content, type=Saved)

    def annotations(self, service: Object, saved: Saved) -> dict[str, str]:
        """Return the annotations with `saved`, compressed only if necessary: older releases cannot read that.

        Raises: TooLarge.
        """
        annotations = dict(meta.annotations_of(service))
        if saved.pinned_external_ips:
            annotations[load_balancer_annotations.ADDRESSES] = ",".join(saved.pinned_external_ips)
        text = json.dumps(msgspec.to_builtins(saved))
        for value in (text, base64.b64encode(zlib.compress(text.encode())).decode()):
            result = {**annotations, ANNOTATION: self._sign(service, value)}
            if sum(len(f"{name}{item}".encode()) for name, item in result.items()) <= _MAX_ANNOTATIONS_BYTES:
                return result
        raise TooLarge


def as_external_name(service: Object, cluster_domain: str) -> Object:
    """Return the Service without its cluster IPs. Its name leads to its alias."""
    key, spec = meta.key_of(service), service["spec"]
    alias_name = address_reassignment.alias_names(key.name)[0]
    # With its selector and ports, the Service keeps its EndpointSlices.
    new_spec = {
        "type": "ExternalName",
        "externalName": f"{alias_name}.{key.namespace}.svc.{cluster_domain}",
        "selector": spec.get("selector"),
        "ports": aliases.without_node_ports(spec),
        # DenyServiceExternalIPs would not let it have these back.
        "externalIPs": spec.get("externalIPs"),
    }
    return {**service, "spec": new_spec}


def without_traces(service: Object, saved: Saved) -> Object:
    """Return the Service without our annotations, and with its fields given back to their managers."""
    ours = (ANNOTATION, *([load_balancer_annotations.ADDRESSES] if saved.pinned_external_ips else []))
    annotations = {name: text for name, text in meta.annotations_of(service).items() if name not in ours}
    # One empty entry clears the list.
    metadata = {"annotations": annotations, "managedFields": saved.managed_fields or [{}]}
    # A manifest that was applied during the detour leaves this field behind.
    spec = {name: value for name, value in service["spec"].items() if name != "externalName"}
    return {**service, "metadata": service["metadata"] | metadata, "spec": spec}
