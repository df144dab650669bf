"""Collects the files of a support bundle, as names and text.

An unavailable part of the cluster never raises an error, because that is when a bundle is needed.
"""

import contextlib
import importlib.metadata
import platform
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import yaml

import kubeforge
from control_plane.api import errors as api_errors
from control_plane.api import resources, yaml_merges
from control_plane.api.meta import Object
from control_plane.client import rest
from kubeforge import api_lists, api_session
from kubeforge.inventory import model
from kubeforge.pki import encryption
from kubeforge.remote_state import machines
from kubeforge.software.bundle import release
from kubeforge.ssh import client as ssh
from kubeforge.state import encryption as state_encryption
from kubeforge.state import local as states
from kubeforge.state import run_logs
from kubeforge.support import machine_files, redaction, safe_values

type File = tuple[str, str]
_API_SECONDS = 60.0
_MAX_RUN_LOGS = 20
_MAX_CONFIGURATION_CHARACTERS = 1 << 20
_PACKAGES = t"etcd-server containerd containerd.io runc haproxy keepalived nftables systemd"
_COMMANDS = {
    "system.txt": (
        t"uname -a; cat /etc/os-release /etc/kubeforge/machine.json; echo; uptime; free -m; df -h; df -i; "
        t"stat -fc %T /sys/fs/cgroup; dpkg-query -W {_PACKAGES}; systemctl --no-pager --failed"
    ),
    "network.txt": t"ip address; ip route; ip -6 route; cat /etc/resolv.conf; ss -ltnp; nft list chains",
    "kernel.log": t"journalctl --no-pager -q -k -n 500",
}
_UNIT_PROPERTIES = (
    "Id,LoadState,ActiveState,SubState,UnitFileState,Result,NRestarts,MainPID,ExecMainStatus,"
    "ActiveEnterTimestamp,MemoryCurrent,TasksCurrent"
)
#: containerd's own configuration has registry passwords, and is never read.
_CONFIGURATION = (
    t"/var/lib/kubelet/config.yaml /etc/kubernetes/kube-proxy.yaml /etc/kubernetes/kube-scheduler.yaml "
    t"/etc/haproxy/haproxy.cfg /etc/containerd/certs.d/*/hosts.toml /etc/sysctl.d/90-kubeforge.conf"
)


def known_secrets(inventory: model.Inventory, state: states.ClusterState) -> Iterator[str]:
    """Yield every secret value that we know, so that it can be removed wherever it appears."""
    yield from redaction.secret_values(_settings_as_builtins(inventory))
    yield from redaction.secret_values([machine.variables for machine in inventory.machines])
    value_filter = safe_values.Filter()
    _safe_inventory(inventory, value_filter)
    yield from redaction.withheld_secrets(value_filter)
    yield state_encryption.read_passphrase()
    for path in (state.bootstrap_token_file, state.pki_dir / encryption.KEY_PATH):
        with contextlib.suppress(FileNotFoundError):
            yield from (line.split()[0] for line in path.read_text().splitlines() if line.strip())


def _settings_as_builtins(inventory: model.Inventory) -> Any:
    return msgspec.to_builtins(inventory.settings, enc_hook=str)


def _safe_inventory(inventory: model.Inventory, value_filter: safe_values.Filter) -> dict[str, Any]:
    # Other variables of a machine are the user's own, and may hold anything.
    hosts = {
        machine.name: {
            "address": value_filter.filter_settings(machine.address, "address"),
            "groups": list(machine.groups),
            "user": machine.ssh_user,
            "kubelet": value_filter.filter_settings(machine.kubelet),
        }
        for machine in inventory.machines
    }
    return {"settings": value_filter.filter_settings(inventory.settings), "machines": hosts}


def collect_admin_host_files(inventory: model.Inventory, state: states.ClusterState) -> Iterator[File]:
    """Versions, the effective settings, and the logs of recent runs."""
    versions = {"kubeforge": kubeforge.__version__, "release": release.release_name()}
    versions |= {"python": platform.python_version(), "system": platform.platform()}
    versions |= {"ansible-core": importlib.metadata.version("ansible-core")}
    yield "versions.yaml", yaml.safe_dump(versions, sort_keys=False)
    yield "inventory.yaml", yaml.safe_dump(_safe_inventory(inventory, safe_values.Filter()), sort_keys=False)
    recent_logs = sorted((state.logs_dir / run_logs.HISTORY_DIRECTORY).glob("*.log"))[-_MAX_RUN_LOGS:]
    for path in (*sorted(state.logs_dir.glob("*.log")), *recent_logs):
        yield f"runs/{path.name}", path.read_text(errors="replace")


def collect_machine_files(
    host: model.Machine, state: states.ClusterState, units: Sequence[str], lines: int
) -> list[File]:
    """A machine's system information, configuration, and the last `lines` of each unit's journal."""
    commands = _COMMANDS | {
        # `systemctl status` would show command lines.
        "unit-states.txt": t"systemctl --no-pager show --property={_UNIT_PROPERTIES} {units}",
        "units.txt": t"systemctl cat {units} 2>/dev/null",
        "configuration.txt": t"tail -v -n +1 {_CONFIGURATION} 2>/dev/null",
    }
    for unit in units:
        commands[f"{unit}.log"] = t"journalctl --no-pager -q -o short-iso-precise -n {lines} -u {unit}"
    files = []
    value_filter = safe_values.Filter()
    filters = {
        "units.txt": machine_files.redact_units,
        "configuration.txt": machine_files.redact_config_files,
    }
    try:
        with ssh.connect(host, state.known_hosts) as client:
            for name, command in commands.items():
                if text := machines.as_root(client, host, t"exec 2>&1; {command}; true"):
                    if name in filters and len(text) > _MAX_CONFIGURATION_CHARACTERS:
                        files.append(
                            (f"machines/{host.name}/{name}", "This is left out, because it is too large.\n")
                        )
                        continue
                    filtered_text = filters[name](text, value_filter) if name in filters else text
                    files.append((f"machines/{host.name}/{name}", filtered_text))
    except ssh.Unreachable as error:
        files.append((f"machines/{host.name}/unavailable.txt", f"{error}\n"))
    # The machine's files can have secrets that the inventory does not.
    scrubber = redaction.Scrubber(redaction.withheld_secrets(value_filter))
    return [(name, scrubber(text)) for name, text in files]


def collect_cluster_files(state: states.ClusterState) -> list[File]:
    """The API server's health checks, Nodes, the status of pods that are not Ready, and warning Events."""
    files: list[File] = []

    async def collect_from_api(api: rest.Client) -> None:
        try:
            checks = (await api.raw("GET", "/readyz", params={"verbose": "1"})).decode(errors="replace")
        except api_errors.StatusError as error:
            checks = error.message
        files.append(("cluster/readyz.txt", checks))
        nodes = (await api.list(resources.NODES)).items
        files.append(("cluster/nodes.yaml", _dump_fields(nodes, ("spec", "status"))))
        pods = await api_lists.pods(
            api, where=lambda pod: not _is_pod_ready(pod), field_selector="status.phase!=Succeeded"
        )
        not_ready = [_without_termination_messages(pod) for pod in pods]
        files.append(("cluster/pods-not-ready.yaml", _dump_fields(not_ready, ("status",))))
        events = (await api.list(resources.EVENTS, field_selector="type=Warning")).items
        fields = ("involvedObject", "reason", "message", "count", "lastTimestamp")
        files.append(("cluster/warning-events.yaml", _dump_fields(events, fields)))

    try:
        api_session.run(state, collect_from_api, patience=api_session.Patience.BRIEF, timeout=_API_SECONDS)
    except api_session.ApiError as error:
        files.append(("cluster/unavailable.txt", f"{error.reason}\n"))
    return files


def _is_pod_ready(pod: Object) -> bool:
    conditions = (pod.get("status") or {}).get("conditions") or ()
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)


def _without_termination_messages(value: Any) -> Any:
    """Removes the termination messages from a pod, because they are its containers' own output."""
    if isinstance(value, list):
        return [_without_termination_messages(item) for item in value]
    if not isinstance(value, dict):
        return value
    if "exitCode" in value and value.get("message") and value.get("reason") != "StartError":
        return {**value, "message": redaction.MASK}
    return {key: _without_termination_messages(child) for key, child in value.items()}


def _dump_fields(objects: Sequence[Object], fields: Sequence[str]) -> str:
    """Dump selected fields as YAML. Annotations are omitted, because kubectl copies objects into them."""
    trimmed_objects = [
        {key: obj["metadata"][key] for key in ("namespace", "name", "labels") if key in obj["metadata"]}
        | {field: obj[field] for field in fields if field in obj}
        for obj in objects
    ]
    # Folding a long line could separate a credential from the name by which the scrubber finds it.
    return yaml.dump(trimmed_objects, Dumper=yaml_merges.SafeDumper, sort_keys=False, width=1 << 30)
