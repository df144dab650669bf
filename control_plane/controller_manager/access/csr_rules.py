"""Parses CertificateSigningRequests and checks them against the rules of each built-in signer.

Source: k8s.io/kubernetes/pkg/controller/certificates (approver, signer, cleaner).
"""

from collections.abc import Collection

from cryptography import x509

from control_plane.api import certificate_names, node_credentials, v1

_CLIENT_USAGES = (
    {"digital signature", "client auth"},
    {"key encipherment", "digital signature", "client auth"},
)
_SERVING_USAGES = (
    {"digital signature", "server auth"},
    {"key encipherment", "digital signature", "server auth"},
)
_SAN_TYPES: dict[str, type[x509.GeneralName]] = {
    "DNS": x509.DNSName,
    "Email": x509.RFC822Name,
    "IP": x509.IPAddress,
    "URI": x509.UniformResourceIdentifier,
}
_NOT_THE_NODES_GROUP = "subject organization is not system:nodes"
_NOT_A_NODE = "subject common name does not begin with system:node:"
CLIENT = "kubernetes.io/kube-apiserver-client"
KUBELET_CLIENT = "kubernetes.io/kube-apiserver-client-kubelet"
KUBELET_SERVING = "kubernetes.io/kubelet-serving"


def conditions_of(csr: v1.CertificateSigningRequest) -> dict[str, v1.CertificateSigningRequestCondition]:
    return {item["type"]: item for item in (csr.get("status") or {}).get("conditions") or ()}


def is_approved(csr: v1.CertificateSigningRequest) -> bool:
    conditions = conditions_of(csr)
    return "Approved" in conditions and "Denied" not in conditions


def parse_request(csr: v1.CertificateSigningRequest) -> x509.CertificateSigningRequest:
    """Parses the PKCS#10 request in a CSR.

    Raises: ValueError if the request is malformed or its subject is ambiguous.
    """
    return certificate_names.parse_csr(csr["spec"])


def requested_sans(request: x509.CertificateSigningRequest) -> x509.SubjectAlternativeName | None:
    try:
        return certificate_names.extension_value(request, x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return None


def requested_subject(request: x509.CertificateSigningRequest) -> tuple[str, list[str]]:
    identity = certificate_names.identity_of(request)
    return identity.common_name, list(identity.organizations)


def client_usages_error(usages: Collection[str]) -> str:
    """Returns why these usages are invalid for a client certificate, or an empty string.

    Source: validAPIServerClientUsages.
    """
    invalid_usages = [usage for usage in usages if usage not in _CLIENT_USAGES[-1]]
    if invalid_usages:
        return f"invalid usage for client certificate: {invalid_usages[0]}"
    return "" if "client auth" in usages else "missing required usage for client certificate: client auth"


def kubelet_client_csr_error(request: x509.CertificateSigningRequest, usages: set[str]) -> str:
    """Returns why this is not a valid kubelet client request, or an empty string.

    Source: IsKubeletClientCSR.
    """
    common_name, organizations = requested_subject(request)
    if organizations != ["system:nodes"]:
        return _NOT_THE_NODES_GROUP
    for san_type in _SAN_TYPES:
        if _has_san(request, san_type):
            return f"{san_type} subjectAltNames are not allowed"
    if requested_sans(request):
        return "subjectAltNames are not allowed"
    if not common_name.startswith("system:node:"):
        return _NOT_A_NODE
    return _usage_mismatch_error(usages, _CLIENT_USAGES)


def kubelet_serving_csr_error(request: x509.CertificateSigningRequest, usages: set[str]) -> str:
    """Returns why this is not a valid kubelet serving request, or an empty string.

    Source: IsKubeletServingCSR.
    """
    common_name, organizations = requested_subject(request)
    if organizations != ["system:nodes"]:
        return _NOT_THE_NODES_GROUP
    if not _has_san(request, "DNS") and not _has_san(request, "IP"):
        return "DNS or IP subjectAltName is required"
    for san_type in ("Email", "URI"):
        if _has_san(request, san_type):
            return f"{san_type} subjectAltNames are not allowed"
    return _usage_mismatch_error(usages, _SERVING_USAGES) or (
        "" if common_name.startswith("system:node:") else _NOT_A_NODE
    )


def _has_san(request: x509.CertificateSigningRequest, san_type: str) -> bool:
    return any(isinstance(name, _SAN_TYPES[san_type]) for name in requested_sans(request) or ())


def _usage_mismatch_error(usages: set[str], allowed_usages: tuple[set[str], ...]) -> str:
    return (
        "" if usages in allowed_usages else f"usages did not match [{' '.join(sorted(allowed_usages[-1]))}]"
    )


def is_node_service_request(
    request: x509.CertificateSigningRequest, spec: v1.CertificateSigningRequestSpec
) -> bool:
    """Returns whether a node is requesting the client identity of one of its own services."""
    node = str(spec.get("username") or "").removeprefix("system:node:")
    if spec.get("username") != f"system:node:{node}" or "system:nodes" not in (spec.get("groups") or ()):
        return False
    if len(certificate_names.extensions_of(request)) or set(spec.get("usages") or ()) not in _CLIENT_USAGES:
        return False
    common_name, organizations = requested_subject(request)
    if len(request.subject) != 1 + len(organizations):
        return False
    return any(
        (common_name, *organizations) == node_credentials.service_identity(service, node)
        for service in node_credentials.SERVICES
    )
