"""`kubeforge recover-etcd`: brings the API back from one surviving member after etcd has lost quorum."""

from typing import Annotated

import typer

from kubeforge import errors
from kubeforge.backups import datastore, etcd_health
from kubeforge.change.step import Action, Context
from kubeforge.cli import common, execution, output
from kubeforge.pki import expiry_report
from kubeforge.providers import provisioning
from kubeforge.status import machine_status


def recover_etcd(
    inventory: common.InventoryOption = None,
    source: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="MACHINE",
            help="The member whose data is kept. Default: the one with the newest data.",
            show_default=False,
            autocompletion=common.complete_machine,
        ),
    ] = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> None:
    """Recover from lost etcd quorum: one surviving member becomes the only member, with its data."""
    cluster_inventory, state = common.open_cluster(inventory)
    if not cluster_inventory.etcd:
        raise errors.ConfigError(["this cluster has no etcd: its datastore is SQLite"])
    common.require_converged(cluster_inventory, state)
    with common.working(cluster_inventory, state, "recover-etcd") as active_session:
        connected_inventory = provisioning.with_connections(cluster_inventory, state)
        statuses = machine_status.read_all(connected_inventory, state)
        reports = {machine.name: statuses[machine.name].etcd for machine in connected_inventory.etcd}
        expiries = [expiry for machine in statuses.values() for expiry in machine.endings]
        if not source and (expired_certs := expiry_report.expired_etcd_certificates(expiries, common.now())):
            raise errors.VerifyError(
                f"etcd cannot work, because {expired_certs[0].what} "
                f"expired on {expired_certs[0].when:%Y-%m-%d}",
                hint="renew it with: kubeforge up; if members are also lost, recover with --from",
            )
        survivor = etcd_health.choose_survivor(reports, source)
        for name, report in reports.items():
            common.console.print(
                f"{name}: {etcd_health.describe_member(report)}", markup=False, soft_wrap=True
            )
        prompt = f"Make {survivor} the only etcd member? Writes that it has not received are lost."
        if not yes and not output.confirm(prompt):
            common.exit_declined("nothing was changed")
        running = [name for name, status in statuses.items() if status.release and not status.problem]

        def recover(context: Context) -> None:
            datastore.recover_etcd_quorum(
                connected_inventory, state, survivor, running, context.reporter.step
            )

        execution.perform(connected_inventory, state, active_session, Action("recover", recover))
    lines = [
        f"etcd runs with {survivor} as its only member, and the API is back.",
        f"Its data from before is kept in {datastore.DATA_DIRECTORIES['etcd'][0]}/member.before-recovery-*.",
    ]
    if other_members := [name for name in reports if name != survivor]:
        lines.append(
            f"Next, bring back or replace {', '.join(other_members)}, or take them out of the inventory, "
            "and run: kubeforge up"
        )
    common.console.print("\n".join(lines), markup=False, soft_wrap=True)
