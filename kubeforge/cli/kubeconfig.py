"""`kubeforge kubeconfig`: prints the admin kubeconfig and manages expiring ones for users."""

import contextlib
import datetime
from typing import Annotated

import typer
from rich import table

from control_plane.client import rest
from control_plane.lib.tls import certificate_files, certificates
from kubeforge import api_session, errors
from kubeforge.cli import common, output
from kubeforge.config import decode
from kubeforge.inventory import model
from kubeforge.pki import issuing, kubeconfig_merge
from kubeforge.remote_state import fetching
from kubeforge.state import local as states
from kubeforge.users import tokens


def kubeconfig(
    inventory: common.InventoryOption = None,
    path: Annotated[
        bool, typer.Option("--path", help="Print the kubeconfig's path instead of its content.")
    ] = False,
    user: Annotated[
        str,
        typer.Option("--user", metavar="NAME", help="Issue a kubeconfig for this user.", show_default=False),
    ] = "",
    group: Annotated[
        list[str] | None,
        typer.Option("--group", metavar="NAME", help="A group of the user. Repeatable.", show_default=False),
    ] = None,
    namespace: Annotated[
        str,
        typer.Option(
            "--namespace",
            "-n",
            metavar="NAME",
            help="With --user, the kubeconfig's namespace.",
            show_default=False,
        ),
    ] = "",
    role: Annotated[
        str,
        typer.Option(
            "--role",
            metavar="NAME",
            help="Give the kubeconfig this role in its namespace, such as view, edit or admin.",
            show_default=False,
        ),
    ] = "",
    lasts: Annotated[
        str,
        typer.Option(
            "--for", metavar="TIME", help="How long the kubeconfig is valid, such as 8h, 30d or 1h30m."
        ),
    ] = "8h",
    revoke: Annotated[
        str,
        typer.Option(
            "--revoke", metavar="NAME", help="Revoke all of this user's kubeconfigs.", show_default=False
        ),
    ] = "",
    everybody: Annotated[
        bool, typer.Option("--list", help="List the users' kubeconfigs and when they expire.")
    ] = False,
    certificate: Annotated[
        bool,
        typer.Option(
            "--certificate",
            help="With --user, issue a client certificate instead of a token. It works with upstream's API "
            "server, but cannot be revoked.",
        ),
    ] = False,
    merge: Annotated[
        bool,
        typer.Option(
            "--merge",
            help="Add the admin's credentials to ~/.kube/config, or to the first file in KUBECONFIG, and "
            "switch to that context.",
        ),
    ] = False,
    context: Annotated[
        str,
        typer.Option(
            "--context",
            metavar="NAME",
            help="With --merge, the name of the context. Default: the cluster's name.",
            show_default=False,
        ),
    ] = "",
    form: output.Option = output.Format.TEXT,
) -> None:
    """Print or merge the admin kubeconfig, or issue, list and revoke kubeconfigs for users."""
    if merge and (path or user or revoke or everybody):
        raise typer.BadParameter("--merge cannot be combined with --path, --user, --revoke or --list")
    if context and not merge:
        raise typer.BadParameter("--context needs --merge")
    if sum(map(bool, (path, user, revoke, everybody))) > 1:
        raise typer.BadParameter("--path, --user, --revoke and --list are mutually exclusive")
    of_user = {"--group": group, "--certificate": certificate, "--namespace": namespace, "--role": role}
    for option, value in of_user.items():
        if value and not user:
            raise typer.BadParameter(f"{option} needs --user")
    if role and not namespace:
        raise typer.BadParameter("--role needs --namespace")
    if form is output.Format.JSON and not everybody:
        raise typer.BadParameter("-o json needs --list")
    groups = tuple(dict.fromkeys(group or ()))
    now = datetime.datetime.now(datetime.UTC)
    expires = now + _parse_validity(user, groups, lasts) if user else now
    cluster_inventory, state = common.open_cluster(inventory)
    common.require_state(cluster_inventory, state)
    if user:
        issue = tokens.issue_certificate_kubeconfig if certificate else tokens.issue_kubeconfig
        issued = issue(cluster_inventory, state, user, groups, expires, tokens.Access(namespace, role))
        output.echo_exactly(api_session.run_coroutine(issued), nl=False)
        common.stderr.print(f"It expires at {_format_local_time(expires)}.", markup=False, soft_wrap=True)
    elif revoke:
        _revoke_user_kubeconfigs(cluster_inventory, state, revoke, now)
    elif everybody:
        _list_user_kubeconfigs(state, now, form)
    elif merge:
        _renew_admin_kubeconfigs(cluster_inventory, state, now)
        target, name = kubeconfig_merge.default_target(), context or cluster_inventory.settings.name
        kubeconfig_merge.merge_into_file(target, state, name)
        common.print_lines([f"Added the context {name} to {target}, and switched to it."])
    else:
        _renew_admin_kubeconfigs(cluster_inventory, state, now)
        output.echo_exactly(state.kubeconfig if path else state.kubeconfig.read_text(), nl=path)


def _renew_admin_kubeconfigs(
    inventory: model.Inventory, state: states.ClusterState, now: datetime.datetime
) -> None:
    """Raises: errors.StateError if the admin kubeconfig would not work."""
    if issuing.are_admin_kubeconfigs_due(inventory, state, now) and (state.pki_dir / "ca.key").exists():
        # A run that holds the lock renews them itself, and the directory may be read-only.
        with contextlib.suppress(states.StateLockedError, OSError), state.lock():
            issuing.issue_admin_kubeconfigs(issuing.with_installed_api(inventory, state), state, now)
    for stored in certificate_files.find_certificates(state.root):
        certificate = stored.certificate
        if stored.path == state.kubeconfig.name and not certificates.is_valid_at(certificate, now):
            start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
            raise errors.StateError(
                f"{state.kubeconfig} is only valid from {_format_local_time(start)} "
                f"to {_format_local_time(end)}, and cannot be renewed here",
                hint="check this computer's clock; if it is right, run: kubeforge up",
            )


def _parse_validity(user: str, groups: tuple[str, ...], validity: str) -> datetime.timedelta:
    try:
        duration = decode.parse_duration(validity)
        tokens.check(user, groups, duration)
    except (ValueError, OverflowError) as error:
        raise typer.BadParameter(str(error)) from error
    return duration


def _revoke_user_kubeconfigs(
    inventory: model.Inventory, state: states.ClusterState, user: str, now: datetime.datetime
) -> None:
    async def revoke_credentials(api: rest.Client) -> tuple[int, tuple[tokens.Credential, ...]]:
        return await tokens.revoke_credentials(api, user, now), await tokens.list_credentials(api, now)

    count, remaining = api_session.run(state, revoke_credentials)
    # A revocation must not wait for the cluster's lock. A restore may have read the records already, though.
    if count and (holder := fetching.running_command(inventory, state)) and holder.what == "restore":
        raise errors.StateError(
            f"{user}'s kubeconfigs are revoked, but the restore that {holder.who} is running may undo that",
            hint="run this command again when the restore has finished",
        )
    if expiries := [item.expires for item in remaining if item.user == user and item.is_certificate]:
        raise errors.UsageError(
            f"{user} has a client certificate, which cannot be revoked and is valid until "
            f"{_format_local_time(max(expiries))}; {count} tokens were revoked",
            hint="it has lost any --role; remove the other role bindings of the user and its groups, or run: "
            "kubeforge rotate ca",
        )
    if not count:
        raise errors.UsageError(
            f"{user} has no credentials", hint="list the users with: kubeforge kubeconfig --list"
        )
    common.console.print(f"Revoked {count} of {user}'s kubeconfigs.", markup=False, soft_wrap=True)


def _list_user_kubeconfigs(state: states.ClusterState, now: datetime.datetime, form: output.Format) -> None:
    credentials = api_session.run(state, lambda api: tokens.list_credentials(api, now))
    if form is output.Format.JSON:
        output.print_json({"users": credentials})
        return
    output_table = table.Table(box=None, header_style="bold", pad_edge=False)
    for heading in ("USER", "GROUPS", "ROLE", "EXPIRES"):
        output_table.add_column(heading, no_wrap=True)
    for credential in credentials:
        output_table.add_row(
            credential.user,
            ", ".join(credential.groups) or "-",
            f"{credential.role} in {credential.namespace}" if credential.role else "-",
            _format_local_time(credential.expires) + (" (certificate)" if credential.is_certificate else ""),
        )
    common.console.print(output_table, soft_wrap=True)


def _format_local_time(timestamp: datetime.datetime) -> str:
    return timestamp.astimezone().strftime("%Y-%m-%d %H:%M %Z")
