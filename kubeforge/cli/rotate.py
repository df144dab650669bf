"""`kubeforge rotate`: rotates CAs and keys while the cluster keeps running."""

from pathlib import Path
from typing import Annotated

import typer

from control_plane.lib.tls import certificates
from kubeforge import errors
from kubeforge.cli import common, execution
from kubeforge.commands import rotation
from kubeforge.commands.rotation import CA_PATHS, ROTATION_TARGETS
from kubeforge.inventory import model
from kubeforge.pki import custom_ca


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
        bool, typer.Option("--yes", "-y", help="Accepted for scripts; rotate asks nothing.")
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
        plan = rotation.plan(what, cluster_inventory, state, common.now(), supplied_ca)
        common.print_warnings(plan.warnings)
        with execution.context(state, active_session, plain=plain) as context:
            messages = rotation.run(context, plan)
    common.print_lines(messages)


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
