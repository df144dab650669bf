"""The PKI stage: what is created, kept and renewed, and what never reaches a machine."""

import datetime
import hashlib
from pathlib import Path

import msgspec
import pytest
import yaml
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from control_plane.lib.tls import certificate_files, certificates
from kubeforge import errors
from kubeforge.config.api_endpoint import ApiSettings
from kubeforge.config.pki import Algorithm
from kubeforge.inventory import load, model
from kubeforge.pki import bootstrap_tokens, encryption, issuing, rotation
from kubeforge.state import local as states

NOW = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
DAY = datetime.timedelta(days=1)
SHIPPED = Path(__file__).parents[4] / "inventories"


@pytest.fixture
def inventory() -> model.Inventory:
    return load.load(SHIPPED / "local.yml")


@pytest.fixture
def state(tmp_path: Path) -> states.ClusterState:
    return states.ClusterState(tmp_path / "state")


def digests(state: states.ClusterState) -> dict[str, str]:
    files = (path for path in state.root.rglob("*") if path.is_file())
    return {str(p.relative_to(state.root)): hashlib.sha256(p.read_bytes()).hexdigest() for p in files}


def certificate(state: states.ClusterState, machine: str, path: str) -> x509.Certificate:
    return x509.load_pem_x509_certificate((state.machines_dir / machine / path).read_bytes())


def test_second_pki_run_changes_no_files(inventory: model.Inventory, state: states.ClusterState) -> None:
    assert issuing.run(inventory, state, NOW).changes
    before = digests(state)
    assert issuing.run(inventory, state, NOW + 300 * DAY).changes == ()
    assert digests(state) == before


def test_stray_file_is_not_taken_for_a_removed_machine(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(inventory, state, NOW)
    (state.machines_dir / ".DS_Store").touch()
    assert issuing.run(inventory, state, NOW).changes == ()


def test_existing_custom_ca_is_used(inventory: model.Inventory, state: states.ClusterState) -> None:
    custom_ca = certificates.create_ca("Example", "rsa-2048", 1000 * DAY, NOW)
    states.write_atomic(state.pki_dir / "ca.crt", custom_ca.pair.certificate)
    states.write_atomic(state.pki_dir / "ca.key", custom_ca.pair.key)
    # The cluster is as new as one without it.
    assert issuing.run(_with_encryption_at_rest(inventory, "secretbox"), state, NOW).warnings == ()
    assert _encryption_providers(state, inventory.control_plane[0])[0] == "secretbox"
    assert (state.pki_dir / "ca.crt").read_bytes() == custom_ca.pair.certificate
    certificate(state, "cp1", "pki/apiserver.crt").verify_directly_issued_by(custom_ca.certificate)


def test_certificates_are_issued_for_long_machine_names(tmp_path: Path, state: states.ClusterState) -> None:
    names = "a" * 63, ".".join(["b" * 49] * 4)
    hosts = {name: {"ansible_host": f"192.0.2.{number}"} for number, name in enumerate(names, 1)}
    groups = {"control_plane": {"hosts": {names[0]: hosts[names[0]]}}, "workers": {"hosts": hosts}}
    (tmp_path / "hosts.yml").write_text(yaml.safe_dump({"all": {"children": groups}}))
    inventory = load.load(tmp_path / "hosts.yml")
    assert issuing.run(inventory, state, NOW).changes
    assert issuing.run(inventory, state, NOW).changes == ()


def test_pki_files_are_readable_only_by_owner(inventory: model.Inventory, state: states.ClusterState) -> None:
    issuing.run(inventory, state, NOW)
    for path in state.root.rglob("*"):
        assert path.stat().st_mode & 0o077 == 0, path


def test_ca_keys_are_copied_only_to_control_plane(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(inventory, state, NOW)
    keys = {str(p.relative_to(state.machines_dir)) for p in state.machines_dir.rglob("*ca.key")}
    names = ("ca", "etcd/ca", "front-proxy-ca")
    assert keys == {f"cp{number}/pki/{name}.key" for number in (1, 2, 3) for name in names}


def test_api_server_certificate_has_sans_for_all_api_addresses(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(inventory, state, NOW)
    leaf = certificate(state, "cp2", "pki/apiserver.crt")
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    texts = {str(name.value) for name in names}
    assert texts >= {
        "kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local",
        "localhost", "127.0.0.1", "10.96.0.1", "10.77.0.10", "10.77.0.11", "10.77.0.12", "10.77.0.13", "cp1",
    }  # fmt: skip
    usages = leaf.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(usages) == [ExtendedKeyUsageOID.SERVER_AUTH]


def test_admin_kubeconfig_is_not_in_system_masters(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(inventory, state, NOW)
    pair = certificate_files.client_pair_from_kubeconfig(state.kubeconfig.read_text())
    assert pair is not None
    subject = x509.load_pem_x509_certificate(pair.certificate).subject.rfc4514_string()
    assert subject == "CN=kubernetes-admin,O=kubeadm:cluster-admins"


def test_kube_network_certificate_identifies_its_node(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    long_named = msgspec.structs.replace(inventory.workers[0], name="w" * 60)
    issuing.run(msgspec.structs.replace(inventory, machines=(*inventory.machines, long_named)), state, NOW)
    pairs = {
        machine.name: certificate_files.client_pair_from_kubeconfig(
            (state.machines_dir / machine.name / "kube-network.conf").read_text()
        )
        for machine in (*inventory.cluster, long_named)
    }
    names = {
        name: x509.load_pem_x509_certificate(pair.certificate).subject.rfc4514_string()
        for name, pair in pairs.items()
        if pair
    }
    assert names["w1"] == "CN=system:kube-network:w1,O=system:kube-networks"
    assert len(set(names.values())) == len({pair.key for pair in pairs.values() if pair}) == len(pairs) == 6


def test_apiserver_kubelet_client_is_not_in_system_masters(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(inventory, state, NOW)
    leaf = certificate(state, "cp1", "pki/apiserver-kubelet-client.crt")
    assert leaf.subject.rfc4514_string() == "CN=kube-apiserver-kubelet-client"


def test_bootstrap_token_is_created_for_joining_nodes_and_removed_after(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    def machines_with_bootstrap_kubeconfig() -> set[str]:
        return {path.parent.name for path in state.machines_dir.glob("*/bootstrap-kubelet.conf")}

    first = issuing.run(inventory, state, NOW, joining=frozenset({"cp1", "w1", "w2"})).bootstrap_token
    assert first and machines_with_bootstrap_kubeconfig() == {"cp1", "w1", "w2"}
    assert issuing.run(inventory, state, NOW).bootstrap_token == first
    second = issuing.run(inventory, state, NOW, joining=frozenset({"w2"})).bootstrap_token
    assert second not in ("", first) and machines_with_bootstrap_kubeconfig() == {"w2"}
    text = (state.machines_dir / "w2" / "bootstrap-kubelet.conf").read_text()
    assert bootstrap_tokens.token_for_node(second, "w2") in text and second not in text
    issuing.remove_bootstrap_token(state)
    assert not machines_with_bootstrap_kubeconfig() and not (state.pki_dir / "bootstrap-token").exists()
    result = issuing.run(inventory, state, NOW, joining=frozenset())
    assert (result.bootstrap_token, result.changes) == ("", ())


def test_expiring_certificates_are_renewed_and_cas_are_kept(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(inventory, state, NOW)
    ca = (state.pki_dir / "ca.crt").read_bytes()
    result = issuing.run(inventory, state, NOW + 340 * DAY)
    assert {change.action for change in result.changes} == {"renew"}
    assert "cp1 pki/apiserver.crt" in {f"{c.machine} {c.path}" for c in result.changes}
    assert (state.pki_dir / "ca.crt").read_bytes() == ca
    assert issuing.run(inventory, state, NOW + 340 * DAY).changes == ()


def test_new_api_san_reissues_only_api_server_certificate(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(inventory, state, NOW)
    api = ApiSettings(extra_sans=("api.example.org",))
    changed = msgspec.structs.replace(
        inventory, settings=msgspec.structs.replace(inventory.settings, api=api)
    )
    changes = issuing.run(changed, state, NOW).changes
    assert {change.path for change in changes} == {"pki/apiserver.crt"}
    assert {change.reason for change in changes} == {"names, addresses or usages changed"}


def test_dry_run_reports_same_changes_and_writes_nothing(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    planned = issuing.run(inventory, state, NOW, dry_run=True).changes
    assert not state.root.exists()
    assert {(c.machine, c.path) for c in planned} == {
        (c.machine, c.path) for c in issuing.run(inventory, state, NOW).changes
    }


def test_keys_are_deleted_for_machine_removed_from_control_plane(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(inventory, state, NOW)
    machines = tuple(
        msgspec.structs.replace(m, groups=("workers",)) if m.name == "cp3" else m
        for m in inventory.machines
        if m.name != "w2"
    )
    issuing.run(msgspec.structs.replace(inventory, machines=machines), state, NOW)
    assert not (state.machines_dir / "w2").exists()
    remaining = {
        str(p.relative_to(state.machines_dir / "cp3"))
        for p in (state.machines_dir / "cp3").rglob("*")
        if p.is_file()
    }
    assert remaining == {
        "pki/ca.crt", "kube-proxy.conf", "kube-network.conf", "node-storage.conf", "kubelet.conf",
        "bootstrap-kubelet.conf", "gateway.conf",
    }  # fmt: skip


@pytest.mark.parametrize("days", [4000, -400], ids=["expired", "created-under-a-wrong-clock"])
def test_ca_that_is_not_valid_is_signed_again_with_its_key(inventory, state, days) -> None:
    issuing.run(inventory, state, NOW)
    now, before = NOW + days * DAY, (state.pki_dir / "ca.crt").read_bytes()
    user = next(certificate_files.find_certificates(state.root)).certificate
    issuing.issue_admin_kubeconfigs(inventory, state, now)
    planned = issuing.run(inventory, state, now, dry_run=True)
    assert (state.pki_dir / "ca.crt").read_bytes() == before
    assert issuing.run(inventory, state, now).warnings == planned.warnings
    assert len(planned.warnings) == 3 and "signed again" in planned.warnings[0]
    ca = x509.load_pem_x509_certificate((state.pki_dir / "ca.crt").read_bytes())
    assert certificates.is_valid_at(ca, now) and certificates.is_issued_by(user, ca)
    assert list(ca.extensions) == list(x509.load_pem_x509_certificate(before).extensions)
    for tree in (state.root, *state.machines_dir.iterdir()):
        for stored in certificate_files.find_certificates(tree):
            assert certificates.is_valid_at(stored.certificate, now), stored.path
    assert not issuing.run(inventory, state, now).changes


def test_expired_custom_ca_of_a_new_cluster_is_reported(inventory, state) -> None:
    ca = certificates.create_ca("custom", "ecdsa-p256", DAY, NOW - 2 * DAY)
    states.write_atomic(state.pki_dir / "ca.crt", ca.pair.certificate)
    states.write_atomic(state.pki_dir / "ca.key", ca.pair.key)
    with pytest.raises(errors.StateError, match="expired"):
        issuing.run(inventory, state, NOW)


@pytest.mark.parametrize("algorithm", ["ecdsa-p384", "rsa-2048"])
def test_keys_use_configured_algorithm(algorithm: Algorithm) -> None:
    ca = certificates.create_ca("ca", algorithm, 10 * DAY, NOW)
    subject = certificates.Subject(common_name="x", usages=("server",), sans=("x", "192.0.2.1"))
    pair = certificates.issue_key_pair(subject, ca, algorithm, 100 * DAY, NOW)
    reason = certificates.reissue_reason(pair, subject, ca, NOW, algorithm=algorithm, renew_before=DAY)
    assert reason == ""
    assert certificates.algorithm_of(certificates.load_key(pair.key)) == algorithm
    leaf = x509.load_pem_x509_certificate(pair.certificate)
    assert leaf.not_valid_after_utc == ca.certificate.not_valid_after_utc


def test_run_interrupted_between_ca_key_and_certificate_is_completed(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(inventory, state, NOW)
    (state.pki_dir / "ca.crt").unlink()
    issuing.run(inventory, state, NOW)
    ca = certificates.load_ca(
        certificates.Pair((state.pki_dir / "ca.crt").read_bytes(), (state.pki_dir / "ca.key").read_bytes())
    )
    certificate(state, "cp1", "pki/apiserver.crt").verify_directly_issued_by(ca.certificate)


def _with_encryption_at_rest(inventory: model.Inventory, provider: str) -> model.Inventory:
    settings = msgspec.structs.replace(inventory.settings, encryption_at_rest=provider)
    return msgspec.structs.replace(inventory, settings=settings)


def _encryption_providers(state: states.ClusterState, machine: model.Machine) -> list[str]:
    path = state.machines_dir / machine.name / "pki" / "encryption.yaml"
    (rule,) = yaml.safe_load(path.read_text())["resources"]
    assert rule["resources"] == ["secrets"]
    return [next(iter(provider)) for provider in rule["providers"]]


def test_new_cluster_encrypts_at_rest_with_key_only_on_control_plane(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    encrypting = _with_encryption_at_rest(inventory, "aescbc")
    assert not issuing.run(encrypting, state, NOW).encrypts_later
    assert not issuing.run(encrypting, state, NOW, may_start_encrypting=False).encrypts_later
    texts = {
        (state.machines_dir / machine.name / "pki" / "encryption.yaml").read_text()
        for machine in encrypting.control_plane
    }
    assert len(texts) == 1
    assert _encryption_providers(state, encrypting.control_plane[0]) == ["aescbc", "secretbox", "identity"]
    assert not list((state.machines_dir / encrypting.workers[0].name).rglob("encryption*"))
    assert issuing.run(encrypting, state, NOW).changes == ()


def test_existing_cluster_enables_encryption_at_rest_in_two_runs(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    inventory = _with_encryption_at_rest(inventory, "none")
    issuing.run(inventory, state, NOW)
    machine = inventory.control_plane[0]
    assert not list((state.machines_dir / machine.name).rglob("encryption*"))
    encrypting = _with_encryption_at_rest(inventory, "secretbox")
    assert issuing.run(encrypting, state, NOW).encrypts_later
    # The rollout of the key may have been interrupted.
    assert issuing.run(encrypting, state, NOW, may_start_encrypting=False).encrypts_later
    assert _encryption_providers(state, machine) == ["identity", "aescbc", "secretbox"]
    assert issuing.run(encrypting, state, NOW).warnings == ()
    assert _encryption_providers(state, machine) == ["secretbox", "aescbc", "identity"]
    issuing.run(inventory, state, NOW)
    assert _encryption_providers(state, machine) == ["identity", "aescbc", "secretbox"]


def test_rotation_does_not_start_encrypting_before_the_key_is_distributed(
    inventory: model.Inventory, state: states.ClusterState
) -> None:
    issuing.run(_with_encryption_at_rest(inventory, "none"), state, NOW)
    encrypting = _with_encryption_at_rest(inventory, "secretbox")
    issuing.run(encrypting, state, NOW, may_start_encrypting=False)
    rotation.EncryptionKeyRotation(state).begin_rotation()
    assert issuing.run(encrypting, state, NOW, may_start_encrypting=False).encrypts_later
    assert _encryption_providers(state, inventory.control_plane[0])[0] == "identity"


@pytest.mark.parametrize("provider", ["aescbc", "secretbox", "none"])
def test_api_server_loads_generated_encryption_config(tmp_path: Path, provider: str) -> None:
    from control_plane.apiserver.storage.encryption import configuration

    path = tmp_path / "encryption.yaml"
    path.write_text(encryption.render((encryption.generate_key(), encryption.generate_key("key2")), provider))
    assert len(configuration.load(str(path)).resources[0].providers) == 3


def test_rotation_continues_after_its_new_ca_was_signed_again(inventory, state) -> None:
    issuing.run(inventory, state, NOW)
    early_ca = certificates.create_ca("kubernetes", "ecdsa-p256", 3650 * DAY, NOW + 400 * DAY)
    ca_rotation = rotation.CaRotation(state, "ca", lambda: early_ca)
    ca_rotation.begin_rotation()
    ca_rotation.activate_new_key()
    issuing.run(inventory, state, NOW)
    ca_rotation.begin_rotation()
    assert ca_rotation.is_new_key_active() and len(ca_rotation.old_certificates()) == 1
    ca_rotation.remove_old_key()
    (trusted,) = x509.load_pem_x509_certificates((state.pki_dir / "ca.crt").read_bytes())
    assert certificates.is_valid_at(trusted, NOW)
