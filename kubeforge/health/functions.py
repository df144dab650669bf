"""What users need of a cluster, and how to check it on a machine.

The checks are in the collection's `plugins/remote/`. They are sent with each request, so they do not depend
on the release that a machine runs. They run there because the admin host may reach only a load balancer.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec

from kubeforge import vault_values
from kubeforge.config import bgp
from kubeforge.converge import programs
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_MAX_SLOWDOWN = 5.0
_MAX_PROBLEM_LENGTH = 1000


class Function(NamedTuple):
    """Something that users need. `status` reports it if it `is_essential`; others may be off on purpose.

    A check with a `unit`, whose log explains its failure, runs on each machine that has a feature which names
    it, for `verify` and `status` alike. It `only_warns` if the cause may be outside the cluster, or past.
    If it is also essential, it only warns in `verify`.
    """

    description: str
    advice: str = ""
    is_essential: bool = False
    unit: str = ""
    only_warns: bool = False


FUNCTIONS = {
    "stored-data": Function(
        "stored Secrets and ConfigMaps can be read",
        "keep every key that has encrypted something; to stop encrypting, set `encryption_at_rest: none`",
        is_essential=True,
    ),
    "existing-tokens": Function(
        "service account tokens from before the change are accepted",
        "running pods use such tokens; add the new issuer, audience or key beside the old one "
        '(`service-account-issuer: "NEW,OLD"`), and remove the old one after pods have renewed their tokens',
    ),
    "new-tokens": Function("new service account tokens are accepted", is_essential=True),
    "kubelet-access": Function("the API server reaches the kubelet", is_essential=True),
    "logs-and-exec": Function("logs and exec work"),
    "api-to-pod": Function(
        "each API server reaches a pod, as webhook calls do",
        "control-plane machines must reach the pod network and cluster IPs",
    ),
    "pod-admission": Function("new pods are admitted"),
    "aggregated-apis": Function("aggregated APIs respond", unit="metrics-server"),
    "apis": Function("the stable APIs are served"),
    "node-ports": Function(
        "a NodePort answers on the nodes' addresses",
        "`nodePortAddresses` must include an address of each node, or 127.0.0.0/8 to serve none",
        is_essential=True,
    ),
    "controllers": Function("the controllers do their work"),
    "scheduling": Function("new pods are scheduled"),
    "pod-dns": Function("a new pod resolves names in the cluster"),
    "services": Function("all services do their job"),
    "api-address": Function("the API answers at its address", unit="haproxy"),
    "service-addresses": Function(
        "the addresses of LoadBalancer Services are announced", unit="kube-network-keepalived"
    ),
    "gateway": Function("the gateway answers", unit="gateway-haproxy"),
    "gateway-ports": Function("the admin host reaches the gateway"),
    "pod-traffic": Function("nodes carry pod traffic", unit="kube-network"),
    "external-names": Function(
        "external names still resolve", is_essential=True, unit="cluster-dns", only_warns=True
    ),
    "local-volumes": Function("the driver of local volumes is ready", unit="node-storage"),
    "csi-driver": Function("the CSI driver is ready"),
    "metrics-scraping": Function("metrics can be scraped", unit="metrics-relay"),
    "firewall": Function("the firewall rules are maintained", unit="kubeforge-firewall"),
    "backup-schedule": Function("backups are scheduled", unit="cluster-backup"),
    "notifications": Function("failures are checked for the webhook", unit="kubeforge-notifier"),
    "last-notification": Function("the webhook accepts messages", unit="kubeforge-notifier", only_warns=True),
    "last-backup": Function("no scheduled backup has failed", unit="cluster-backup", only_warns=True),
    "volume-backup-schedule": Function("volume backups are scheduled", unit="kubeforge-volume-backup"),
    "volume-store": Function("the control plane accepts volume backups", unit="kubeforge-volume-store"),
    "renewal-schedule": Function("certificate renewal is scheduled", unit="kubeforge-renewal"),
    "last-renewal": Function("no certificate renewal has failed", unit="kubeforge-renewal", only_warns=True),
    "bgp-sessions": Function("the BGP sessions are established", unit=bgp.UNIT, only_warns=True),
    "containerd-settings": Function(
        "containerd has the cluster's settings",
        "delete those settings from the drop-in file, and run `systemctl restart containerd`",
        unit="containerd",
    ),
    "graceful-shutdown": Function(
        "the kubelet delays a shutdown", "it needs D-Bus and systemd-logind", unit="kubelet"
    ),
}
"""By the names that `upgrade.skip_checks` accepts."""


class Probe(msgspec.Struct, frozen=True, kw_only=True):
    """Test pods that serve HTTP on `pod_port`, and a Service for one of them. `node_port` may be 0 for none.

    `pod_spec` is for a dry run. It also turns on the checks that only a comparison can judge.
    """

    namespace: str
    service: str
    cluster_ip: str
    node_port: int
    pods: tuple[str, ...]
    pod_port: int = 9376
    pod_spec: dict[str, Any] | None = None


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """What the checks may use: test pods, a service account `token` and the `node` to reach through the API.

    A failed check is repeated for `wait_seconds`. `functions_only` leaves out the services' own checks.
    `features` has the parameters of each check of a feature.
    """

    probe: Probe | None = None
    token: str = ""
    node: str = ""
    skip: tuple[str, ...] = ()
    wait_seconds: float = 0.0
    functions_only: bool = False
    features: dict[str, dict[str, Any]] = {}


def name_of(check: str) -> str:
    """Return the function that a check such as `apis:batch/v1` belongs to."""
    return check.partition(":")[0]


def describe_failure(check: str, problem: str) -> str:
    return f'the check "{FUNCTIONS[name_of(check)].description}" fails: {problem}'


def hint(check: str) -> str:
    """Say how to fix a failed check, and how to proceed if the change is deliberate."""
    name = name_of(check)
    skip_hint = f"if this is intended, add {name} to `upgrade.skip_checks`"
    return "; ".join(filter(None, (FUNCTIONS[name].advice, skip_hint)))


def run_on_machine(
    inventory: model.Inventory,
    machine: model.Machine,
    state: states.ClusterState,
    units: Sequence[str],
    request: Request,
) -> dict[str, Any]:
    """Return the report on a machine's units. The token travels on standard input, so `ps` does not show it.

    Raises: ssh.Unreachable.
    """
    request = msgspec.structs.replace(
        request, node=machine.name, skip=(*request.skip, *inventory.settings.upgrade.skip_checks)
    )
    params = {"address": machine.address, "units": units, "request": msgspec.to_builtins(request)}
    with programs.start(machine, state.known_hosts, ssh.SCRIPT_TIMEOUT_SECONDS) as process:
        report = process.call(("function_checks",), params)
    if report.get("failed"):
        raise ssh.Unreachable(machine.name, report["msg"].strip().rpartition("\n")[2], "check the machine")
    # A machine reports only on what it was asked about, and cannot stretch the deadlines of the others.
    services = {unit: service for unit, service in report["services"].items() if unit in units}
    for service in services.values():
        checks = service["functions"]
        service["functions"] = {check: checks[check] for check in checks if name_of(check) in FUNCTIONS}
    features = {
        name: vault_values.hide(problem)[:_MAX_PROBLEM_LENGTH]
        for name, problem in report["features"].items()
        if name in request.features
    }
    slowdown = min(max(report["slowdown"], 1.0), _MAX_SLOWDOWN)
    return report | {"services": services, "features": features, "slowdown": slowdown}
