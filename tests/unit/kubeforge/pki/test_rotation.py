"""Key rotation runs in resumable steps, and both keys are valid until the new one is everywhere."""

import base64
import datetime
from pathlib import Path

import pytest
import yaml
from cryptography import x509
from cryptography.x509 import verification

from control_plane.lib.datastore_files import keys as at_rest
from control_plane.lib.tls import certificates
from kubeforge import errors
from kubeforge.cli import main
from kubeforge.inventory import load, model
from kubeforge.pki import custom_ca, desired_certificates, encryption, issuing, rotation
from kubeforge.preflight import facts, kubelet_certificates
from kubeforge.state import encryption_keys
from kubeforge.state import local as states

NOW = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
DAY = datetime.timedelta(days=1)
SHIPPED = Path(__file__).parents[4] / "inventories"


@pytest.fixture
def inventory() -> model.Inventory:
    return load.load(SHIPPED / "local.yml")


@pytest.fixture
def state(tmp_path: Path, inventory: model.Inventory) -> states.ClusterState:
    new_state = states.ClusterState(tmp_path / "state")
    issuing.run(inventory, new_state, NOW, joining=frozenset())
    return new_state


def encryption_key_names(state: states.ClusterState) -> list[str]:
    config = yaml.safe_load((state.machines_dir / "cp1/pki/encryption.yaml").read_text())
    (box,) = (
        provider["secretbox"] for provider in config["resources"][0]["providers"] if "secretbox" in provider
    )
    return [key["name"] for key in box["keys"]]


def test_new_encryption_key_is_readable_before_it_encrypts(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    states.write_atomic(state.pki_dir / "encryption.key", "A" * 43 + "=\n")
    ring = rotation.EncryptionKeyRotation(state)
    steps = []
    for step in (
        ring.begin_rotation,
        ring.begin_rotation,
        ring.activate_new_key,
        ring.activate_new_key,
        ring.remove_old_key,
    ):
        step()
        issuing.run(inventory, state, NOW, joining=frozenset())
        assert issuing.run(inventory, state, NOW, joining=frozenset()).changes == ()
        steps.append((encryption_key_names(state), ring.is_new_key_active()))
    assert steps == [
        (["key1", "key2"], False),
        (["key1", "key2"], False),
        (["key2", "key1"], True),
        (["key2", "key1"], True),
        (["key2"], True),
    ]


def test_both_service_account_keys_verify_until_old_one_is_removed(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    def public(name: str) -> bytes:
        return certificates.public_key_pem(certificates.load_key((state.pki_dir / name).read_bytes()))

    def read_machine_file(name: str = "sa.pub") -> bytes:
        issuing.run(inventory, state, NOW, joining=frozenset())
        return (state.machines_dir / "cp1/pki" / name).read_bytes()

    old = public("sa.key")
    ring = rotation.ServiceAccountKeyRotation(state, "ecdsa-p256")
    ring.begin_rotation()
    new = public("sa-next.key")
    assert (
        read_machine_file() == old + new
        and read_machine_file("sa.key") == (state.pki_dir / "sa.key").read_bytes()
    )
    assert not ring.is_new_key_active()
    ring.activate_new_key()
    assert ring.is_new_key_active() and read_machine_file() == new + old and public("sa.key") == new
    ring.begin_rotation()
    assert read_machine_file() == new + old
    ring.remove_old_key()
    assert read_machine_file() == new


def test_interrupted_rotation_cleanup_is_detected_by_next_run(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    states.write_atomic(state.pki_dir / "encryption.key", "A" * 43 + "=\n")
    rotations: list[rotation.Rotation] = [
        rotation.EncryptionKeyRotation(state),
        rotation.ServiceAccountKeyRotation(state, "ecdsa-p256"),
        rotation.CaRotation(state, "ca", lambda: certificates.create_ca("new", "ecdsa-p256", 90 * DAY, NOW)),
    ]
    for ring in rotations:
        ring.begin_rotation()
        ring.activate_new_key()
    rotation.CleanupMarker(state, "all").mark_started()
    rotations[1].remove_old_key()

    following = rotation.CleanupMarker(state, "all")
    assert following.is_in_progress() and not rotation.CleanupMarker(state, "ca").is_in_progress()
    files = {}
    for _ in range(2):
        for ring in rotations:
            ring.remove_old_key()
        snapshot = {path.name: path.read_bytes() for path in state.pki_dir.iterdir() if path.is_file()}
        assert files in ({}, snapshot)
        files = snapshot
    assert not {"ca-next.pem", "sa-old.key", "sa-next.key"} & files.keys()
    rotation.CleanupMarker(
        state, "ca"
    ).mark_finished()  # as a replacement of something else does when it begins
    assert not following.is_in_progress()


def test_encryption_key_rotation_fails_without_encryption_at_rest(tmp_path: Path) -> None:
    with pytest.raises(errors.StateError, match="no encryption key"):
        rotation.EncryptionKeyRotation(states.ClusterState(tmp_path)).begin_rotation()


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["everything"], "everything is not a key that can be rotated"),
        (["all", "--certificate", "ca.crt", "--key", "ca.key"], "for a single CA"),
        (["ca", "--certificate", "ca.crt"], "must be given together"),
    ],
)
def test_rotate_rejects_unsupported_targets(
    arguments: list[str], told: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["rotate", *arguments, "-i", str(SHIPPED / "local.yml")]) == 3
    assert told in capsys.readouterr().err


def read_certificates(path: Path) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates(path.read_bytes())


def signing_ca(state: states.ClusterState, path: str) -> certificates.CertificateAuthority:
    pair = ((state.machines_dir / "cp1/pki" / f"{path}.{end}").read_bytes() for end in ("crt", "key"))
    return certificates.load_ca(certificates.Pair(*pair))


@pytest.mark.parametrize(
    ("path", "leaf"),
    [("ca", "apiserver"), ("etcd/ca", "etcd/peer"), ("front-proxy-ca", "front-proxy-client")],
)
def test_both_cas_are_trusted_while_certificates_are_reissued(
    path: desired_certificates.Ca, leaf: str, inventory: model.Inventory, state: states.ClusterState
) -> None:
    old = signing_ca(state, path).certificate
    new_ca = certificates.create_ca("new", "ecdsa-p256", 3650 * DAY, NOW)
    ring = rotation.CaRotation(state, path, lambda: new_ca)
    steps = []
    for step in (
        ring.begin_rotation,
        ring.begin_rotation,
        ring.activate_new_key,
        ring.activate_new_key,
        ring.remove_old_key,
    ):
        step()
        issuing.run(inventory, state, NOW, joining=frozenset())
        assert issuing.run(inventory, state, NOW, joining=frozenset()).changes == ()
        issued = read_certificates(state.machines_dir / f"cp1/pki/{leaf}.crt")[0]
        assert certificates.is_issued_by(issued, signing_ca(state, path).certificate)
        steps.append(
            (
                read_certificates(state.machines_dir / f"cp1/pki/{path}.crt"),
                signing_ca(state, path).certificate,
            )
        )
    new = new_ca.certificate
    assert steps == [([old, new], old), ([old, new], old), ([old, new], new), ([old, new], new), ([new], new)]


def test_ca_rotation_remembers_removed_ca_across_resume_until_cleared(state: states.ClusterState) -> None:
    old = signing_ca(state, "ca").certificate
    new_ca = certificates.create_ca("new", "ecdsa-p256", 3650 * DAY, NOW)
    ring = rotation.CaRotation(state, "ca", lambda: new_ca)
    ring.begin_rotation()
    ring.activate_new_key()
    assert ring.removed_certificates() == ()
    ring.remove_old_key()

    resumed = rotation.CaRotation(state, "ca", lambda: new_ca)
    resumed.remove_old_key()
    assert resumed.removed_certificates() == (old,)
    resumed.forget_removed_certificates()
    assert resumed.removed_certificates() == ()


def test_every_kubeconfig_trusts_both_cas_during_rotation(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    new_ca = certificates.create_ca("new", "ecdsa-p256", 3650 * DAY, NOW)
    rotation.CaRotation(state, "ca", lambda: new_ca).begin_rotation()
    issuing.run(inventory, state, NOW, joining=frozenset({"w1"}))
    kubeconfigs = [*state.machines_dir.glob("*/*.conf"), state.kubeconfig, state.super_admin_kubeconfig]
    assert {path.name for path in kubeconfigs} >= {"kubelet.conf", "bootstrap-kubelet.conf", "scheduler.conf"}
    for path in kubeconfigs:
        cluster = yaml.safe_load(path.read_text())["clusters"][0]["cluster"]
        assert base64.b64decode(cluster["certificate-authority-data"]).count(b"BEGIN") == 2, path


def test_client_with_only_old_ca_trusts_cross_signed_api_server(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    old = signing_ca(state, "ca").certificate
    new_ca = certificates.create_ca("kubernetes", "ecdsa-p256", 3650 * DAY, NOW)
    ring = rotation.CaRotation(state, "ca", lambda: new_ca)
    for step in (ring.begin_rotation, ring.activate_new_key, ring.remove_old_key):
        step()
        issuing.run(inventory, state, NOW, joining=frozenset())
    leaf, *chain = read_certificates(state.machines_dir / "cp1/pki/apiserver.crt")
    for anchor in (old, new_ca.certificate):
        verifier = verification.PolicyBuilder().time(NOW + DAY).store(verification.Store([anchor]))
        verifier.build_server_verifier(x509.DNSName("kubernetes")).verify(leaf, chain)


def test_kubelet_certificates_stay_valid_until_old_ca_is_removed(state: states.ClusterState) -> None:
    new_ca = certificates.create_ca("new", "ecdsa-p256", 3650 * DAY, NOW)
    subject = certificates.Subject(common_name="system:node:w1", organization="system:nodes")
    pair = certificates.issue_key_pair(subject, signing_ca(state, "ca"), "ecdsa-p256", 365 * DAY, NOW)
    text = "".join(pair.certificate.decode().splitlines()[1:-1])
    node_facts = facts.Facts(kubelet_client=text)
    single_node = load.load(SHIPPED / "single.yml")
    ring = rotation.CaRotation(state, "ca", lambda: new_ca)
    for step in (ring.begin_rotation, ring.activate_new_key):
        step()
        assert (
            kubelet_certificates.nodes_needing_bootstrap(single_node, {"node1": node_facts}, state, NOW)
            == set()
        )
        assert not kubelet_certificates.are_signed_by(node_facts, new_ca.certificate, NOW)
    ring.remove_old_key()
    assert kubelet_certificates.nodes_needing_bootstrap(single_node, {"node1": node_facts}, state, NOW) == {
        "node1"
    }


@pytest.mark.parametrize(
    ("lifetime", "signed_by_another", "why"),
    [
        pytest.param(3650, False, "", id="good"),
        pytest.param(3650, True, r"signed by another CA \(CN=Root\)", id="intermediate"),
        pytest.param(20, False, "expires on 2026-01-21", id="short-lived"),
    ],
)
def test_custom_ca_is_validated_before_rotation(
    lifetime: int, signed_by_another: bool, why: str, tmp_path: Path
) -> None:
    new_ca = certificates.create_ca("Example", "rsa-2048", lifetime * DAY, NOW)
    root = certificates.create_ca("Root", "ecdsa-p256", lifetime * DAY, NOW)
    pem = certificates.cross_sign(new_ca.certificate, root) if signed_by_another else new_ca.pair.certificate
    (tmp_path / "ca.crt").write_bytes(pem)
    (tmp_path / "ca.key").write_bytes(new_ca.pair.key)

    def read_custom_ca(key: str = "ca.key") -> certificates.CertificateAuthority:
        return custom_ca.read(tmp_path / "ca.crt", tmp_path / key, NOW, 30 * DAY)

    if not why:
        assert read_custom_ca().certificate == new_ca.certificate
        with pytest.raises(errors.ConfigError, match="No such file"):
            read_custom_ca("missing.key")
        return
    with pytest.raises(errors.ConfigError, match=why):
        read_custom_ca()


def test_retired_encryption_keys_decrypt_older_values_but_never_reach_the_api_servers(tmp_path):
    state, name = states.ClusterState(tmp_path), "/registry/secrets/default/a"
    states.write_atomic(state.pki_dir / encryption.KEY_PATH, encryption.write([encryption.generate_key()]))
    ring, values = rotation.EncryptionKeyRotation(state), []

    def current_keys():
        return at_rest.Keys(encryption.render(ring.load_keys(), "secretbox"))

    for _ in range(3):
        values.append((name, current_keys().encrypt(name, b"{}")))
        ring.begin_rotation()
        ring.activate_new_key()
        ring.remove_old_key()
        retired = encryption_keys.read_retired(state)
        ring.remove_old_key()
        assert encryption_keys.read_retired(state) == retired
    assert at_rest.Keys(retired.decode()).undecryptable(values) == []
    assert len(current_keys().undecryptable(values)) == 3
