"""`kubeforge adopt`: takes over a running kubeadm or kubespray cluster, or hands it back."""

import contextlib
import tempfile
import urllib.parse
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from kubeforge import errors
from kubeforge.adoption import assessment, findings, inspection, record, rehearsal, steps
from kubeforge.cli import common, execution, init_from, upstream_options
from kubeforge.commands import plan as planning
from kubeforge.commands import up
from kubeforge.config import hardening
from kubeforge.inventory import load, model
from kubeforge.paths import expand_home
from kubeforge.rehearsal import report, runner
from kubeforge.state import local as states


def adopt(
    host: Annotated[
        str,
        typer.Argument(
            metavar="[USER@]HOST[:PORT]",
            help="With --plan, a control-plane machine. Without it, the inventory's machines are read.",
            show_default=False,
        ),
    ] = "",
    inventory: common.InventoryOption = None,
    plan: Annotated[
        bool, typer.Option("--plan", help="Read the cluster and write an inventory. Change nothing.")
    ] = False,
    undo: Annotated[bool, typer.Option("--undo", help="Restore the previous components.")] = False,
    finish: Annotated[bool, typer.Option("--finish", help="Make the adoption final, and run `up`.")] = False,
    key: Annotated[
        Path | None,
        typer.Option("--key", metavar="FILE", help="The SSH private key for HOST.", show_default=False),
    ] = None,
    output: Annotated[
        Path | None,
        typer.Option(
            "--output",
            "-o",
            metavar="FILE",
            help="The inventory that --plan writes.",
            show_default="inventory.yml, with HOST",
        ),
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Let --plan overwrite an existing file.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    accept_destructive: Annotated[
        bool,
        typer.Option(
            "--accept-destructive",
            help="Adopt even if the rehearsal finds destructive changes. --yes does not imply this.",
        ),
    ] = False,
    skip_rehearsal: Annotated[
        bool, typer.Option("--skip-rehearsal", help="Do not rehearse the adoption on a copy of the cluster.")
    ] = False,
    keep_upstream: Annotated[
        bool,
        typer.Option(
            "--keep-upstream",
            help="Let --plan write an inventory that keeps the cluster's version of upstream's binaries.",
        ),
    ] = False,
    upstream_path: upstream_options.PathOption = None,
) -> None:
    """Take over a running kubeadm or kubespray cluster in place. Pods keep running, and --undo hands the
    cluster back until you run --finish."""
    if plan + undo + finish > 1:
        raise errors.UsageError("use only one of --plan, --undo and --finish")
    if (
        ((host or output or force) and not plan)
        or (key and not host)
        or (host and inventory and inventory.paths)
    ):
        raise errors.UsageError(
            "HOST, --output and --force need --plan; --key needs HOST; HOST cannot be combined with -i",
            hint="start with: kubeforge adopt --plan USER@HOST",
        )
    output = output or (Path("inventory.yml") if host else None)
    if (keep_upstream and not output) or (upstream_path and not keep_upstream):
        raise errors.UsageError(
            "--keep-upstream needs --plan with HOST or --output; --upstream-path needs --keep-upstream",
            hint="start with: kubeforge adopt --plan --keep-upstream USER@HOST",
        )
    if plan or undo or finish:
        mode = "--plan" if plan else "--undo" if undo else "--finish"
        is_unused = {
            "--yes": yes and plan,
            "--accept-destructive": accept_destructive,
            "--skip-rehearsal": skip_rehearsal and not plan,
        }
        common.print_warnings(f"{name} has no effect with {mode}" for name in is_unused if is_unused[name])
    if plan:
        source = _parse_host(host, key) if host else common.open_cluster(inventory)[0]
        _show_adoption_plan(
            source,
            output,
            force=force,
            rehearse=not skip_rehearsal,
            upstream_path=upstream_options.path_setting(upstream_path, output)
            if keep_upstream and output
            else None,
        )
        return
    cluster_inventory, state = common.open_cluster(inventory)
    with common.working(cluster_inventory, state, "adopt") as active_session:
        saved_record = record.read(state)
        if not (undo or finish or (saved_record and saved_record.touched)):
            _begin_adoption(
                cluster_inventory,
                state,
                yes=yes,
                rehearse=not skip_rehearsal,
                accept_destructive=accept_destructive,
            )
            saved_record = record.read(state)
        if saved_record is None:
            raise errors.StateError(
                "this cluster has no open adoption: it was never started, undone or finished"
            )
        if finish and saved_record.direction == "adopt":
            _show_finish_plan(cluster_inventory, state, saved_record)
        if (undo or finish) and not yes:
            text = (
                "The previous components replace KubeForge's."
                if undo
                else "After this, --undo is impossible."
            )
            common.confirm(errors.UnconfirmedChange([text], hint="confirm with --yes"))
        with execution.context(state, active_session) as context:
            adoption = steps.Adoption(context, cluster_inventory, saved_record)
            if undo:
                adoption.undo()
                result = "The cluster runs its previous components again."
            elif finish:
                adoption.finish()
                context.reporter.note(
                    "The adoption is final. If the following stages fail, continue with: kubeforge up"
                )
                up.run(context, cluster_inventory)
                result = "From now on, change the cluster with: kubeforge up"
            else:
                adoption.convert_cluster()
                result = (
                    "The cluster runs KubeForge. Keep it with `adopt --finish`, or go back with "
                    "`adopt --undo`."
                )
    common.print_lines([result])


def _show_finish_plan(
    inventory: model.Inventory, state: states.ClusterState, progress: record.Record
) -> None:
    """Show the restarts, objects and firewall rules of the `up` at the end of `--finish`."""
    steps.require_all_machines_converted(inventory, progress)
    lines = findings.FindingLines()
    if not inventory.settings.hardening:
        settings = msgspec.structs.replace(inventory.settings, hardening=hardening.DEFAULT)
        inventory = msgspec.structs.replace(inventory, settings=settings)
        lines.add(
            f"turn on hardening: {hardening.DEFAULT}, so that new containers get a seccomp profile, and pods "
            "a limit on processes; to keep it off, set hardening: none"
        )
    with contextlib.closing(common.create_reporter()) as view:
        view.stage_started("plan")
        changes = planning.run(inventory, state, common.now(), view.step, after_adoption=True).plan
    if progress.proxy:
        lines.add("delete the DaemonSet kube-system/kube-proxy")
    for name, items in [
        *((machine.name, machine.items) for machine in changes.machines),
        ("", changes.cluster),
    ]:
        for item in items:
            if item.kind not in ("file", "certificate"):
                lines.add(item.text, name)
    common.print_lines(["", "--finish makes these changes:", *(f"  {line}" for line in lines.render()), ""])


def _parse_host(host: str, key: Path | None) -> model.Machine:
    try:
        url = urllib.parse.urlsplit(f"//{host}")
        name, port = url.hostname, url.port
        if not name or url.path or url.password:
            raise ValueError(host)
    except ValueError as error:
        raise errors.UsageError("write HOST like admin@192.0.2.1:22 or admin@[2001:db8::1]") from error
    variables = {
        "ansible_host": name,
        "ansible_user": url.username,
        "ansible_port": port,
        "ansible_ssh_private_key_file": key and str(expand_home(key).resolve()),
    }
    return model.Machine(
        name=name, address=name, groups=(), variables={k: v for k, v in variables.items() if v}
    )


def _inspect_cluster(
    source: model.Machine | model.Inventory,
    known_hosts: Path | None = None,
    *,
    compare: bool = True,
    upstream_path: str | None = None,
) -> assessment.Assessment:
    with contextlib.closing(common.create_reporter()) as view:
        view.stage_started("inspect")
        result = inspection.inspect_cluster(
            source, view.step, known_hosts, compare=compare, upstream_path=upstream_path
        )
    if result.notes:
        common.print_lines(
            ["", "What changes or has no counterpart:", *(f"  {line}" for line in result.notes), ""]
        )
    return result


def _raise_if_blocked(result: assessment.Assessment) -> None:
    if result.blockers:
        raise errors.MachineError(
            result.blockers, hint="the cluster cannot be adopted like this; nothing was changed"
        )


def _run_rehearsal(inventory: model.Inventory, hosts: Sequence[model.Machine], known_hosts: Path) -> bool:
    """Show the report of a rehearsal, and return whether it has destructive findings."""
    with contextlib.closing(common.create_reporter()) as view:
        view.stage_started("rehearse")
        try:
            result = runner.run(
                rehearsal.prepare_rehearsal(inventory, hosts, known_hosts), known_hosts, view.step
            )
        except (errors.MachineError, errors.DevError) as error:
            skip_hint = "to adopt without a rehearsal, pass --skip-rehearsal"
            error.hint = f"{error.hint}; or, {skip_hint}" if error.hint else skip_hint
            raise
    common.print_lines(["", *report.format_report(result), ""])
    return result.has_destructive_findings


def _show_adoption_plan(
    source: model.Machine | model.Inventory,
    output: Path | None,
    *,
    force: bool,
    rehearse: bool,
    upstream_path: str | None = None,
) -> None:
    if output:
        init_from.refuse_to_overwrite(output, force=force)
    with tempfile.TemporaryDirectory(prefix="kubeforge-adopt-") as directory:
        known_hosts = Path(directory, "known_hosts")
        result = _inspect_cluster(source, known_hosts, compare=output is None, upstream_path=upstream_path)
        common.print_lines(f"Risk: {risk}" for risk in result.risks)
        if output:
            init_from.save(output, result.inventory)
            common.print_lines([f"Wrote {output}."])
        if upstream_path == "":
            common.print_lines([upstream_options.CHECKSUM_HINT])
        _raise_if_blocked(result)
        condition, option = "", "" if rehearse else " --skip-rehearsal"
        if rehearse and not result.keeps_upstream:
            inventory = load.load(output, strict=False) if output else source
            assert isinstance(inventory, model.Inventory)  # With HOST, there is always an output.
            hosts = source.control_plane if isinstance(source, model.Inventory) else (source,)
            try:
                if _run_rehearsal(inventory, hosts, known_hosts):
                    condition = " once you have fixed or confirmed the destructive changes"
            except (errors.MachineError, errors.DevError) as error:
                # The exit code of --plan says only whether the cluster can be adopted.
                common.print_lines([f"Not rehearsed: {error.message}", f"hint: {error.hint}"])
    command = f"kubeforge adopt{f' -i {output}' if output else ''}{option}"
    common.print_lines([f"The cluster can be adopted{condition}. Run: {command}"])


def _begin_adoption(
    inventory: model.Inventory,
    state: states.ClusterState,
    *,
    yes: bool,
    rehearse: bool,
    accept_destructive: bool,
) -> None:
    if not state.is_new_cluster and not state.adoption_file.exists():
        raise errors.StateError(
            f"{state.root} already belongs to a KubeForge cluster",
            hint="change that cluster with kubeforge up, or give the adopted one another name",
        )
    result = _inspect_cluster(inventory, state.known_hosts)
    _raise_if_blocked(result)
    if (
        rehearse
        and not result.keeps_upstream
        and _run_rehearsal(inventory, inventory.control_plane, state.known_hosts)
        and not accept_destructive
    ):
        unconfirmed_error = errors.UnconfirmedChange(
            ["The adoption would make the destructive changes that the rehearsal lists above."],
            hint="nothing was changed; fix their causes, or confirm them with --accept-destructive",
        )
        if yes:
            raise unconfirmed_error
        common.confirm(unconfirmed_error)
    if not yes:
        description = (
            "KubeForge replaces the control plane, etcd, the kubelets and kube-proxy, one machine at a time."
        )
        common.confirm(errors.UnconfirmedChange([*result.risks, description], hint="confirm with --yes"))
    steps.begin_adoption(inventory, state, result.pki, common.now(), result.etcd_directories)
