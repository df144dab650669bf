"""Rotates CAs and keys in three rollouts: distribute the new keys, switch to them, and remove the old ones.

The files of `kubeforge.pki.rotation` record each step, so the same command continues an interrupted rotation.
"""

import datetime
import functools
from collections.abc import Sequence

import msgspec
from cryptography import x509

from control_plane.client import rest
from control_plane.lib.tls import certificates
from kubeforge import api_session, errors, progress
from kubeforge.backups import key_checks, scheduled
from kubeforge.change import executor
from kubeforge.change import plan as plans
from kubeforge.change.step import Action, Context
from kubeforge.commands import pending_edits, up
from kubeforge.commands.steps.upgrade import NewRelease
from kubeforge.converge import backups
from kubeforge.inventory import applied, members, model
from kubeforge.membership import removal_plan
from kubeforge.pki import adopted_encryption, desired_certificates, encryption, issuing
from kubeforge.pki import rotation as rings
from kubeforge.providers import provisioning
from kubeforge.remote_state import revisions
from kubeforge.rotation import credential_renewal
from kubeforge.state import encryption_keys, journal
from kubeforge.state import local as states
from kubeforge.users import tokens

CA_PATHS: dict[str, desired_certificates.Ca] = {
    "ca": "ca",
    "etcd-ca": "etcd/ca",
    "front-proxy-ca": "front-proxy-ca",
}
ROTATION_TARGETS = (*CA_PATHS, "service-accounts", "encryption", "all")
_OWN_SETTINGS = ("pki", "upgrade")
"""These say what the new keys are like, and how they roll out."""
_KeyRotation = rings.EncryptionKeyRotation | adopted_encryption.AdoptedKeyRotation


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """A rotation of `target`. `inventory` has connection details, and lacks the edits in `warnings`.

    One that `is_urgent` has begun, or replaces expired certificates, so it cannot wait for an upgrade.
    """

    target: str
    inventory: model.Inventory
    rotations: Sequence[rings.Rotation]
    supplied_ca: certificates.CertificateAuthority | None
    warnings: tuple[str, ...]
    is_urgent: bool

    @property
    def key_rotation(self) -> _KeyRotation | None:
        """The rotation of the encryption-at-rest key, if that is included."""
        return next((rotation for rotation in self.rotations if isinstance(rotation, _KeyRotation)), None)


def plan(
    target: str,
    inventory: model.Inventory,
    state: states.ClusterState,
    now: datetime.datetime,
    supplied_ca: certificates.CertificateAuthority | None = None,
) -> Plan:
    """Decide what to rotate and with which inventory, without changing anything.

    Raises: errors.ConfigError or errors.StateError if other work has to come first.
    """
    _refuse_membership_changes(inventory, state)
    held_back = pending_edits.hold_back(inventory, state, runs_roles=True, current_settings=_OWN_SETTINGS)
    # With expired certificates, the other work may be impossible before the rotation.
    has_expired = _has_expired_certificates(state, now)
    begun = journal.rotation_targets(state) + ["encryption"] * journal.has_old_encryption_keys(state)
    is_urgent = has_expired or any(target == other or "all" in (target, other) for other in begun)
    if not is_urgent:
        journal.require_allowed(state, journal.NEW_ROTATION)
    if not has_expired:
        pending_edits.refuse_fixed_edits(held_back.fixed_edits)
        if (record := applied.read(state)) and not record.is_finished:
            raise errors.StateError(
                "the last kubeforge up did not finish on all machines, so edits of the inventory are pending",
                hint="nothing was changed; run kubeforge up first, without --limit and --until",
            )
    planned = Plan(
        target=target,
        inventory=provisioning.with_connections(held_back.inventory, state),
        rotations=_build_rotations(target, held_back.inventory, state, supplied_ca, now),
        supplied_ca=supplied_ca,
        warnings=held_back.warnings,
        is_urgent=is_urgent,
    )
    if planned.key_rotation:
        backups.require_usable_storage(held_back.inventory, state, rotates_key=True)
    revisions.require_passphrase(state)
    return planned


def run(context: Context, planned: Plan) -> list[str]:
    """Carry out a rotation, and return notes for the administrator.

    Raises: errors.KubeforgeError.
    """
    state, view = context.state, context.reporter
    target, inventory, rotations = planned.target, planned.inventory, planned.rotations
    cleanup_marker = rings.CleanupMarker(state, target)
    if cleanup_marker.is_in_progress():
        hint = "To rotate the keys once more, run the same command again."
        messages = [f"The interrupted rotation of {target} is finished. {hint}"]
    else:
        if not planned.is_urgent:
            _check_machines(context, inventory)
        # Clear any other rotation's marker. Resuming its last step would drop keys that this one still has
        # to replace.
        cleanup_marker.mark_finished()
        messages = _roll_out_new_keys(target, context, inventory, rotations, planned.supplied_ca)
        if planned.key_rotation:
            view.note("checking that no stored object needs the old encryption key")
            kept_keys = planned.key_rotation.kept_configuration()
            key_checks.check_old_keys_are_unused(inventory, state, kept_keys, view.step)
        cleanup_marker.mark_started()
    view.note("3 of 3: removing the old keys")
    for rotation in rotations:
        rotation.remove_old_key()
    up.run(context, inventory, pending_edits.role_steps("verify"))
    _distrust_removed_cas(inventory, state, rotations)
    messages += (f"warning: {text}" for text in scheduled.back_up_after_change(inventory, state, view.step))
    applied.amend(state, inventory)
    cleanup_marker.mark_finished()
    state.publish()
    if target == "all" and not planned.key_rotation and key_checks.custom_configuration_path(inventory):
        messages.append("The keys of the custom encryption configuration were not rotated.")
    return messages


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)


def _refuse_membership_changes(inventory: model.Inventory, state: states.ClusterState) -> None:
    """A machine that the rotation cannot reach would be locked out."""
    if to_remove := removal_plan.find_removals(inventory, members.read(state)).all_members:
        problems = [f"{item.name} {removal_plan.describe_removal(item, inventory)}" for item in to_remove]
        raise errors.ConfigError(problems, hint="remove those machines first, with: kubeforge up")
    if moves := removal_plan.find_moves(inventory, members.read(state)):
        problems = [f"{item.name} {removal_plan.describe_move(item, inventory)}" for item in moves]
        raise errors.ConfigError(problems, hint="apply the new addresses first, with: kubeforge up")


def _has_expired_certificates(state: states.ClusterState, now: datetime.datetime) -> bool:
    """Return whether a CA has expired. `up` renews all other certificates."""
    return any(
        certificate.not_valid_after_utc <= now
        for name in CA_PATHS.values()
        if (path := state.pki_dir / f"{name}.crt").exists()
        for certificate in x509.load_pem_x509_certificates(path.read_bytes())
    )


def _check_machines(context: Context, inventory: model.Inventory) -> None:
    """Run the checks of `up` before any key is created, and refuse to upgrade the cluster on the way."""
    plan = up.run(context, inventory, pending_edits.role_steps(), until="preflight").find(plans.Plan)
    if release := plan and plan.find(NewRelease):
        raise errors.StateError(
            f"the upgrade to {release.pending.to} is pending, and a rotation would apply it",
            hint="nothing was changed; run kubeforge up first, or use the release that the machines run",
        )


def _roll_out_new_keys(
    target: str,
    context: Context,
    inventory: model.Inventory,
    rotations: Sequence[rings.Rotation],
    supplied_ca: certificates.CertificateAuthority | None,
) -> list[str]:
    """Put the new keys into use on all machines, and return notes for the administrator."""
    view = context.reporter
    # The last pass does whatever the first two skip.
    view.note("1 of 3: distributing the new keys to all machines")
    for rotation in rotations:
        rotation.begin_rotation()
        if (
            supplied_ca
            and isinstance(rotation, rings.CaRotation)
            and rotation.new_certificate() != supplied_ca.certificate
        ):
            raise errors.ConfigError(
                [f"a rotation of {target} to a different CA is already in progress"],
                hint=f"finish that first: kubeforge rotate {target}",
            )
    up.run(context, inventory, pending_edits.role_steps())
    if inactive_rotations := [rotation for rotation in rotations if not rotation.is_new_key_active()]:
        view.note("2 of 3: switching to the new keys")
        for rotation in inactive_rotations:
            rotation.activate_new_key()
        up.run(context, inventory, pending_edits.role_steps())
    messages: list[str] = []
    renewals = (_renew_dependents(inventory, context.state, rotation, view) for rotation in rotations)
    executor.perform(context, inventory, Action("renew", lambda _: messages.extend(renewals)))
    return messages


def _build_rotations(
    target: str,
    inventory: model.Inventory,
    state: states.ClusterState,
    supplied_ca: certificates.CertificateAuthority | None,
    now: datetime.datetime,
) -> list[rings.Rotation]:
    settings = inventory.settings.pki

    def create_ca(path: desired_certificates.Ca) -> certificates.CertificateAuthority:
        return supplied_ca or certificates.create_ca(
            desired_certificates.CA_COMMON_NAMES[path], settings.algorithm, settings.ca_lifetime, now
        )

    by_name: dict[str, rings.Rotation] = {
        name: rings.CaRotation(state, path, functools.partial(create_ca, path))
        for name, path in CA_PATHS.items()
    }
    by_name["service-accounts"] = rings.ServiceAccountKeyRotation(state, settings.algorithm)
    if custom_path := key_checks.custom_configuration_path(inventory):
        path = encryption_keys.adopted_file(state, custom_path)
        if path and (adopted_keys := adopted_encryption.AdoptedKeyRotation(state, path)).resources():
            by_name["encryption"] = adopted_keys
        elif target == "encryption":
            reason = "encrypts nothing with a local key" if path else "is not in the state directory"
            raise errors.ConfigError(
                [f"the API servers' encryption-provider-config, {custom_path}, {reason}"],
                hint="rotate the key in that file or in your KMS, and rewrite the encrypted objects",
            )
    elif target == "encryption" or (state.pki_dir / encryption.KEY_PATH).exists():
        by_name["encryption"] = rings.EncryptionKeyRotation(state)
    return list(by_name.values()) if target == "all" else [by_name[target]]


def _renew_dependents(
    inventory: model.Inventory, state: states.ClusterState, rotation: rings.Rotation, view: progress.Reporter
) -> str:
    """Renew everything that depends on an old key, and return a note for the administrator."""
    if isinstance(rotation, rings.CaRotation):
        if rotation.ca_name == "ca":
            credential_renewal.renew_kubelet_certificates(
                inventory, state, rotation.new_certificate(), _now(), view.step
            )
        message = f"The CA {desired_certificates.CA_COMMON_NAMES[rotation.ca_name]} was rotated."
        return (
            f"{message} Copies of the old admin.conf no longer work." if rotation.ca_name == "ca" else message
        )
    if isinstance(rotation, rings.ServiceAccountKeyRotation):
        renew = functools.partial(
            credential_renewal.renew_token_secrets, warn=lambda text: view.note(f"warning: {text}")
        )
        api_session.run(state, renew)
        credential_renewal.renew_pod_tokens(inventory, state, rotation.load_old_key(), view.step)
        user_names = api_session.run(state, _revoke_credentials)
        message = "Tokens are signed with a new key."
        if user_names:
            message += (
                f" These users' kubeconfigs were revoked and must be reissued: {', '.join(user_names)}."
            )
        return message
    if isinstance(rotation, adopted_encryption.AdoptedKeyRotation):
        rewrite = functools.partial(credential_renewal.rewrite_objects, names=rotation.resources())
        objects = f"{api_session.run(state, rewrite)} objects"
    else:
        count = api_session.run(state, credential_renewal.rewrite_secrets)
        objects = f"{count} Secrets"
        if issuing.has_unencrypted_secrets(inventory, state):
            states.write_atomic(state.encrypted_secrets_marker, "")
    return f"{objects} were re-encrypted with a new key. The old one is kept for restoring older backups."


def _distrust_removed_cas(
    inventory: model.Inventory, state: states.ClusterState, rotations: Sequence[rings.Rotation]
) -> None:
    """Remove the old CAs from the trust of extension API servers.

    This comes last, because every API server that still trusts a CA publishes it again within a minute.
    """
    for rotation in rotations:
        if isinstance(rotation, rings.CaRotation) and (removed_certs := rotation.removed_certificates()):
            distrust_ca = functools.partial(
                credential_renewal.distrust_ca, path=rotation.ca_name, old=removed_certs
            )
            api_session.run(state, distrust_ca)
            rotation.forget_removed_certificates()


async def _revoke_credentials(api: rest.Client) -> list[str]:
    user_names = sorted({credential.user for credential in await tokens.list_credentials(api, _now())})
    for user in user_names:
        await tokens.revoke_credentials(api, user, _now())
    return user_names
