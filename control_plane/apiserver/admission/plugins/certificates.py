"""Admission plugins that restrict certificate approval, signing, attestation and subjects.

Source: kubernetes/plugin/pkg/admission/certificates/{approval,signing,ctbattest,subjectrestriction}.
"""

from control_plane.api import certificate_names, errors
from control_plane.api.meta import Object
from control_plane.apiserver import request
from control_plane.apiserver.admission import plugin
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.authorization import escalation, interface

GROUP = "certificates.k8s.io"
CLIENT_SIGNER = "kubernetes.io/kube-apiserver-client"
_CSR_RESOURCE = "certificatesigningrequests"
_POD_CERTIFICATE_REQUEST_RESOURCE = "podcertificaterequests"


parse_request = certificate_names.parse_csr


async def is_authorized_for_signer(
    authorizer: interface.Authorizer, user: request.UserInfo, verb: str, signer: str
) -> bool:
    """Whether the user is authorized for the signer, by its name or by ``<domain>/*``."""
    for name in (signer, signer.partition("/")[0] + "/*"):
        attributes = interface.AuthorizationAttributes(
            user=user,
            verb=verb,
            is_resource_request=True,
            group=GROUP,
            version="*",
            resource="signers",
            name=name,
        )
        if (await authorizer.authorize(attributes)).allowed:
            return True
    return False


def _object_spec(obj: Object | None) -> Object:
    return (obj or {}).get("spec") or {}


class CertificateApproval(plugin.Plugin):
    """Requires the ``approve`` permission on the signer to approve a CSR."""

    name = "CertificateApproval"
    validates = {plugin.Target(GROUP, _CSR_RESOURCE, "approval"): plugin.UPDATE}

    def __init__(self, authorizer: interface.Authorizer) -> None:
        self._authorizer = authorizer

    async def validate(self, attributes: AdmissionAttributes) -> None:
        signer = str(_object_spec(attributes.old_object).get("signerName") or "")
        if not await is_authorized_for_signer(self._authorizer, attributes.context.user, "approve", signer):
            raise plugin.forbidden_error(
                attributes, f'user not permitted to approve requests with signerName "{signer}"'
            )


class CertificateSigning(plugin.Plugin):
    """Requires the ``sign`` permission on the signer to issue a certificate."""

    name = "CertificateSigning"
    validates = {plugin.Target(GROUP, _CSR_RESOURCE, "status"): plugin.UPDATE}

    def __init__(self, authorizer: interface.Authorizer) -> None:
        self._authorizer = authorizer

    async def validate(self, attributes: AdmissionAttributes) -> None:
        old_status = (attributes.old_object or {}).get("status") or {}
        new_status = (attributes.object or {}).get("status") or {}
        guarded_fields = ("certificate", "conditions")
        if all(
            (old_status.get(field) or None) == (new_status.get(field) or None) for field in guarded_fields
        ):
            return
        signer = str(_object_spec(attributes.old_object).get("signerName") or "")
        if not await is_authorized_for_signer(self._authorizer, attributes.context.user, "sign", signer):
            raise plugin.forbidden_error(
                attributes, f'user not permitted to sign requests with signerName "{signer}"'
            )


class PodCertificateSigning(plugin.Plugin):
    """Requires the ``sign`` permission on the signer to issue, deny or fail a PodCertificateRequest.

    No flag disables it. Source: kubernetes/pkg/registry/certificates/podcertificaterequest/strategy.go.
    """

    name = "PodCertificateSigning"
    validates = {plugin.Target(GROUP, _POD_CERTIFICATE_REQUEST_RESOURCE, "status"): plugin.UPDATE}

    def __init__(self, authorizer: interface.Authorizer) -> None:
        self._authorizer = authorizer

    async def validate(self, attributes: AdmissionAttributes) -> None:
        old_status, new_status = (
            (obj or {}).get("status") or {} for obj in (attributes.old_object, attributes.object)
        )
        user, signer = (
            attributes.context.user,
            str(_object_spec(attributes.old_object).get("signerName") or ""),
        )
        if old_status != new_status and not await is_authorized_for_signer(
            self._authorizer, user, "sign", signer
        ):
            detail = f'User "{user.name}" is not permitted to "sign" for signer "{signer}"'
            cause = errors.field_forbidden("spec.signerName", detail)
            raise errors.invalid("PodCertificateRequest", attributes.name, [cause], GROUP)


class ClusterTrustBundleAttest(plugin.Plugin):
    """Requires the ``attest`` permission on the signer of a ClusterTrustBundle."""

    name = "ClusterTrustBundleAttest"
    validates = {plugin.Target(GROUP, "clustertrustbundles"): plugin.WRITE}

    def __init__(self, authorizer: interface.Authorizer) -> None:
        self._authorizer = authorizer

    async def validate(self, attributes: AdmissionAttributes) -> None:
        signer = str(_object_spec(attributes.object).get("signerName") or "")
        if not signer:
            return
        new, old = attributes.object or {}, attributes.old_object
        if old is not None and escalation.only_gc_fields_changed(new, old):
            return  # The garbage collector may not attest for any signer.
        if not await is_authorized_for_signer(self._authorizer, attributes.context.user, "attest", signer):
            raise plugin.forbidden_error(
                attributes, f'user not permitted to attest for signerName "{signer}"'
            )


class CertificateSubjectRestriction(plugin.Plugin):
    """Rejects CSRs for client certificates in the group ``system:masters``."""

    name = "CertificateSubjectRestriction"
    validates = {plugin.Target(GROUP, _CSR_RESOURCE): plugin.CREATE}

    async def validate(self, attributes: AdmissionAttributes) -> None:
        spec = _object_spec(attributes.object)
        if spec.get("signerName") != CLIENT_SIGNER:
            return
        try:
            groups = certificate_names.identity_of(parse_request(spec)).organizations
        except ValueError as error:
            raise plugin.forbidden_error(attributes, f"unable to parse csr: {error}") from error
        if request.MASTERS_GROUP in groups:
            raise plugin.forbidden_error(
                attributes, f"use of {CLIENT_SIGNER} signer with {request.MASTERS_GROUP} group is not allowed"
            )
