"""Issues missing certificates, renews expiring ones and removes obsolete files.

If nothing is due, a second run changes no file. With `dry_run`, it only reports the changes.
"""

import contextlib
import datetime
import functools
import re
import secrets
from pathlib import Path

import msgspec
from cryptography import x509

from control_plane.api import node_credentials
from control_plane.lib.tls import certificate_files, certificates
from kubeforge import errors
from kubeforge.config import api_endpoint, hardening
from kubeforge.inventory import model
from kubeforge.pki import bootstrap_tokens, desired_certificates, encryption, kubeconfig, rotation
from kubeforge.state import local as states
from kubeforge.state import revocations

_TOKEN = re.compile(r"^[a-z0-9]{6}\.[a-z0-9]{16}$")
_SHARED_PROXY_SUBJECT = certificates.Subject(common_name=node_credentials.PROXY_USER)
ADMIN_HOST = ""
"""The value of `Change.machine` for files on the admin host."""


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """An actual or planned change to a file. `path` is relative to the machine's /etc/kubernetes."""

    machine: str
    path: str
    action: str
    reason: str


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """What has changed, and the secret of the nodes' bootstrap tokens, which is empty if none joins.

    With `encrypts_later`, another run has to start the encryption of Secrets once the key is distributed.
    """

    changes: tuple[Change, ...]
    bootstrap_token: str
    warnings: tuple[str, ...] = ()
    encrypts_later: bool = False


def run(
    inventory: model.Inventory,
    state: states.ClusterState,
    now: datetime.datetime,
    *,
    dry_run: bool = False,
    joining: frozenset[str] | None = None,
    may_start_encrypting: bool = True,
) -> Result:
    """Update the keys and certificates in `state` to match `inventory`.

    The `joining` nodes get a new bootstrap token. If that is None, new machines are assumed to be joining,
    and those of an unfinished run keep its token. `may_start_encrypting` says that the API servers have an
    encryption key that an earlier run created.

    Raises: errors.StateError when a CA is damaged, or has expired and cannot be signed again.
    """
    return _PkiReconciler(inventory, state, now, dry_run, joining).run(may_start_encrypting)


def check_cas(inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime) -> None:
    """Check the CAs in the state directory, which may be custom ones, without changing anything.

    Raises: errors.StateError when a CA is damaged, or has expired and cannot be signed again.
    """
    reconciler = _PkiReconciler(inventory, state, now, dry_run=True, joining=frozenset())
    for path in desired_certificates.CA_COMMON_NAMES:
        if (state.pki_dir / f"{path}.crt").exists():
            reconciler.ensure_ca(path)


def with_installed_api(inventory: model.Inventory, state: states.ClusterState) -> model.Inventory:
    """Return the inventory with the API's address that the machines have. It may ask for another one."""
    paths = (
        state.machines_dir / machine.name / desired_certificates.ADMIN.path
        for machine in inventory.control_plane
    )
    texts = (path.read_text() for path in paths if path.exists())
    urls = [url for text in texts for url in re.findall(r"server: (\S+)", text) if api_endpoint.is_url(url)]
    if not urls or inventory.api_url in urls:
        return inventory
    api = api_endpoint.from_values(api_endpoint.to_values(urls[0], "", ""))
    return msgspec.structs.replace(inventory, settings=msgspec.structs.replace(inventory.settings, api=api))


def starts_encrypting(inventory: model.Inventory, state: states.ClusterState) -> bool:
    """Return whether the API servers have to get the encryption key before they can use it."""
    config = state.encryption_config_file
    has_key = (state.pki_dir / encryption.KEY_PATH).exists()
    is_encrypting = has_key and config.exists() and encryption.is_encrypting(config.read_text())
    is_requested = hardening.encryption_provider(inventory.settings, state) != "none"
    return is_requested and not is_encrypting and not state.is_new_cluster


def has_unencrypted_secrets(inventory: model.Inventory, state: states.ClusterState) -> bool:
    """Return whether the settings ask for encryption, and Secrets from before it may be left."""
    return (
        _uses_our_encryption(inventory, state)
        and not (state.is_new_cluster or state.adoption_file.exists())
        and not state.encrypted_secrets_marker.exists()
    )


def _uses_our_encryption(inventory: model.Inventory, state: states.ClusterState) -> bool:
    flags = inventory.settings.component_flags.get("kube-apiserver", {})
    is_requested = hardening.encryption_provider(inventory.settings, state) != "none"
    return is_requested and not flags.get("encryption-provider-config")


def issue_admin_kubeconfigs(
    inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime
) -> None:
    """Issue the admin kubeconfigs from the cluster's CA. If that is not valid, neither are they.

    Raises: errors.StateError when the CA is damaged.
    """
    # Only `up` signs a CA again, after it has compared this computer's clock with those of the machines.
    with contextlib.suppress(ValueError):  # `ensure_ca` reports it
        if pair := _read_pair(state.pki_dir / "ca.crt", state.pki_dir / "ca.key"):
            certificate = certificates.load_ca(pair).certificate
            last_moment = certificate.not_valid_after_utc - datetime.timedelta(seconds=1)
            now = min(max(now, certificate.not_valid_before_utc), last_moment)
    reconciler = _PkiReconciler(inventory, state, now, dry_run=False, joining=frozenset())
    ca = reconciler.ensure_ca("ca")
    for config in (desired_certificates.ADMIN, desired_certificates.SUPER_ADMIN):
        reconciler.ensure_kubeconfig(state.root, ADMIN_HOST, config, ca)


def are_admin_kubeconfigs_due(
    inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime
) -> bool:
    return any(
        stored.needs_renewal(now, inventory.settings.pki.renew_before)
        for stored in certificate_files.find_certificates(state.root)
    )


def remove_bootstrap_token(state: states.ClusterState) -> None:
    """Delete the bootstrap token, now that every node has its own certificate."""
    for path in (state.bootstrap_token_file, *state.machines_dir.glob(f"*/{states.BOOTSTRAP_KUBECONFIG}")):
        path.unlink(missing_ok=True)


class _PkiReconciler:
    def __init__(
        self,
        inventory: model.Inventory,
        state: states.ClusterState,
        now: datetime.datetime,
        dry_run: bool,
        joining: frozenset[str] | None,
    ) -> None:
        self.inventory = inventory
        self.state = state
        self.now = now
        self.dry_run = dry_run
        self.is_new_cluster = state.is_new_cluster
        self.needs_fresh_token = joining is not None
        self.joining_nodes = self._nodes_still_joining() if joining is None else joining
        self.pki_settings = inventory.settings.pki
        self.revocations = revocations.read(state)
        self.changes: list[Change] = []
        self.warnings: list[str] = []
        self.shared_files: dict[str, bytes] = {}

    def run(self, may_start_encrypting: bool = True) -> Result:
        is_new = self.is_new_cluster
        cas: dict[desired_certificates.Ca, certificates.CertificateAuthority] = {}
        for path in desired_certificates.CA_COMMON_NAMES:
            cas[path] = self.ensure_ca(path)
        self._ensure_service_account_key()
        encrypts_later = self._ensure_encryption_config(is_new=is_new, may_start=may_start_encrypting)
        token = self._ensure_bootstrap_token() if self.joining_nodes else ""
        for machine in self.inventory.machines:
            self._ensure_machine_files(machine, cas, token)
        for config in (desired_certificates.ADMIN, desired_certificates.SUPER_ADMIN):
            self.ensure_kubeconfig(self.state.root, ADMIN_HOST, config, cas["ca"])
        self._remove_departed_machines()
        return Result(
            changes=tuple(self.changes),
            bootstrap_token=token,
            warnings=tuple(dict.fromkeys(self.warnings)),
            encrypts_later=encrypts_later,
        )

    def _record_change(self, machine: str, path: str, action: str, reason: str) -> None:
        self.changes.append(Change(machine=machine, path=path, action=action, reason=reason))

    def _write_unless_dry_run(self, path: Path, data: bytes | str) -> None:
        if not self.dry_run:
            states.write_atomic(path, data)

    def ensure_ca(self, path: desired_certificates.Ca) -> certificates.CertificateAuthority:
        name = desired_certificates.CA_COMMON_NAMES[path]
        certificate, key = self.state.pki_dir / f"{path}.crt", self.state.pki_dir / f"{path}.key"
        pair = _read_pair(certificate, key)
        if pair is None:
            # A run that was killed here leaves only a key, which has not signed anything.
            if certificate.exists():
                raise errors.StateError(
                    f"the {name} CA in {self.state.pki_dir} lacks its key",
                    hint=f"restore {key} from a backup, or delete the cluster with: kubeforge down",
                )
            ca = certificates.create_ca(
                name, self.pki_settings.algorithm, self.pki_settings.ca_lifetime, self.now
            )
            self._write_unless_dry_run(key, ca.pair.key)
            self._write_unless_dry_run(certificate, ca.pair.certificate)
            self._record_change(ADMIN_HOST, f"pki/{path}.crt", "create", "missing")
        else:
            try:
                ca = certificates.load_ca(pair)
            except ValueError as error:
                raise errors.StateError(
                    f"the {name} CA in {self.state.pki_dir} is damaged: {error}",
                    hint="restore it from a backup",
                ) from error
            if not certificates.is_valid_at(ca.certificate, self.now):
                ca = self._extend_ca(path, ca)
            self._check_ca_expiry(name, ca)
        self.shared_files[f"{path}.crt"] = ca.pair.certificate
        self.shared_files[f"{path}.key"] = ca.pair.key
        return ca

    def _extend_ca(
        self, path: desired_certificates.Ca, ca: certificates.CertificateAuthority
    ) -> certificates.CertificateAuthority:
        """Sign a CA that is not valid again with its own key, so that it needs no running cluster."""
        name, old = desired_certificates.CA_COMMON_NAMES[path], ca.certificate
        file = self.state.pki_dir / f"{path}.crt"
        problem = (
            f"expired on {old.not_valid_after_utc:%Y-%m-%d}"
            if old.not_valid_after_utc <= self.now
            else f"is not valid before {old.not_valid_before_utc:%Y-%m-%d %H:%M} UTC"
        )
        if self.is_new_cluster or not certificates.is_issued_by(old, old):
            raise errors.StateError(
                f"the {name} CA {problem}, so clients reject all certificates that it signed",
                hint=f"check this computer's clock, or replace {file} with a valid certificate for the same "
                "key and name, and run: kubeforge up",
            )
        ca = certificates.extend_ca(ca, self.pki_settings.ca_lifetime, self.now)
        self._write_unless_dry_run(file, ca.pair.certificate)
        self._record_change(ADMIN_HOST, f"pki/{path}.crt", "renew", problem)
        self.warnings.append(
            f"the {name} CA {problem}, so it is signed again with the same key"
            + (
                "; give users new kubeconfigs, and restart pods that read the CA only when they start"
                if path == "ca"
                else ""
            )
        )
        return ca

    def _check_ca_expiry(self, name: str, ca: certificates.CertificateAuthority) -> None:
        end = ca.certificate.not_valid_after_utc
        if end <= self.now + self.pki_settings.renew_before:
            self.warnings.append(
                f"the {name} CA expires on {end:%Y-%m-%d}, and all its certificates with it; rotate "
                "it with: kubeforge rotate all"
            )

    def _ensure_service_account_key(self) -> None:
        path = self.state.pki_dir / "sa.key"
        try:
            pem = path.read_bytes()
        except FileNotFoundError:
            pem = certificates.key_pem(certificates.generate_key(self.pki_settings.algorithm))
            self._write_unless_dry_run(path, pem)
            self._record_change(ADMIN_HOST, "pki/sa.key", "create", "missing")
        try:
            trusted_keys = (pem, *rotation.ServiceAccountKeyRotation(self.state).additional_trusted_keys())
            public_keys = b"".join(
                certificates.public_key_pem(certificates.load_key(key)) for key in trusted_keys
            )
        except ValueError as error:
            raise errors.StateError(f"{path} is damaged: {error}", hint="restore it from a backup") from error
        if (adopted_keys_path := self.state.pki_dir / rotation.ADOPTED_SERVICE_ACCOUNT_KEYS).exists():
            public_keys += adopted_keys_path.read_bytes()
        self._write_unless_dry_run(self.state.pki_dir / "sa.pub", public_keys)
        self.shared_files |= {"sa.key": pem, "sa.pub": public_keys}

    def _ensure_encryption_config(self, *, is_new: bool, may_start: bool = True) -> bool:
        """Write the encryption configuration once requested, and keep it while data may depend on it.

        Return whether it only distributes the key so far.
        """
        path = self.state.pki_dir / encryption.KEY_PATH
        requested_provider = hardening.encryption_provider(self.inventory.settings, self.state)
        if not _uses_our_encryption(self.inventory, self.state):
            if not self.dry_run:
                self.state.encrypted_secrets_marker.unlink(missing_ok=True)
        elif is_new and not self.state.adoption_file.exists():
            self._write_unless_dry_run(self.state.encrypted_secrets_marker, "")
        file_existed = path.exists()
        if file_existed:
            keys = rotation.EncryptionKeyRotation(self.state).load_keys()
        elif requested_provider == "none":
            return False
        else:
            keys = (encryption.generate_key(),)
            self._write_unless_dry_run(path, encryption.write(keys))
            self._record_change(ADMIN_HOST, f"pki/{encryption.KEY_PATH}", "create", "missing")
        config = self.state.encryption_config_file
        is_encrypting = config.exists() and encryption.is_encrypting(config.read_text())
        can_encrypt = is_new or (file_existed and (may_start or is_encrypting))
        first_provider = requested_provider if can_encrypt else "none"
        text = encryption.render(keys, first_provider)
        self._write_unless_dry_run(self.state.encryption_config_file, text)
        self.shared_files[self.state.encryption_config_file.name] = text.encode()
        return first_provider != requested_provider

    def _nodes_still_joining(self) -> frozenset[str]:
        machine_dirs = {
            machine.name: self.state.machines_dir / machine.name for machine in self.inventory.cluster
        }
        return frozenset(
            name
            for name, tree in machine_dirs.items()
            if not tree.exists() or (tree / states.BOOTSTRAP_KUBECONFIG).exists()
        )

    def _ensure_bootstrap_token(self) -> str:
        path = self.state.bootstrap_token_file
        if not self.needs_fresh_token and path.exists() and _TOKEN.match(text := path.read_text().strip()):
            return text
        token = ".".join(
            "".join(secrets.choice(bootstrap_tokens.ALPHABET) for _ in range(length)) for length in (6, 16)
        )
        self._write_unless_dry_run(path, token + "\n")
        self._record_change(ADMIN_HOST, "pki/bootstrap-token", "create", "missing")
        return token

    def _ensure_machine_files(
        self,
        machine: model.Machine,
        cas: dict[desired_certificates.Ca, certificates.CertificateAuthority],
        token: str,
    ) -> None:
        tree = self.state.machines_dir / machine.name
        desired_files = desired_certificates.machine_files(self.inventory, machine)
        paths_to_keep: set[Path] = set()
        # etcd-only machines run no renewal service, so their certificates last as long as the CA.
        self_renews = machine in self.inventory.cluster
        link = rotation.cross_certificate(self.state)
        shared_paths = desired_files.shared
        if (
            machine in self.inventory.control_plane
            and self.state.encryption_config_file.name in self.shared_files
        ):
            shared_paths = (*shared_paths, self.state.encryption_config_file.name)
        if machine in self.inventory.control_plane:
            adopted_files = {
                name: (self.state.pki_dir / name).read_bytes() for name in self.state.adopted_files()
            }
            self.shared_files |= adopted_files
            shared_paths = (*shared_paths, *adopted_files)
        for name in shared_paths:
            path = tree / "pki" / name
            paths_to_keep.add(path)
            self._ensure_file(path, machine.name, f"pki/{name}", self.shared_files[name])
        for leaf in desired_files.leaves:
            certificate, key = tree / "pki" / f"{leaf.path}.crt", tree / "pki" / f"{leaf.path}.key"
            paths_to_keep |= {certificate, key}
            pair = _read_pair(certificate, key)
            reason = self._replacement_reason(pair, leaf.subject, cas[leaf.ca], renews=self_renews)
            if reason:
                self._record_change(machine.name, f"pki/{leaf.path}.crt", _action_for_reason(reason), reason)
                if not self.dry_run:
                    issued_pair = self.issue_certificate(leaf.subject, cas[leaf.ca], renews=self_renews)
                    states.write_atomic(key, issued_pair.key)
                    states.write_atomic(
                        certificate, issued_pair.certificate + (link if leaf.is_asked_by_all else b"")
                    )
        for config in desired_files.kubeconfigs:
            paths_to_keep.add(tree / config.path)
            self.ensure_kubeconfig(tree, machine.name, config, cas["ca"])
        if machine in self.inventory.cluster:
            path = tree / desired_certificates.KUBELET_KUBECONFIG
            paths_to_keep.add(path)
            store = desired_certificates.kubelet_certificate(self.inventory)
            text = self._render_kubeconfig("default-auth", None, cas["ca"], file=store)
            self._ensure_file(path, machine.name, path.name, text.encode())
        if machine.name in self.joining_nodes:
            path = tree / states.BOOTSTRAP_KUBECONFIG
            paths_to_keep.add(path)
            text = self._render_kubeconfig(
                "tls-bootstrap-token-user",
                None,
                cas["ca"],
                bootstrap_tokens.token_for_node(token, machine.name),
            )
            self._ensure_file(path, machine.name, path.name, text.encode())
        for path in sorted(tree.rglob("*")):
            if path.is_file() and path not in paths_to_keep:
                self._record_change(
                    machine.name, str(path.relative_to(tree)), "remove", "the machine does not need it"
                )
                if not self.dry_run:
                    path.unlink()

    def issue_certificate(
        self, subject: certificates.Subject, ca: certificates.CertificateAuthority, *, renews: bool = True
    ) -> certificates.Pair:
        lifetime = self.pki_settings.leaf_lifetime if renews else self.pki_settings.ca_lifetime
        now = self.now
        if revocation := self._revocation_of(subject):
            # The run may have started before the node was removed, or by a clock that is behind.
            now = max(now, datetime.datetime.fromtimestamp(revocation.time + 1, datetime.UTC))
        return certificates.issue_key_pair(subject, ca, self.pki_settings.algorithm, lifetime, now)

    def _revocation_of(self, subject: certificates.Subject) -> node_credentials.Revocation | None:
        return self.revocations.get(node_credentials.node_of(subject.common_name, [subject.organization]))

    def _replacement_reason(
        self,
        pair: certificates.Pair | None,
        subject: certificates.Subject,
        ca: certificates.CertificateAuthority,
        *,
        renews: bool = True,
    ) -> str:
        return certificates.reissue_reason(
            pair,
            subject,
            ca,
            self.now,
            algorithm=self.pki_settings.algorithm,
            renew_before=self.pki_settings.renew_before if renews else self.pki_settings.ca_lifetime / 2,
        )

    def _ensure_file(self, path: Path, machine: str, display_path: str, data: bytes) -> None:
        old_content = path.read_bytes() if path.exists() else None
        if old_content == data:
            return
        self._record_change(
            machine,
            display_path,
            *(("create", "missing") if old_content is None else ("replace", "content changed")),
        )
        self._write_unless_dry_run(path, data)

    def ensure_kubeconfig(
        self,
        directory: Path,
        machine: str,
        config: desired_certificates.Kubeconfig,
        ca: certificates.CertificateAuthority,
    ) -> None:
        path = directory / config.path
        old_content = path.read_text() if path.exists() else ""
        pair = certificate_files.client_pair_from_kubeconfig(old_content) if old_content else None
        reason = self._replacement_reason(pair, config.subject, ca)
        if pair and reason != "unreadable":
            certificate = x509.load_pem_x509_certificate(pair.certificate)
            if revocations.was_revoked(certificate, self._revocation_of(config.subject)):
                reason = "revoked"
            if certificates.subject_of(certificate) == _SHARED_PROXY_SUBJECT:
                self._write_unless_dry_run(revocations.shared_proxy_marker(self.state), "")
        render = functools.partial(self._render_kubeconfig, config.user, mergeable=machine == ADMIN_HOST)
        if not reason and old_content == render(pair, ca):
            return
        self._record_change(
            machine, config.path, _action_for_reason(reason), reason or "the API's address or CA changed"
        )
        if self.dry_run:
            return
        if reason:
            pair = self.issue_certificate(config.subject, ca)
        states.write_atomic(path, render(pair, ca))

    def _render_kubeconfig(
        self,
        user: str,
        pair: certificates.Pair | None,
        ca: certificates.CertificateAuthority,
        token: str = "",
        file: str = "",
        mergeable: bool = False,
    ) -> str:
        return kubeconfig.render(
            cluster=self.inventory.settings.name,
            server=self.inventory.api_url,
            ca=ca.pair.certificate,
            user=user,
            pair=pair,
            token=token,
            file=file,
            mergeable=mergeable,
        )

    def _remove_departed_machines(self) -> None:
        """Delete the keys of machines that are no longer in the inventory."""
        if not self.state.machines_dir.is_dir():
            return
        names = {machine.name for machine in self.inventory.machines}
        for tree in sorted(self.state.machines_dir.iterdir()):
            if tree.name in names or not tree.is_dir() or tree == self.state.journal_dir:
                continue
            self._record_change(tree.name, "", "remove", "the machine was removed from the inventory")
            if not self.dry_run:
                states.remove_tree(tree)  # noqa: TID251  (the certificates of a removed machine)


def _read_pair(certificate: Path, key: Path) -> certificates.Pair | None:
    try:
        return certificates.Pair(certificate.read_bytes(), key.read_bytes())
    except FileNotFoundError:
        return None


def _action_for_reason(reason: str) -> str:
    return "create" if reason == "missing" else "renew"
