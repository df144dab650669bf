"""`kubeforge rotate`: rotates CAs and keys while the cluster keeps running."""

from __future__ import annotations

import functools
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, TypeVar

import typer

from control_plane.client import rest
from control_plane.lib.tls import certificates
from kubeforge import api_session, errors, progress, waiting
from kubeforge.cli import common, output
from kubeforge.inventory import members, model
from kubeforge.operations import credential_renewal, users
from kubeforge.operations.backup import key_checks, keyless_backups
from kubeforge.operations.membership import removal_plan
from kubeforge.operations.migration import record as migration_record
from kubeforge.stages.pki import adopted_encryption, custom_ca, desired_certificates, encryption
from kubeforge.stages.pki import rotation as rings
from kubeforge.stages.provision import stage as provisioning
from kubeforge.state import encryption_keys
from kubeforge.state import local as states
from kubeforge.workflows import pipeline

CA_PATHS: dict[str, desired_certificates.Ca] = {
    "ca": "ca",
    "etcd-ca": "etcd/ca",
    "front-proxy-ca": "front-proxy-ca",
}
ROTATION_TARGETS = (*CA_PATHS, "service-accounts", "encryption", "all")
ResultT = TypeVar("ResultT")
_KeyRotation = rings.EncryptionKeyRotation | adopted_encryption.AdoptedKeyRotation


def rotate(
    what: Annotated[
        str,
        typer.Argument(
            metavar="|".join(ROTATION_TARGETS),
            help=(
                "A CA with all its certificates, the service account signing key, or the "
                "encryption-at-rest key."
            ),
        ),
    ],
    inventory: common.InventoryOption = None,
    certificate: Annotated[
        Path | None,
        typer.Option(
            "--certificate", metavar="FILE", help="The certificate (PEM) of a custom CA to rotate to."
        ),
    ] = None,
    key: Annotated[
        Path | None, typer.Option("--key", metavar="FILE", help="The private key (PEM) of that CA.")
    ] = None,
    plain: Annotated[bool, typer.Option("--plain", help="Print plain lines even on a terminal.")] = False,
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Do not ask before backups become unreadable.")
    ] = False,
) -> None:
    """Rotate CAs and keys while the cluster keeps running. If it is interrupted, the same command resumes."""
    if what not in ROTATION_TARGETS:
        raise errors.ConfigError(
            [f"{what} is not a key that can be rotated"], hint=f"choose one of: {', '.join(ROTATION_TARGETS)}"
        )
    cluster_inventory, state = common.open_cluster(inventory)
    supplied_ca = _load_custom_ca(what, certificate, key, cluster_inventory)
    common.require_converged(cluster_inventory, state)
    with common.working(cluster_inventory, state, "rotate") as active_session:
        migration_record.require_finished(state)
        if to_remove := removal_plan.find_removals(cluster_inventory, members.read(state)).all_members:
            problems = [
                f"{member.name} {removal_plan.describe_removal(member, cluster_inventory)}"
                for member in to_remove
            ]
            raise errors.ConfigError(problems, hint="remove those machines first, with: kubeforge up")
        if moves := removal_plan.find_moves(cluster_inventory, members.read(state)):
            problems = [
                f"{item.name} {removal_plan.describe_move(item, cluster_inventory)}" for item in moves
            ]
            raise errors.ConfigError(problems, hint="apply the new addresses first, with: kubeforge up")
        rotations = _build_rotations(what, cluster_inventory, state, supplied_ca)
        key_rotation = next((rotation for rotation in rotations if isinstance(rotation, _KeyRotation)), None)
        if key_rotation:
            _confirm_unreadable_backups(cluster_inventory, state, yes=yes)
        view = common.create_reporter(plain=plain)
        context = pipeline.Context(state=state, reporter=view, now=common.now(), held=active_session)
        cleanup_marker = rings.CleanupMarker(state, what)
        try:
            if cleanup_marker.is_in_progress():
                hint = "To rotate the keys once more, run the same command again."
                messages = [f"The interrupted rotation of {what} is finished. {hint}"]
            else:
                # Clear any other rotation's marker. Resuming its last step would drop keys that this one
                # still has to replace.
                cleanup_marker.mark_finished()
                messages = _roll_out_new_keys(what, context, cluster_inventory, rotations, supplied_ca)
                if key_rotation:
                    view.note("checking that no stored object needs the old encryption key")
                    kept_keys = key_rotation.kept_configuration()
                    key_checks.check_old_keys_are_unused(cluster_inventory, state, kept_keys, view.step)
                cleanup_marker.mark_started()
            view.note("3 of 3: removing the old keys")
            for rotation in rotations:
                rotation.remove_old_key()
            if key_rotation:
                keyless_backups.clear_ledger(state)
            pipeline.run(context, cluster_inventory)
            _distrust_removed_cas(cluster_inventory, state, rotations)
            cleanup_marker.mark_finished()
            active_session.publish(cluster_inventory.settings.name, new=False)
        finally:
            view.close()
    if what == "all" and not key_rotation and key_checks.custom_configuration_path(cluster_inventory):
        messages.append("The keys of the custom encryption configuration were not rotated.")
    for line in messages:
        common.console.print(line, markup=False, soft_wrap=True)


def _confirm_unreadable_backups(inventory: model.Inventory, state: states.ClusterState, *, yes: bool) -> None:
    """Name the backups that need the old encryption key, and ask if there is a terminal."""
    if not (dependent_backups := keyless_backups.all_dependent_backups(inventory, state)):
        return
    key_files = " and ".join(map(str, encryption_keys.files(state)))
    common.print_lines(
        [
            "These backups do not contain the old encryption key, so their Secrets will become unreadable:",
            *(f"  {name}" for name in dependent_backups),
            f"To keep them usable, copy {key_files} first, and restore with --keys.",
        ]
    )
    if not yes and sys.stdin.isatty() and not output.confirm("Rotate the key?"):
        common.exit_declined("nothing was changed")


def _roll_out_new_keys(
    target: str,
    context: pipeline.Context,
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
    pipeline.run(context, inventory, pipeline.stages_up_to("builtin_objects"))
    if inactive_rotations := [rotation for rotation in rotations if not rotation.is_new_key_active()]:
        view.note("2 of 3: switching to the new keys")
        for rotation in inactive_rotations:
            rotation.activate_new_key()
        pipeline.run(context, inventory, pipeline.stages_up_to("builtin_objects"))
    return _renew_dependents(inventory, context.state, rotations, view)


def _load_custom_ca(
    target: str, certificate: Path | None, key: Path | None, inventory: model.Inventory
) -> certificates.CertificateAuthority | None:
    """Load the custom CA given with --certificate and --key.

    Raises: errors.ConfigError.
    """
    if certificate is None and key is None:
        return None
    if certificate is None or key is None or target not in CA_PATHS:
        raise errors.ConfigError(
            ["--certificate and --key must be given together, and for a single CA"],
            hint=f"kubeforge rotate {'|'.join(CA_PATHS)} --certificate ca.crt --key ca.key",
        )
    return custom_ca.read(certificate, key, common.now(), inventory.settings.pki.renew_before)


def _build_rotations(
    target: str,
    inventory: model.Inventory,
    state: states.ClusterState,
    supplied_ca: certificates.CertificateAuthority | None,
) -> list[rings.Rotation]:
    settings = inventory.settings.pki

    def create_ca(path: desired_certificates.Ca) -> certificates.CertificateAuthority:
        return supplied_ca or certificates.create_ca(
            desired_certificates.CA_COMMON_NAMES[path], settings.algorithm, settings.ca_lifetime, common.now()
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
    inventory: model.Inventory,
    state: states.ClusterState,
    rotations: Sequence[rings.Rotation],
    view: progress.Reporter,
) -> list[str]:
    """Renew everything that depends on the old keys, and return notes for the administrator."""
    start_time = waiting.now()
    view.stage_started("renew")
    messages = [_renew_dependents_of_rotation(inventory, state, rotation, view) for rotation in rotations]
    view.stage_ended("renew", waiting.now() - start_time, "")
    return messages


def _renew_dependents_of_rotation(
    inventory: model.Inventory, state: states.ClusterState, rotation: rings.Rotation, view: progress.Reporter
) -> str:
    if isinstance(rotation, rings.CaRotation):
        if rotation.ca_name == "ca":
            connected_inventory = provisioning.with_connections(inventory, state)
            credential_renewal.renew_kubelet_certificates(
                connected_inventory, state, rotation.new_certificate(), common.now(), view.step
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
        connected_inventory = provisioning.with_connections(inventory, state)
        credential_renewal.renew_pod_tokens(connected_inventory, state, rotation.load_old_key(), view.step)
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
    return (
        f"{objects} were re-encrypted with a new key. Make a new backup, because older ones "
        "that were made without a passphrase lack their key."
    )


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
    user_names = sorted({credential.user for credential in await users.list_credentials(api, common.now())})
    for user in user_names:
        await users.revoke_credentials(api, user, common.now())
    return user_names
