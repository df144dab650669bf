"""Stops a whole cluster and starts it again, without evicting pods.

The controllers stop first and start last, so they never see a node that is down. They are also disabled
meanwhile, because machines boot in any order.
"""

import functools
from collections.abc import Callable, Mapping, Sequence

from kubeforge import api_session, errors, fan_out, waiting
from kubeforge.config import runtimes
from kubeforge.inventory import model
from kubeforge.objects import builtin_objects
from kubeforge.rollout import rollout
from kubeforge.ssh import client as ssh
from kubeforge.ssh import shell
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
NODES_DEADLINE = 180.0
_STOP_PODS = t"/opt/kubeforge/venv/bin/python3 -I -m control_plane.node.kubelet.stop_pods"
_STOP_SECONDS = 1500.0
"""Enough for two rounds of containers with the longest grace period."""


def _controller_units(inventory: model.Inventory) -> list[str]:
    cloud = ["cloud-controller-manager"] if inventory.cloud_provider else []
    return ["kube-controller-manager", "kube-scheduler", *cloud]


def _run_on_machines(
    state: states.ClusterState,
    machines: Sequence[model.Machine],
    step: str,
    script: shell.Script,
    progress: Progress,
) -> list[str]:
    """Run a script on all machines at once, and return an error for each one on which it failed."""

    def run_on_machine(machine: model.Machine) -> str:
        progress(machine.name, step)
        try:
            with ssh.connect(machine, state.known_hosts) as client:
                ssh.run_as_root(client, machine, script, timeout=_STOP_SECONDS)
        except ssh.Unreachable as error:
            return str(error)
        return ""

    return list(filter(None, fan_out.run(run_on_machine, machines)))


def stop(
    inventory: model.Inventory, state: states.ClusterState, progress: Progress, *, force: bool
) -> list[str]:
    """Stop the controllers, the pods and then the datastore. Return the errors that `force` has skipped.

    Raises: errors.MachineError.
    """
    endpoint = inventory.settings.container_runtime.endpoint or runtimes.CONTAINERD
    # A runtime that is already down has no pods to stop.
    pods = t"[ ! -S {endpoint.removeprefix('unix://')} ] || {_STOP_PODS} {endpoint}"
    skipped_machines: list[str] = []
    for machines, step, script in (
        (inventory.machines, "checking the connection", t"true"),
        (
            inventory.control_plane,
            "stopping the controllers",
            t"systemctl disable --now {_controller_units(inventory)}",
        ),
        (inventory.cluster, "stopping the pods", t"systemctl stop kubelet && {{ {pods}; }}"),
        (inventory.control_plane, "stopping the API server", t"systemctl stop kube-apiserver"),
        (inventory.etcd, "stopping etcd", t"systemctl stop etcd"),
        # The sync of uutils flushes nothing if one of its paths is missing, such as a link's target.
        (
            inventory.machines,
            "flushing the disks",
            t'for path in /var/lib/*; do sync --file-system "$path"; done 2>/dev/null; true',
        ),
    ):
        skipped_machines += _run_on_machines(state, machines, step, script, progress)
        if skipped_machines and not force:
            hint = "fix that and run this again, skip these machines with --force, or run: kubeforge start"
            raise errors.MachineError(skipped_machines, hint=hint)
    return list(dict.fromkeys(skipped_machines))


def start(
    inventory: model.Inventory, state: states.ClusterState, progress: Progress, *, force: bool
) -> list[str]:
    """Start the cluster, and its controllers once all nodes are back. Return what `force` has skipped.

    Raises: errors.MachineError, errors.VerifyError.
    """
    skipped_machines: list[str] = []

    def skip_or_raise(problems: list[str]) -> None:
        skipped_machines.extend(problems)
        if skipped_machines and not force:
            hint = (
                "the controllers are still stopped, so no pod is evicted; bring these machines back and run "
                "this again, or pass --force to have their pods rescheduled"
            )
            raise errors.MachineError(skipped_machines, hint=hint)

    skip_or_raise(
        _run_on_machines(state, inventory.etcd, "starting etcd", t"systemctl start --no-block etcd", progress)
    )
    script = t"systemctl start --no-block kube-apiserver"
    skip_or_raise(
        _run_on_machines(state, inventory.control_plane, "starting the API server", script, progress)
    )
    progress("", "waiting for the API")
    _wait_for_api(state)
    # Nodes still show the status from before the shutdown. A kubelet that starts reports a new one.
    stale_heartbeats = rollout.read_health(state).heartbeats
    waiting.sleep_sync(1.0)  # Heartbeats have whole seconds, and a kubelet can restart within one.
    script = t"systemctl restart --no-block kubelet"
    skip_or_raise(_run_on_machines(state, inventory.cluster, "starting the kubelet", script, progress))
    skip_or_raise(_wait_for_nodes(inventory, state, stale_heartbeats, progress))
    script = t"systemctl enable --now {_controller_units(inventory)}"
    skip_or_raise(
        _run_on_machines(state, inventory.control_plane, "starting the controllers", script, progress)
    )
    return list(dict.fromkeys(skipped_machines))


def _wait_for_api(state: states.ClusterState) -> None:
    api_session.run(
        state,
        lambda api: api_session.wait_for_api_ready(api, builtin_objects.API_DEADLINE),
        hint="see: kubeforge status; if certificates have expired meanwhile, run: kubeforge up",
    )


def _wait_for_nodes(
    inventory: model.Inventory,
    state: states.ClusterState,
    stale_heartbeats: Mapping[str, str],
    progress: Progress,
) -> list[str]:
    """Wait until every node has reported again, and describe those that have not.

    They need not be Ready, because a CNI plugin's pods may wait for the controllers.
    """
    timeout = waiting.ProgressTimeout(NODES_DEADLINE, rollout.POLL, report=functools.partial(progress, ""))
    while True:
        heartbeats = rollout.read_health(state).heartbeats
        missing_nodes = [
            node.name
            for node in inventory.cluster
            if heartbeats.get(node.name) in (None, stale_heartbeats.get(node.name))
        ]
        if not missing_nodes:
            return []
        try:
            timeout.sleep_sync(f"waiting for {len(missing_nodes)} nodes", state=len(missing_nodes))
        except waiting.TimedOut:
            return [f"{name}: its kubelet has not reported" for name in missing_nodes]
