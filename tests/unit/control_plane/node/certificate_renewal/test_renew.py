"""Machines renew their certificates in time, and the admin host adopts the renewed ones."""

import base64
import datetime
import os
import shutil
from pathlib import Path

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa

from control_plane.api import node_credentials
from control_plane.lib.tls import certificate_files, certificates
from control_plane.node.certificate_renewal import renew, service_restarts
from control_plane.node.kubelet.certificates import tls_bootstrap
from kubeforge.converge import variables
from kubeforge.inventory import load, model
from kubeforge.membership import machine_identity
from kubeforge.pki import issuing
from kubeforge.remote_state import renewals
from kubeforge.state import local as states
from kubeforge.state import revocations

NOW = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
DAY = datetime.timedelta(days=1)
BEFORE = 30 * DAY
SHIPPED = Path(__file__).parents[5] / "inventories"


@pytest.fixture
def inventory() -> model.Inventory:
    return load.load(SHIPPED / "local.yml")


@pytest.fixture
def state(tmp_path: Path, inventory: model.Inventory) -> states.ClusterState:
    cluster_state = states.ClusterState(tmp_path / "state")
    issuing.run(inventory, cluster_state, NOW, joining=frozenset())
    return cluster_state


async def unexpected_signer(subject: certificates.Subject, key: certificates.PrivateKey) -> bytes:
    raise AssertionError(f"{subject.common_name} is signed here")


async def test_renewal_keeps_all_certificates_valid_for_five_years(
    state: states.ClusterState, inventory: model.Inventory, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    machines = tmp_path / "machines"
    for name in ("cp1", "w1"):
        shutil.copytree(state.machines_dir / name, machines / name)
    ca = certificates.load_ca(
        certificates.Pair((state.pki_dir / "ca.crt").read_bytes(), (state.pki_dir / "ca.key").read_bytes())
    )
    for days in range(0, 5 * 365, 20):
        now = NOW + days * DAY

        async def sign(
            subject: certificates.Subject, key: certificates.PrivateKey, now: datetime.datetime = now
        ) -> bytes:
            request = x509.load_pem_x509_csr(certificates.create_csr(subject, key))
            assert request.is_signature_valid
            return certificates.sign_certificate(subject, key.public_key(), ca, 365 * DAY, now)

        for tree in machines.iterdir():
            await renew.renew_expiring_certificates(
                tree, now, BEFORE, sign if tree.name.startswith("w") else unexpected_signer
            )
            assert all(
                certificate.certificate.not_valid_after_utc > now + 7 * DAY
                for certificate in certificate_files.find_certificates(tree)
            )

    def read_files(machine: model.Machine, state: states.ClusterState, files: list[str]) -> dict[str, bytes]:
        return {file: (machines / machine.name / file).read_bytes() for file in files}

    monkeypatch.setattr(renewals, "_read", read_files)
    selected = tuple(machine for machine in inventory.machines if machine.name in ("cp1", "w1"))
    renewals.import_renewed_certificates(msgspec.structs.replace(inventory, machines=selected), state, now)
    changes = issuing.run(inventory, state, now, joining=frozenset()).changes
    assert not {change.machine for change in changes} & {"cp1", "w1"}
    for tree in machines.iterdir():
        for path in (path for path in tree.rglob("*") if path.is_file()):
            assert (state.machines_dir / tree.name / path.relative_to(tree)).read_bytes() == path.read_bytes()


def test_only_key_pairs_that_the_cluster_signed_are_imported(state, inventory, monkeypatch) -> None:
    tree, now = state.machines_dir / "w1", NOW + 360 * DAY
    ca = certificates.load_ca(
        certificates.Pair(*((state.pki_dir / name).read_bytes() for name in ("ca.crt", "ca.key")))
    )
    stored = {item.path: item for item in certificate_files.find_certificates(tree)}
    before = {path: (tree / path).read_bytes() for path in stored}

    def renewed(path, signer):
        key = certificates.generate_key("ecdsa-p256")
        subject = certificates.subject_of(stored[path].certificate)
        pem = certificates.sign_certificate(subject, key.public_key(), signer(key), 365 * DAY, now)
        pair = certificates.Pair(pem, certificates.key_pem(key))
        return certificate_files.replacement_files(tree, stored[path], pair)[path]

    genuine = renewed("kube-network.conf", lambda key: ca)
    files = {
        "kube-network.conf": genuine + b"extra: " + b"[" * 100_000,
        "kube-proxy.conf": renewed("kube-proxy.conf", lambda key: msgspec.structs.replace(ca, key=key)),
        "node-storage.conf": b"client-certificate-data: AAAA\nclient-key-data: AAAA",
    }
    monkeypatch.setattr(renewals, "_read", lambda machine, *_: files if machine.name == "w1" else {})
    renewals.import_renewed_certificates(inventory, state, now)
    assert {path: (tree / path).read_bytes() for path in stored} == before | {"kube-network.conf": genuine}


@pytest.mark.parametrize("is_signed", [False, True])
def test_large_key_from_a_machine_is_neither_validated_nor_imported(state, inventory, monkeypatch, is_signed):
    tree, now = state.machines_dir / "w1", NOW + 360 * DAY
    (old,) = (item for item in certificate_files.find_certificates(tree) if item.path == "kube-proxy.conf")
    ca = certificates.load_ca(
        certificates.Pair(*((state.pki_dir / name).read_bytes() for name in ("ca.crt", "ca.key")))
    )
    p, q = 2**4253 - 1, 2**4423 - 1
    d = pow(65537, -1, (p - 1) * (q - 1))
    numbers = rsa.RSAPrivateNumbers(
        p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), rsa.RSAPublicNumbers(65537, p * q)
    )
    key = numbers.private_key(unsafe_skip_rsa_key_validation=True)
    public_key = key.public_key() if is_signed else old.certificate.public_key()
    pem = certificates.sign_certificate(
        certificates.subject_of(old.certificate), public_key, ca, 365 * DAY, now
    )
    files = certificate_files.replacement_files(tree, old, certificates.Pair(pem, certificates.key_pem(key)))
    before, load_key = (tree / old.path).read_bytes(), certificates.load_key

    def load_small_key(pem):
        assert len(pem) < 4000, "the large key is validated"
        return load_key(pem)

    monkeypatch.setattr(certificates, "load_key", load_small_key)
    monkeypatch.setattr(renewals, "_read", lambda machine, *_: files if machine.name == "w1" else {})
    renewals.import_renewed_certificates(inventory, state, now)
    assert (tree / old.path).read_bytes() == before
    assert machine_identity.owner(base64.b64encode(files[old.path]).decode(), state) == (
        "w1" if is_signed else ""
    )


async def test_interrupted_certificate_renewal_is_completed(state: states.ClusterState) -> None:
    tree = state.machines_dir / "cp1"
    (tree / "pki/apiserver.key").write_bytes(certificates.key_pem(certificates.generate_key("ecdsa-p256")))
    assert await renew.renew_expiring_certificates(tree, NOW, BEFORE, unexpected_signer) == [
        "pki/apiserver.crt"
    ]
    assert await renew.renew_expiring_certificates(tree, NOW, BEFORE, unexpected_signer) == []


async def test_renewal_without_ca_key_raises_error_naming_certificate(state: states.ClusterState) -> None:
    tree = state.machines_dir / "cp1"
    (tree / "pki/etcd/ca.key").unlink()
    with pytest.raises(renew.CAKeyMissing, match=r"pki/apiserver-etcd-client\.crt"):
        await renew.renew_expiring_certificates(tree, NOW + 350 * DAY, BEFORE, unexpected_signer)


def test_services_started_before_certificate_change_are_restarted(state: states.ClusterState) -> None:
    tree = state.machines_dir / "cp1"
    for path in tree.rglob("*"):
        os.utime(path, (1000, 1000))
    os.utime(tree / "pki/apiserver-etcd-client.crt", (2000, 2000))
    os.utime(tree / "scheduler.conf", (2000, 2000))
    start_times = dict.fromkeys(service_restarts.FILES_BY_UNIT, 1500.0) | {
        "kube-scheduler": 2500.0,
        "cloud-controller-manager": None,
    }
    assert service_restarts.outdated_units(tree, start_times) == ["kube-apiserver"]


def test_file_from_the_future_does_not_restart_its_service_at_every_check(state) -> None:
    tree = state.machines_dir / "cp1"
    os.utime(tree / "scheduler.conf", (2**33, 2**33))
    assert service_restarts.outdated_units(tree, {"kube-scheduler": 1500.0}) == []


def are_all_valid(tree, now):
    found = list(certificate_files.find_certificates(tree))
    return bool(found) and all(certificates.is_valid_at(stored.certificate, now) for stored in found)


@pytest.mark.parametrize("error_days", [150, 2000, -210, -9000, 9000])
async def test_renewal_under_a_wrong_clock_leaves_certificates_that_are_valid_now(state, error_days) -> None:
    tree, now = state.machines_dir / "cp1", NOW + 540 * DAY
    await renew.renew_expiring_certificates(tree, NOW + 340 * DAY, BEFORE, unexpected_signer)
    renewal = renew.renew_expiring_certificates(
        tree, now + error_days * DAY, BEFORE, unexpected_signer, 365 * DAY
    )
    if abs(error_days) == 9000:
        with pytest.raises(ValueError, match="this machine's clock says"):
            await renewal
    else:
        assert await renewal and are_all_valid(tree, now + error_days * DAY)
    assert are_all_valid(tree, now)


async def test_certificates_that_are_not_valid_yet_are_renewed(state) -> None:
    tree = state.machines_dir / "cp1"
    await renew.renew_expiring_certificates(tree, NOW + 350 * DAY, BEFORE, unexpected_signer)
    assert await renew.renew_expiring_certificates(tree, NOW + DAY, BEFORE, unexpected_signer, 365 * DAY)
    assert are_all_valid(tree, NOW + DAY)


async def test_validity_does_not_grow_and_ends_with_the_ca_without_further_renewals(state) -> None:
    tree, renewals_by_day = state.machines_dir / "cp1", {}
    for day in (*range(340, 3650, 340), 3630, 3640):
        now = NOW + day * DAY
        renewals_by_day[day] = await renew.renew_expiring_certificates(
            tree, now, BEFORE, unexpected_signer, 365 * DAY
        )
        for stored in certificate_files.find_certificates(tree):
            assert stored.certificate.not_valid_before_utc > now - 731 * DAY
            assert stored.certificate.not_valid_after_utc <= now + 365 * DAY
    assert renewals_by_day[3400] and not renewals_by_day[3630] and not renewals_by_day[3640]


async def test_worker_with_a_wrong_clock_keeps_its_certificates(state) -> None:
    tree, ca = state.machines_dir / "w1", next(renew._load_local_cas(state.machines_dir / "cp1"))
    before = list(certificate_files.find_certificates(tree))

    async def sign(subject, key):
        return certificates.sign_certificate(subject, key.public_key(), ca, 365 * DAY, NOW)

    with pytest.raises(ValueError, match="clock differs"):
        await renew.renew_expiring_certificates(tree, NOW + 900 * DAY, BEFORE, sign)
    assert list(certificate_files.find_certificates(tree)) == before


@pytest.mark.parametrize(
    ("machine", "issued", "is_signed"),
    [("cp1", 0, True), ("cp1", 900, True), ("cp1", 399, False), ("w1", 0, False)],
)
def test_control_plane_machine_signs_for_a_kubelet_that_cannot_ask(
    state, tmp_path, machine, issued, is_signed
) -> None:
    tree, now = state.machines_dir / machine, NOW + 400 * DAY
    config = tree / "kubelet.conf"
    config.write_text(config.read_text().replace("/var/lib/kubelet/pki", str(tmp_path / "kubelet")))
    ca = next(renew._load_local_cas(state.machines_dir / "cp1"))
    subject = certificates.Subject(common_name="system:node:a", organization="system:nodes")
    pair = certificates.issue_key_pair(subject, ca, "ecdsa-p256", 365 * DAY, NOW + issued * DAY)
    store = tls_bootstrap.client_cert_store(str(tmp_path / "kubelet"))
    current = Path(store.save(pair.certificate.decode(), pair.key.decode()))
    assert bool(renew.rescue_kubelet_certificate(tree, now, 365 * DAY)) == is_signed
    assert store.is_usable(now) == (machine == "cp1")
    assert certificates.subject_of(x509.load_pem_x509_certificate(current.read_bytes())) == subject


async def test_clock_in_the_past_does_not_backdate_a_rejoined_node_into_its_revocation(
    state, inventory, tmp_path
) -> None:
    tree, rejoined = state.machines_dir / "cp1", NOW + 100 * DAY
    revocation = node_credentials.Revocation(int(rejoined.timestamp()), False)
    revocations.add(state, {"cp1": revocation})
    issuing.run(inventory, state, rejoined, joining=frozenset())
    config = tree / "kubelet.conf"
    config.write_text(config.read_text().replace("/var/lib/kubelet/pki", str(tmp_path / "kubelet")))
    subject = certificates.Subject(common_name="system:node:cp1", organization="system:nodes")
    ca = next(renew._load_local_cas(tree))
    pair = certificates.issue_key_pair(subject, ca, "ecdsa-p256", 365 * DAY, rejoined + DAY)
    store = tls_bootstrap.client_cert_store(str(tmp_path / "kubelet"))
    current = Path(store.save(pair.certificate.decode(), pair.key.decode()))
    machine = next(machine for machine in inventory.machines if machine.name == "cp1")
    revoked_until = variables.host_variables(inventory, machine, state, {})["kubeforge_revoked_until"]

    renew.rescue_kubelet_certificate(tree, NOW + DAY, 365 * DAY, revoked_until)
    with pytest.raises(ValueError, match="set the clock"):
        await renew.renew_expiring_certificates(
            tree, NOW + DAY, BEFORE, unexpected_signer, 365 * DAY, revoked_until
        )

    found = {stored.path: stored.certificate for stored in certificate_files.find_certificates(tree)}
    for certificate in (x509.load_pem_x509_certificate(current.read_bytes()), found["kube-proxy.conf"]):
        assert not revocations.was_revoked(certificate, revocation)
