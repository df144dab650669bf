"""A node may renew the credentials of its own services (kube-proxy, kube-network, ...), no others."""

import pytest
from cryptography import x509

from control_plane.controller_manager.access.csr_rules import is_node_service_request
from control_plane.lib.tls import certificates


@pytest.mark.parametrize(
    ("common_name", "organization", "user", "approved"),
    [
        pytest.param("system:kube-proxy", "system:kube-proxy:w1", "system:node:w1", True, id="kube-proxy"),
        pytest.param(
            "system:kube-proxy", "system:kube-proxy:w2", "system:node:w1", False, id="another-proxy"
        ),
        pytest.param("system:kube-proxy", "", "system:node:w1", False, id="shared-proxy"),
        pytest.param(
            "system:kube-network:w1", "system:kube-networks", "system:node:w1", True, id="kube-network"
        ),
        pytest.param(
            "system:kube-network:w2", "system:kube-networks", "system:node:w1", False, id="another-node"
        ),
        pytest.param(
            "system:node-storage:w1", "system:node-storages", "system:node:w1", True, id="node-storage"
        ),
        pytest.param(
            "system:node-storage:w1", "system:kube-networks", "system:node:w1", False, id="another-group"
        ),
        pytest.param("system:gateway:w1", "system:gateways", "system:node:w1", True, id="gateway"),
        pytest.param(
            "system:log-shipper:w1", "system:log-shippers", "system:node:w1", True, id="log-shipper"
        ),
        pytest.param("system:gateway:w2", "system:gateways", "system:node:w1", False, id="another-gateway"),
        pytest.param("system:kube-proxy", "system:masters", "system:node:w1", False, id="more-groups"),
        pytest.param("system:kube-scheduler", "", "system:node:w1", False, id="another-service"),
        pytest.param("system:kube-proxy", "", "ana", False, id="a-person"),
        pytest.param("system:kube-network:", "system:kube-networks", "", False, id="nobody"),
    ],
)
def test_only_csrs_for_nodes_own_services_are_approved(
    common_name: str, organization: str, user: str, approved: bool
) -> None:
    subject = certificates.Subject(common_name=common_name, organization=organization)
    request = certificates.create_csr(subject, certificates.generate_key("ecdsa-p256"))
    spec = {"username": user, "groups": ["system:nodes"], "usages": ["digital signature", "client auth"]}
    assert is_node_service_request(x509.load_pem_x509_csr(request), spec) is approved
    assert not is_node_service_request(x509.load_pem_x509_csr(request), {**spec, "groups": []})
