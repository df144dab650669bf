"""`kubeforge dev`: starts a local Kubernetes API for development and tests."""

import itertools
import json
import os
import shlex
import signal
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import typer

from kubeforge import errors
from kubeforge.cli import help
from kubeforge.cli import output as printing
from kubeforge.cli.error_reporting import console, stderr
from kubeforge.dev import background, launch
from kubeforge.dev.check import model
lazy from kubeforge.dev.check import reports, run
lazy from kubeforge.objects.gateway_api import crds
lazy from kubeforge.testing import assets

CONTEXT = help.DEV_CONTEXT
_NOT_FOUND = 127
_COMMAND = "a COMMAND"
#: The options that start no cluster for the user, with the others that they use.
_ONLY_WITH = {"--stop": ("--port",), "--check": ("--output", "--flag", _COMMAND), "--assets": ()}
_REPLACES = {"--nodes-file": ("--nodes", "--node-capacity", "--node-labels", "--node-taints", "--node-zones")}
#: Ignoring one of these would skip an action, or change the result of --check.
_NOT_WITH = {
    "--stop": ("--check", "--assets", _COMMAND),
    "--check": ("--assets", "--apply", "--restore"),
    "--assets": (_COMMAND,),
}
_Texts = list[str] | None
_Paths = list[Path] | None


def dev(
    command: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[-- COMMAND]...",
            help="Run this command with KUBECONFIG set, and exit with its exit code.",
        ),
    ] = None,
    nodes: Annotated[int, typer.Option(metavar="N", help="How many nodes to simulate, at most 1000.")] = 1,
    node_capacity: Annotated[
        str,
        typer.Option(
            metavar="RESOURCES", help="Each node's capacity, such as cpu=8,memory=32Gi,example.com/gpu=1."
        ),
    ] = "",
    node_labels: Annotated[
        str, typer.Option(metavar="LABELS", help="Each node's labels, such as a=b,c=d.")
    ] = "",
    node_taints: Annotated[
        str, typer.Option(metavar="TAINTS", help="Each node's taints, such as key=value:NoSchedule.")
    ] = "",
    node_zones: Annotated[
        str, typer.Option(metavar="ZONES", help="Zones to spread the nodes across, such as a,b,c.")
    ] = "",
    nodes_file: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="A YAML file of node pools, instead of the options above."),
    ] = None,
    pods: Annotated[
        _Texts,
        typer.Option(
            metavar="RULE", help="How pods behave, such as ready=2s or app=job:run=5s,exit=1. Repeatable."
        ),
    ] = None,
    stages: Annotated[_Paths, typer.Option(metavar="FILE", help="kwok's Stages. Repeatable.")] = None,
    service: Annotated[
        _Texts,
        typer.Option(
            metavar="NAMESPACE/NAME=PORT",
            help="Route a Service, such as a webhook's, to a local port. Repeatable.",
        ),
    ] = None,
    user: Annotated[
        _Texts,
        typer.Option(
            metavar="NAME=ROLE[@NAMESPACE]",
            help=("Write users/NAME.conf next to the admin kubeconfig, bound to a ClusterRole. Repeatable."),
        ),
    ] = None,
    apply: Annotated[
        _Paths, typer.Option(metavar="PATH", help="Manifests to apply at start. Repeatable.")
    ] = None,
    restore: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="Start from a --snapshot file, a cluster backup or an etcd snapshot."
        ),
    ] = None,
    snapshot: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Save all objects to this file on exit.")
    ] = None,
    data: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR", help="Keep the cluster's data in this directory. By default it is deleted on exit."
        ),
    ] = None,
    port: Annotated[
        int, typer.Option("--port", metavar="PORT", help="The API server's port. 0 picks a free one.")
    ] = 0,
    stay: Annotated[
        bool, typer.Option("--background", help="Return once the cluster is ready, and leave it running.")
    ] = False,
    stop: Annotated[
        bool, typer.Option("--stop", help="Stop a background cluster. Select one of several with --port.")
    ] = False,
    check: Annotated[
        _Paths,
        typer.Option(
            metavar="PATH...",
            help=(
                "Validate these manifest files or directories and exit: 0 if they are valid, otherwise 11."
            ),
        ),
    ] = None,
    output: Annotated[
        model.Format,
        typer.Option("--output", "-o", help="The output format of --check. --background accepts json."),
    ] = model.Format.TEXT,
    assets: Annotated[
        bool,
        typer.Option(
            "--assets", help="Print the directory for KUBEBUILDER_ASSETS, for Go's envtest, and exit."
        ),
    ] = False,
    flag: Annotated[
        _Texts,
        typer.Option(
            metavar="FLAG",
            help="Pass a flag to a component, such as kube-apiserver-arg=event-ttl=10m. Repeatable.",
            show_default=False,
        ),
    ] = None,
    faults: Annotated[
        str,
        typer.Option(
            metavar="RULES", help="Inject faults into requests: a file, or {rules: [{refuse: 429}]}."
        ),
    ] = "",
) -> int:
    """Start a Kubernetes API on this computer, with controllers, a scheduler and simulated nodes."""
    given = {
        "--stop": stop,
        "--check": check,
        "--assets": assets,
        "--nodes-file": nodes_file,
        "--nodes": nodes != 1,
        "--node-capacity": node_capacity,
        "--node-labels": node_labels,
        "--node-taints": node_taints,
        "--node-zones": node_zones,
        "--pods": pods,
        "--stages": stages,
        "--service": service,
        "--user": user,
        "--apply": apply,
        "--restore": restore,
        "--snapshot": snapshot,
        "--faults": faults,
        "--data": data,
        "--port": port,
        "--background": stay,
        "--output": output != model.Format.TEXT,
        "--flag": flag,
        _COMMAND: command,
    }
    _check_combinations([name for name, value in given.items() if value])
    component_flags = [f"--{text.removeprefix('--')}" for text in flag or ()]
    if stop:
        return _stop_background_cluster(port)
    if check:
        return _check_manifests([*check, *map(Path, command or ())], output, component_flags)
    if assets:
        return _print_test_assets_path()
    flag_values: tuple[tuple[str, Iterable[object]], ...] = (
        ("node-capacity", filter(None, [node_capacity])),
        ("node-labels", filter(None, [node_labels])),
        ("register-with-taints", filter(None, [node_taints])),
        ("node-zones", filter(None, [node_zones])),
        ("nodes-file", filter(None, [nodes_file])),
        ("pods", pods or ()),
        ("stages", stages or ()),
        ("service", service or ()),
        ("user", user or ()),
        ("apply", apply or ()),
        ("restore-from", filter(None, [restore])),
        ("save-to", [snapshot.absolute()] if snapshot is not None else []),
    )
    options = launch.Options(
        nodes=nodes,
        port=port,
        data=data,
        faults=faults,
        arguments=(
            *(f"--{name}={value}" for name, values in flag_values for value in values),
            *component_flags,
        ),
    )
    if stay:
        if command:
            raise typer.BadParameter("--background cannot be combined with a COMMAND")
        return _start_background_cluster(options, output)
    # Treat SIGTERM like Ctrl-C from here on, so that the cluster shuts down cleanly.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with launch.start(options) as running_cluster:
        command = command[1:] if command and command[0] == "--" else command
        if command:
            return _run_user_command(command, running_cluster.kubeconfig)
        try:
            _print_access(running_cluster.server, str(running_cluster.kubeconfig))
            console.print(f"Press Ctrl-C to stop it and {'keep' if data else 'delete'} its data.")
            running_cluster.wait()
        except KeyboardInterrupt:
            return 0
    # A crash would have raised an error on leaving the block.
    raise errors.DevError("the cluster was stopped by another process")


def _check_combinations(given: list[str]) -> None:
    """Warn about options that have no effect. Raises: typer.BadParameter if two options conflict."""
    pairs = list(itertools.permutations(given, 2))
    for option, other in pairs:
        if other in _NOT_WITH.get(option, ()):
            hint = "; list those manifests after --check too" if other == "--apply" else ""
            raise typer.BadParameter(f"{option} cannot be combined with {other}{hint}")
    reasons = {
        other: f"with {option}"
        for option, other in pairs
        if other in _REPLACES.get(option, ()) or (option in _ONLY_WITH and other not in _ONLY_WITH[option])
    }
    if "--output" in given and {"--check", "--background"}.isdisjoint(given):
        reasons["--output"] = "without --check or --background"
    for option, reason in reasons.items():
        stderr.print(f"warning: {option} has no effect {reason}", markup=False, soft_wrap=True)


def _check_manifests(paths: list[Path], report_format: model.Format, flags: list[str]) -> int:
    misplaced_option = next((str(path) for path in paths if str(path).startswith("--")), "")
    if misplaced_option:
        raise typer.BadParameter(f"{misplaced_option} must come before --check")
    report = run.check(paths, flags, crds.build_crds())
    printing.echo(reports.write(report, report_format), nl=False)
    return run.FINDINGS_EXIT_CODE if report.error_count else 0


def _print_test_assets_path() -> int:
    printing.echo(assets.create_envtest_assets())
    return 0


def _print_access(server: str, kubeconfig: str) -> None:
    console.print(f"Kubernetes at {server}", soft_wrap=True)
    console.print(f"    export KUBECONFIG={shlex.quote(kubeconfig)}", soft_wrap=True)


def _run_user_command(command: list[str], kubeconfig: Path) -> int:
    """Run the user's command and return its exit code. The command handles Ctrl-C itself."""
    environment = {**os.environ, "KUBECONFIG": str(kubeconfig)}
    old_handler = signal.getsignal(signal.SIGINT)
    try:
        process = subprocess.Popen(command, env=environment)
    except OSError as error:
        stderr.print(f"error: {command[0]}: {error.strerror}", markup=False, soft_wrap=True)
        return _NOT_FOUND
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda *_: process.terminate())
    try:
        code = process.wait()
    finally:
        signal.signal(signal.SIGINT, old_handler)
    return code if code >= 0 else 128 - code


def _start_background_cluster(options: launch.Options, output: model.Format) -> int:
    if output not in (model.Format.TEXT, model.Format.JSON):
        raise typer.BadParameter(f"--background prints text or json, not {output}")
    cluster = background.start(options, background.default_clusters_dir())
    ready = cluster.ready
    if output == model.Format.JSON:
        access = {
            "server": ready.server,
            "port": cluster.port,
            "kubeconfig": ready.kubeconfig,
            "pid": ready.pid,
        }
        printing.echo(json.dumps(access))
    else:
        _print_access(ready.server, ready.kubeconfig)
        console.print("Stop it with: kubeforge dev --stop", soft_wrap=True)
    return 0


def _stop_background_cluster(port: int) -> int:
    clusters = list(background.running_clusters(background.default_clusters_dir()))
    matching_clusters = [instance for instance in clusters if port in (0, instance.port)]
    if not matching_clusters:
        port_suffix = f" on port {port}" if port else ""
        raise errors.DevError(f"no cluster is running in the background{port_suffix}")
    if len(matching_clusters) > 1:
        ports = ", ".join(str(instance.port) for instance in matching_clusters)
        raise errors.DevError(
            f"several clusters are running in the background, on ports {ports}", hint="select one with --port"
        )
    background.stop(matching_clusters[0])
    return 0
