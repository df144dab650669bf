"""A cluster as its administrator sees it: the `kubeforge` command, kubectl and power switches.

Source: the user's guide in docs/operate.md; `kubeforge.providers.interface` for the switches.
"""

import atexit
import functools
import ipaddress
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

from kubeforge.config import families
from kubeforge.providers import interface, provider_for
from kubeforge.providers.local import network as local_network
from kubeforge.providers.local import podman_containers
from tests.support import egress
from tests.support.waiting import poll_interval

REPOSITORY = Path(__file__).resolve().parents[2]
IMAGE = "localhost/kubeforge/busybox:1"
POLL = 0.2
ROLLOUT_SECONDS = 1800
"""The deadline of a command that may build a machine image, or roll a change out to every machine."""

type Object = dict[str, Any]


class CommandFailed(AssertionError):
    """A command did not exit as expected. The exception has its output."""

    def __init__(self, result: subprocess.CompletedProcess[str]) -> None:
        command = " ".join(str(part) for part in result.args)
        super().__init__(
            f"{command}: exit code {result.returncode}\n{result.stdout[-6000:]}{result.stderr[-6000:]}"
        )
        self.done = result


def eventually[Answer](
    poll: Callable[[], Answer], accept: Callable[[Answer], bool] = bool, *, seconds: float = 60, what: str
) -> Answer:
    """Retries until the deadline, and returns the first acceptable result."""
    start_time = time.monotonic()
    while True:
        value = poll()
        if accept(value):
            return value
        if time.monotonic() > start_time + seconds:
            raise AssertionError(f"{what}: not within {seconds:.0f} s; last seen: {value!r}")
        time.sleep(poll_interval(start_time, POLL, 2.0))


def run(
    *command: str | Path,
    seconds: float = 60,
    expect: int | None = 0,
    text: str | None = None,
    environment: Mapping[str, str] | None = None,
) -> subprocess.CompletedProcess[str]:
    result = subprocess.run(
        [str(part) for part in command],
        input=text,
        stdin=subprocess.DEVNULL if text is None else None,
        capture_output=True,
        text=True,
        timeout=seconds,
        check=False,
        env={**os.environ, **(environment or {})},
    )
    if expect is not None and result.returncode != expect:
        raise CommandFailed(result)
    return result


def kubeforge_command() -> list[str]:
    return [sys.executable, "-m", "kubeforge"]


@functools.cache
def kubectl_path() -> str:
    executable = shutil.which("kubectl", path=f"{REPOSITORY / '.cache/bin'}:{os.environ.get('PATH', '')}")
    assert executable, "kubectl is not there: make .cache/bin/kubectl"
    return executable


ON_THIS_DISK: Object = {
    "image_gc_high_threshold_percent": 100,
    "eviction_hard": dict.fromkeys(
        ("nodefs.available", "nodefs.inodesFree", "imagefs.available", "imagefs.inodesFree"), "0%"
    ),
}
"""What `provider: local` sets for kubelets, for its machines when others use them: how full this computer's
disk is says nothing of them."""
CHEAP_LOGINS: Object = {"ansible_ssh_common_args": "-o KexAlgorithms=curve25519-sha256"}
"""Variables of an inventory. A run has hundreds of logins, and Debian 12's own choice is slow to compute."""


class Cluster:
    """``folder`` holds the inventory and the state beside it.

    Local machines reach nothing outside this computer. With ``mirror`` they reach the package mirror.
    """

    def __init__(self, folder: Path, name: str, inventory: Object, *, mirror: bool = False) -> None:
        self.name = name
        self.inventory = folder / f"{name}.yml"
        self.inventory.write_text(yaml.safe_dump(inventory, sort_keys=False))
        self.state = folder / ".kubeforge" / name
        self.kubeconfig = self.state / "admin.conf"
        self.settings: Object = inventory["all"]["vars"]["kubeforge"]
        groups = inventory["all"].get("children", {}).values()
        self.addresses: dict[str, str] = {
            host: values["ansible_host"] for group in groups for host, values in group["hosts"].items()
        }
        if self.settings.get("provider") == "local":
            egress.restrict_inventory(self.settings, mirror=mirror)
            atexit.register(egress.remove_egress_rules, name)

    # -- the command line

    def kubeforge(
        self, verb: str, *options: str, seconds: float = 120, expect: int | None = 0
    ) -> subprocess.CompletedProcess[str]:
        return run(
            *kubeforge_command(),
            *verb.split(),
            "-i",
            self.inventory,
            *options,
            seconds=seconds,
            expect=expect,
            environment={"COLUMNS": "200"},
        )

    def up(self, *flags: str) -> str:
        return self.kubeforge("up", *flags, seconds=ROLLOUT_SECONDS).stdout

    def changes(self, summary: str) -> dict[str, int]:
        """How many changes the summary of an `up` reports for each machine."""
        rows = dict(re.findall(r"^(\S+) .*?(\d+) *$", summary, re.MULTILINE))
        return {machine: int(rows[machine]) for machine in self.addresses}

    def start_up_in_background(self) -> subprocess.Popen[str]:
        """Like ``up``, but returns while it is running, so that tests can interrupt it."""
        return subprocess.Popen(
            [*kubeforge_command(), "up", "-v", "-i", str(self.inventory)],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            # A shell that runs the tests in the background has them ignore Ctrl-C.
            preexec_fn=functools.partial(signal.signal, signal.SIGINT, signal.SIG_DFL),
        )

    def down(self) -> None:
        self.kubeforge("down", "--yes", seconds=300)

    def on(self, machine: str, *command: str, seconds: float = 60, expect: int | None = 0) -> str:
        """What a command prints on a machine."""
        return self.kubeforge("ssh", machine, *command, seconds=seconds, expect=expect).stdout

    def etcdctl(self, machine: str, command: str, expect: int | None = 0) -> str:
        """The output of etcdctl on a machine, using the health check certificate."""
        keys = "/etc/kubernetes/pki/etcd"
        pair = f"--cert={keys}/healthcheck-client.crt --key={keys}/healthcheck-client.key"
        client = f"ETCDCTL_API=3 etcdctl --endpoints=https://127.0.0.1:2379 --cacert={keys}/ca.crt {pair}"
        return self.on(machine, f"{client} {command}", expect=expect)

    # -- the API

    def try_kubectl(
        self, *options: str, text: str | None = None, seconds: float = 60, expect: int | None = None
    ) -> subprocess.CompletedProcess[str]:
        return run(
            kubectl_path(),
            *options,
            text=text,
            seconds=seconds,
            expect=expect,
            environment={"KUBECONFIG": str(self.kubeconfig)},
        )

    def kubectl(self, *options: str, text: str | None = None, seconds: float = 60) -> str:
        return self.try_kubectl(*options, text=text, seconds=seconds, expect=0).stdout

    def apply(self, *objects: Object, namespace: str) -> None:
        self.kubectl("-n", namespace, "apply", "-f", "-", text="\n".join(map(json.dumps, objects)))

    def get(self, *arguments: str, namespace: str = "") -> Object:
        scope = ["-n", namespace] if namespace else []
        value: Object = json.loads(self.kubectl(*scope, "get", *arguments, "-o", "json"))
        return value

    def lease_holder(self, lease: str) -> str:
        """The machine that holds a lease of kube-system, empty for none."""
        lease_object = self.get("lease", lease, namespace="kube-system")
        return str(lease_object["spec"].get("holderIdentity") or "").partition("_")[0]

    def wait(self, *arguments: str, condition: str, namespace: str = "", seconds: int = 60) -> None:
        scope = ["-n", namespace] if namespace else []
        self.kubectl(
            *scope, "wait", *arguments, f"--for={condition}", f"--timeout={seconds}s", seconds=seconds + 10
        )

    @property
    def client_settings(self) -> Object:
        """Server, CA and the administrator's credentials, as the kubeconfig has them (base64)."""
        config = yaml.safe_load(self.kubeconfig.read_text())
        return {**config["clusters"][0]["cluster"], **config["users"][0]["user"]}

    # -- power

    @property
    def is_dual_stack(self) -> bool:
        """Whether pods and Services are dual-stack."""
        return "," in self.settings.get("pod_cidr", "")

    @functools.cached_property
    def _provider(self) -> interface.Provider:
        network = families.parse(self.settings["local"]["network"])
        provider = provider_for(
            interface.ProvisionSettings(
                cluster_name=self.name,
                state_dir=self.state,
                provider="local",
                local=interface.LocalSettings(
                    network=str(network.first),
                    network_second=str(
                        families.secondary_machine_network(network, is_dual=self.is_dual_stack) or ""
                    ),
                ),
            )
        )
        assert provider is not None
        return provider

    def init_pid(self, machine: str) -> int:
        """The host PID of the machine's init process."""
        name = podman_containers.container_name(self.name, machine)
        return int(run("podman", "inspect", "--format", "{{.State.Pid}}", name).stdout)

    def power_off(self, machine: str) -> None:
        self._provider.power_off(machine)

    def power_on(self, machine: str) -> None:
        self._provider.power_on(machine)

    def destroy_machine(self, machine: str) -> None:
        """Destroys the machine and its disk."""
        self.power_off(machine)
        run("podman", "rm", "--force", "--volumes", podman_containers.container_name(self.name, machine))


def copy_inventory(inventory: str, *, name: str, network: str) -> Object:
    """An inventory of the repository under another name, on another /24 network."""
    text = (REPOSITORY / "inventories" / inventory).read_text()
    shipped = yaml.safe_load(text)["all"]["vars"]["kubeforge"]["local"]["network"]
    content: Object = yaml.safe_load(text.replace(_network_prefix(shipped), _network_prefix(network)))
    content["all"]["vars"]["kubeforge"]["name"] = name
    return apply_e2e_overrides(content)


def free_network_prefix() -> str:
    """The first three octets of a private /24 network to which this computer has no route."""
    routes = json.loads(run("ip", "-json", "route").stdout)
    for block in ("10.84", "172.29", "192.168"):
        for prefix in (f"{block}.{octet}" for octet in range(200, 250)):
            subnet = ipaddress.ip_network(f"{prefix}.0/24")
            if not any(local_network.route_overlaps_subnet(route, subnet) for route in routes):
                return prefix
    raise AssertionError("this computer has routes to all candidate networks")


def apply_e2e_overrides(inventory: Object) -> Object:
    """Makes local machines run the release E2E_RELEASE from the image E2E_IMAGE, if those are set."""
    inventory["all"]["vars"] |= CHEAP_LOGINS
    for key in ("release", "image"):
        if override := os.environ.get(f"E2E_{key.upper()}"):
            inventory["all"]["vars"]["kubeforge"]["local"][key] = override
    return inventory


def _network_prefix(network: str) -> str:
    return network.rpartition(".")[0] + "."


# -- objects


def container(*command: str, **fields: Any) -> Object:
    return {"name": "main", "image": IMAGE, "command": list(command), **fields}


def pod(name: str, *containers: Object, labels: Mapping[str, str] | None = None, **spec: Any) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": dict(labels or {})},
        "spec": {"terminationGracePeriodSeconds": 0, "containers": list(containers), **spec},
    }


def idle_pod(name: str, **spec: Any) -> Object:
    return pod(name, container("sleep", "infinity"), **spec)


def workload(kind: str, name: str, template_spec: Object, **spec: Any) -> Object:
    """A Deployment, StatefulSet or DaemonSet whose pods carry the label app=name."""
    return {
        "apiVersion": "apps/v1",
        "kind": kind,
        "metadata": {"name": name},
        "spec": {
            "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}}, "spec": template_spec},
            **spec,
        },
    }


def web_server(**fields: Any) -> Object:
    """Answers every HTTP request with its pod's name."""
    return container(
        "nettool",
        "hostname-server",
        "9376",
        ports=[{"containerPort": 9376, "name": "http"}],
        readinessProbe={"httpGet": {"path": "/", "port": "http"}, "periodSeconds": 1},
        **fields,
    )


def web_deployment(name: str, replicas: int, **template: Any) -> Object:
    spec = {"terminationGracePeriodSeconds": 1, "containers": [web_server()], **template}
    return workload("Deployment", name, spec, replicas=replicas)


def service(name: str, **spec: Any) -> Object:
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 9376}], **spec},
    }


def names(items: Sequence[Object]) -> list[str]:
    return [item["metadata"]["name"] for item in items]
