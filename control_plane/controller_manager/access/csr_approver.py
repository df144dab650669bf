"""Decides which CertificateSigningRequests are approved automatically.

Two kinds of requests are approved in addition to upstream's:

- ``kubernetes.io/kubelet-serving`` certificates, if the node itself requests them and lists only its own
  names (see ``serving_certificate_sans``). Upstream leaves this to installers.
- Client certificates that a node renews for its services, such as kube-proxy, kube-network, node-storage and
  the gateway (see ``control_plane.node.certificate_renewal``).

Source: kubernetes pkg/controller/certificates/approver.
"""

import logging

from cryptography import x509

from control_plane.api import node_credentials, v1
from control_plane.api.errors import StatusError
from control_plane.api.meta import format_time, name_of, parse_time
from control_plane.api.resources import (
    CERTIFICATE_SIGNING_REQUESTS,
    CONFIG_MAPS,
    NODES,
    SUBJECT_ACCESS_REVIEWS,
)
from control_plane.client.controller import Controller
from control_plane.client.informer import Informer
from control_plane.controller_manager.access import serving_certificate_sans
from control_plane.controller_manager.access.csr_rules import (
    CLIENT,
    KUBELET_CLIENT,
    KUBELET_SERVING,
    conditions_of,
    is_node_service_request,
    kubelet_client_csr_error,
    kubelet_serving_csr_error,
    parse_request,
    requested_sans,
    requested_subject,
)
from control_plane.controller_manager.context import ControllerContext

log = logging.getLogger(__name__)

_DECIDED = frozenset({"Approved", "Denied", "Failed"})
#: The longest delay in seconds before a denied SubjectAccessReview is repeated.
_MAX_RETRY = 1000.0


def _requested_node_name(request: x509.CertificateSigningRequest) -> str:
    return requested_subject(request)[0].removeprefix("system:node:")


class CsrApprover:
    """Approves nodes' CSRs. Kubelet client certificates require a SubjectAccessReview."""

    def __init__(self, context: ControllerContext) -> None:
        self._client = context.client
        self._clock = context.clock
        self._controller: Controller[str] = Controller(
            "csrapproving", self.reconcile, workers=3, clock=context.clock
        )
        self._csr_informer: Informer[v1.CertificateSigningRequest] = context.informers.informer(
            CERTIFICATE_SIGNING_REQUESTS
        )
        self._csr_informer.on_change(lambda obj: self._controller.enqueue(name_of(obj)))
        self._node_informer: Informer[v1.Node] = context.informers.informer(NODES)

    async def run(self) -> None:
        await self._csr_informer.wait_for_sync()
        await self._node_informer.wait_for_sync()
        await self._controller.run()

    async def reconcile(self, name: str) -> float | None:
        csr = self._csr_informer.lister.get(name)
        if (
            csr is None
            or (csr.get("status") or {}).get("certificate")
            or _DECIDED & conditions_of(csr).keys()
        ):
            return None
        try:
            request = parse_request(csr)
        except ValueError as error:
            log.warning("CSR %s cannot be parsed: %s", name, error)
            return None
        spec = csr["spec"]
        usages = set(spec.get("usages") or ())
        if spec["signerName"] == KUBELET_CLIENT and not kubelet_client_csr_error(request, usages):
            is_self_request = requested_subject(request)[0] == spec.get("username")
            if is_self_request and await self._is_authorized(spec, "selfnodeclient"):
                await self._approve_csr(
                    csr, "Auto approving self kubelet client certificate after SubjectAccessReview."
                )
            elif not serving_certificate_sans.can_token_join_node(
                spec.get("username") or "", _requested_node_name(request), await self._load_machine_record()
            ):
                log.warning("CSR %s: the token of %s is not for this node", name, spec.get("username"))
            elif await self._is_authorized(spec, "nodeclient"):
                await self._approve_csr(
                    csr, "Auto approving kubelet client certificate after SubjectAccessReview."
                )
            else:
                # The permission may be granted later. Waiting for the CSR's age doubles the delay each time.
                age = self._clock.now() - parse_time(csr["metadata"]["creationTimestamp"])
                return min(max(age.total_seconds(), 1.0), _MAX_RETRY)
        elif spec["signerName"] == CLIENT and is_node_service_request(request, spec):
            if await self._is_excluded_gateway(requested_subject(request)[0]):
                log.warning("CSR %s: %s may not run the gateway", name, spec.get("username"))
            else:
                await self._approve_csr(csr, "Auto approving client certificate of a service of the node.")
        elif spec["signerName"] == KUBELET_SERVING and not kubelet_serving_csr_error(request, usages):
            if await self._has_only_own_node_sans(spec, request):
                await self._approve_csr(
                    csr, "Auto approving kubelet serving certificate of the node's own addresses."
                )
            else:
                return 5.0 if spec.get("username") == requested_subject(request)[0] else None
        return None

    async def _is_excluded_gateway(self, user: str) -> bool:
        if not user.startswith(node_credentials.GATEWAY_USER_PREFIX):
            return False
        gateways = (await self._load_machine_record()).gateways
        return gateways is not None and node_credentials.node_of(user, ()) not in gateways

    async def _is_authorized(self, spec: v1.CertificateSigningRequestSpec, subresource: str) -> bool:
        review = {
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SubjectAccessReview",
            "spec": {
                "user": spec.get("username"),
                "uid": spec.get("uid"),
                "groups": spec.get("groups"),
                "extra": spec.get("extra"),
                "resourceAttributes": {
                    "group": "certificates.k8s.io",
                    "resource": "certificatesigningrequests",
                    "verb": "create",
                    "subresource": subresource,
                    "version": "*",
                },
            },
        }
        response = await self._client.create(SUBJECT_ACCESS_REVIEWS, review)
        return bool((response.get("status") or {}).get("allowed"))

    async def _has_only_own_node_sans(
        self, spec: v1.CertificateSigningRequestSpec, request: x509.CertificateSigningRequest
    ) -> bool:
        """Returns whether the requester is the node and all requested SANs belong to that node."""
        common_name, _ = requested_subject(request)
        if spec.get("username") != common_name:
            return False
        node = self._node_informer.lister.get(_requested_node_name(request))
        if node is None:
            return False
        permitted_sans = serving_certificate_sans.permitted_sans(
            node, self._node_informer.lister.list(), await self._load_machine_record()
        )
        names = requested_sans(request)
        assert names is not None
        san_values = {str(item) for item in names.get_values_for_type(x509.DNSName)}
        san_values.update(str(item) for item in names.get_values_for_type(x509.IPAddress))
        return {serving_certificate_sans.canonical_san(item) for item in san_values} <= permitted_sans

    async def _load_machine_record(self) -> serving_certificate_sans.MachineRecord:
        try:
            config_map: v1.ConfigMap = await self._client.get(
                CONFIG_MAPS, serving_certificate_sans.RECORD_CONFIG_MAP, "kube-system"
            )
        except StatusError as error:
            # A record that cannot be read may still exist, and its limits must not be lifted.
            if error.code != 404:
                raise
            return serving_certificate_sans.MachineRecord()
        return serving_certificate_sans.read(config_map)

    async def _approve_csr(self, csr: v1.CertificateSigningRequest, message: str) -> None:
        now = format_time(self._clock.now())
        condition: v1.CertificateSigningRequestCondition = {
            "type": "Approved",
            "status": "True",
            "reason": "AutoApproved",
            "message": message,
            "lastUpdateTime": now,
            "lastTransitionTime": now,
        }
        status: v1.CertificateSigningRequestStatus = {
            **(csr.get("status") or {}),
            "conditions": [*conditions_of(csr).values(), condition],
        }
        await self._client.update(
            CERTIFICATE_SIGNING_REQUESTS, {**csr, "status": status}, subresource="approval"
        )
