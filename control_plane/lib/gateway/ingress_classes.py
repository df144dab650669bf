"""Reads the cluster-wide Ingress settings from the annotations of this controller's IngressClasses; pure."""

import re
from collections.abc import Iterable, Mapping

import msgspec

from control_plane.api.meta import Object, ObjectKey, annotations_of, name_of

CONTROLLER = "kubeforge.io/gateway"
#: Further class names to serve, separated by commas.
ALSO_SERVES = "kubeforge.io/also-serves"
#: The Secret, as ``namespace/name``, with the certificate for hosts that have none.
DEFAULT_CERTIFICATE = "kubeforge.io/default-certificate"
#: ``true`` or ``false``: whether backends can be ExternalName Services. Unset, only in ``ALSO_SERVES``.
EXTERNAL_NAMES = "kubeforge.io/external-names"
#: The targets, separated by commas, that ExternalName backends can have unless ``EXTERNAL_NAMES`` allows all.
EXTERNAL_NAME_HOSTS = "kubeforge.io/external-name-hosts"
#: The Secrets, as ``namespace/name`` and separated by commas, that any Ingress can use as its client CA.
SHARED_CLIENT_CAS = "kubeforge.io/shared-client-cas"
#: ``true`` if a host name belongs to the namespace that claimed it first.
EXCLUSIVE_HOSTS = "kubeforge.io/exclusive-hosts"
#: The host names and wildcards, separated by commas, that several namespaces can use nevertheless.
SHARED_HOSTS = "kubeforge.io/shared-hosts"
#: Limits some of ``SHARED_HOSTS`` to namespaces, as in ``a.example.com=shop+blog,b.example.com=shop``.
HOST_NAMESPACES = "kubeforge.io/host-namespaces"
#: ``true`` if an ``auth-url`` can only name a Service of its namespace, or one of ``AUTH_URL_HOSTS``.
RESTRICT_AUTH_URLS = "kubeforge.io/restrict-auth-urls"
AUTH_URL_HOSTS = "kubeforge.io/auth-url-hosts"
#: ``true`` once `up` has checked that no route depends on a protection being ignored. Only `up` reads it.
PROTECTIONS_CHECKED = "kubeforge.io/protections-checked"
#: The ports on which HAProxy serves HTTP and HTTPS, such as ``8080,8443``.
PORTS = "kubeforge.io/ports"
STANDARD_PORTS = (80, 443)
#: The nodes' ports that listeners cannot have, such as ``4443,30000-32767``. It includes the NodePorts.
RESERVED_PORTS = "kubeforge.io/reserved-ports"
DEFAULT_RESERVED_PORTS = (range(30000, 32768),)


class Classes(msgspec.Struct, frozen=True):
    """``served`` has all class names, and ``replaced`` those that were another controller's."""

    served: frozenset[str]
    replaced: frozenset[str]
    default_certificate: ObjectKey | None
    external_names: frozenset[str]
    """The classes that can use ExternalName Services."""
    shared_client_cas: frozenset[str] = frozenset()
    exclusive_hosts: bool = False
    shared_hosts: frozenset[str] = frozenset()
    auth_url_hosts: frozenset[str] | None = None
    """None if an ``auth-url`` can name any host."""
    ports: tuple[int, int] = STANDARD_PORTS
    reserved_ports: tuple[range, ...] = DEFAULT_RESERVED_PORTS
    host_namespaces: Mapping[str, tuple[str, ...]] = {}
    """The hosts that the administrator has given to certain namespaces. ``shared_hosts`` are open to all."""
    external_name_hosts: frozenset[str] | None = None
    """None if an ExternalName Service can have any target."""
    are_protections_checked: bool = False


def read(classes: Iterable[Object]) -> Classes:
    managed_classes = [item for item in classes if (item.get("spec") or {}).get("controller") == CONTROLLER]
    annotations = [annotations_of(item) for item in sorted(managed_classes, key=name_of)]

    def annotation_value(key: str) -> str:
        return next((entry[key] for entry in annotations if entry.get(key)), "")

    def annotation_items(key: str) -> frozenset[str]:
        return frozenset(annotation_value(key).replace(",", " ").split())

    replaced_classes = frozenset(
        name for entry in annotations for name in entry.get(ALSO_SERVES, "").replace(",", " ").split()
    )
    class_names = replaced_classes | set(map(name_of, managed_classes))
    namespace, _, secret = annotation_value(DEFAULT_CERTIFICATE).partition("/")
    entries = (item.partition("=") for item in sorted(annotation_items(HOST_NAMESPACES)))
    host_namespaces = {host: tuple(names.split("+")) for host, _, names in entries}
    external_names = annotation_value(EXTERNAL_NAMES)
    external_hosts = None if external_names == "true" else annotation_items(EXTERNAL_NAME_HOSTS) or None
    return Classes(
        class_names,
        replaced_classes,
        ObjectKey(namespace, secret) if namespace and secret else None,
        {"true": class_names, "false": frozenset[str]()}.get(
            "true" if external_hosts else external_names, replaced_classes
        ),
        annotation_items(SHARED_CLIENT_CAS),
        annotation_value(EXCLUSIVE_HOSTS) == "true",
        annotation_items(SHARED_HOSTS).difference(host_namespaces),
        annotation_items(AUTH_URL_HOSTS) if annotation_value(RESTRICT_AUTH_URLS) == "true" else None,
        _parse_ports(annotation_value(PORTS)),
        _parse_ranges(annotation_value(RESERVED_PORTS)) or DEFAULT_RESERVED_PORTS,
        host_namespaces,
        external_hosts,
        annotation_value(PROTECTIONS_CHECKED) == "true",
    )


def _parse_ranges(text: str) -> tuple[range, ...]:
    matches = (re.fullmatch("([0-9]{1,5})(?:-([0-9]{1,5}))?", part.strip()) for part in text.split(","))
    return tuple(range(int(match[1]), int(match[2] or match[1]) + 1) for match in matches if match)


def _parse_ports(text: str) -> tuple[int, int]:
    ports = [int(part) for part in text.split(",") if re.fullmatch("[0-9]{1,5}", part)]
    is_valid = len(set(ports)) == len(ports) == 2 and all(0 < port < 65536 for port in ports)
    return (ports[0], ports[1]) if is_valid else STANDARD_PORTS
