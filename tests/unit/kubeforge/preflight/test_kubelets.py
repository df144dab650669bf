"""When API servers begin to verify kubelets: at once in a new cluster, without an outage in an older one."""

import base64
import datetime
from pathlib import Path

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from control_plane.lib.tls import certificates
from kubeforge.config import schema
from kubeforge.inventory import load, model
from kubeforge.pki import issuing
from kubeforge.preflight import facts, kubelet_certificates
from kubeforge.state import local as states

NOW = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
YEAR = datetime.timedelta(days=365)
RUNNING = (facts.Listener(10250, "kubelet.service", "kubelet"),)


@pytest.fixture
def inventory() -> model.Inventory:
    return load.load(Path(__file__).parents[4] / "inventories/single.yml")


@pytest.fixture
def state(tmp_path: Path) -> states.ClusterState:
    return states.ClusterState(tmp_path / "state")


def serving_certificate(
    state: states.ClusterState, address: str, ca: certificates.CertificateAuthority | None = None
) -> str:
    """What the machine's script reports about a kubelet's serving certificate."""
    cluster_ca = certificates.Pair(
        (state.pki_dir / "ca.crt").read_bytes(), (state.pki_dir / "ca.key").read_bytes()
    )
    subject = certificates.Subject(
        common_name="system:node:node1", usages=("server",), sans=("node1", address)
    )
    signer = ca or certificates.load_ca(cluster_ca)
    pair = certificates.issue_key_pair(subject, signer, "ecdsa-p256", YEAR, NOW)
    der = x509.load_pem_x509_certificate(pair.certificate).public_bytes(serialization.Encoding.DER)
    return base64.b64encode(der).decode()


def is_verification_enabled(
    inventory: model.Inventory, state: states.ClusterState, certificate: str, now: datetime.datetime = NOW
) -> bool:
    machine_facts = facts.Facts(listeners=RUNNING, kubelet_server=certificate)
    waiting = kubelet_certificates.enable_verification(inventory, {"node1": machine_facts}, state, now)
    assert waiting == (() if state.verify_kubelets_marker.exists() else ("node1",))
    return state.verify_kubelets_marker.exists()


def test_node_needs_bootstrap_without_valid_client_certificate(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(inventory, state, NOW)
    joined = facts.Facts(kubelet_client=serving_certificate(state, "10.79.0.11"))
    assert kubelet_certificates.nodes_needing_bootstrap(inventory, {"node1": facts.Facts()}, state, NOW) == {
        "node1"
    }
    assert kubelet_certificates.nodes_needing_bootstrap(inventory, {"node1": joined}, state, NOW) == set()
    assert kubelet_certificates.nodes_needing_bootstrap(inventory, {"node1": joined}, state, NOW + YEAR) == {
        "node1"
    }


def test_new_cluster_verifies_kubelet_certificates_from_start(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    assert kubelet_certificates.enable_verification(inventory, {"node1": facts.Facts()}, state, NOW) == ()
    assert state.verify_kubelets_marker.exists()


def test_existing_cluster_enables_kubelet_verification_once_all_are_signed(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(inventory, state, NOW)
    other_ca = certificates.create_ca("kubernetes", "ecdsa-p256", YEAR, NOW)
    assert not is_verification_enabled(inventory, state, "")
    assert not is_verification_enabled(inventory, state, "bm9uZQ==")
    assert not is_verification_enabled(inventory, state, serving_certificate(state, "10.79.0.99"))
    assert not is_verification_enabled(inventory, state, serving_certificate(state, "10.79.0.11", other_ca))
    assert not is_verification_enabled(inventory, state, serving_certificate(state, "10.79.0.11"), NOW + YEAR)
    assert is_verification_enabled(inventory, state, serving_certificate(state, "10.79.0.11"))
    assert is_verification_enabled(inventory, state, "")


def test_kubelets_with_custom_serving_certificates_are_not_verified(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    flags = {"kubelet": {"tls-cert-file": "/etc/own.crt", "tls-private-key-file": "/etc/own.key"}}
    settings: schema.ClusterSettings = msgspec.structs.replace(inventory.settings, component_flags=flags)
    kubelet_certificates.enable_verification(inventory, {"node1": facts.Facts()}, state, NOW)
    custom = msgspec.structs.replace(inventory, settings=settings)
    assert (
        kubelet_certificates.enable_verification(
            custom, {"node1": facts.Facts(listeners=RUNNING)}, state, NOW
        )
        == ()
    )
    assert not state.verify_kubelets_marker.exists()
