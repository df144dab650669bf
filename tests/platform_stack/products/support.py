"""What the products' checks share: objects that pass restricted Pod Security, and waiting for operators."""

import json
import socket
import subprocess
from collections.abc import Mapping
from typing import Any

from tests.e2e.cluster import Object, eventually, web_server, workload
from tests.platform_stack.stack import Stack

SECONDS = 300
"""The deadline of one step. All products share a small computer."""
TIMEOUT = "15m"
"""The deadline of an add-on."""
RESTRICTED: Object = {
    "runAsNonRoot": True,
    "runAsUser": 1000,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}
"""A container's `securityContext`."""


def resource(api_version: str, kind: str, name: str, **fields: Any) -> Object:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def create_namespace(stack: Stack, name: str, labels: Mapping[str, str] | None = None) -> None:
    """Creates the namespace if it is missing, and waits until it can have pods."""
    namespace = resource("v1", "Namespace", name)
    namespace["metadata"]["labels"] = dict(labels or {})
    stack.cluster.apply(namespace, namespace=name)
    eventually(
        lambda: find(stack, "serviceaccount", "default", namespace=name),
        seconds=SECONDS,
        what=f"the default ServiceAccount of {name}",
    )


def delete(stack: Stack, *arguments: str, namespace: str = "") -> None:
    """Deletes objects, and waits until they are gone."""
    scope = ["-n", namespace] if namespace else []
    stack.cluster.kubectl(*scope, "delete", *arguments, f"--timeout={SECONDS}s", seconds=SECONDS + 10)


def find(stack: Stack, kind: str, name: str, *, namespace: str) -> Object:
    """The object, or an empty mapping if it does not exist."""
    text = stack.cluster.kubectl("-n", namespace, "get", kind, name, "--ignore-not-found", "-o", "json")
    value: Object = json.loads(text or "{}")
    return value


def status(stack: Stack, kind: str, name: str, *, namespace: str) -> Object:
    value: Object = stack.cluster.get(kind, name, namespace=namespace).get("status", {})
    return value


def web_deployment(name: str) -> Object:
    """One pod that responds with its name."""
    spec = {"terminationGracePeriodSeconds": 1, "containers": [web_server(securityContext=RESTRICTED)]}
    return workload("Deployment", name, spec, replicas=1)


def dry_run(stack: Stack, value: Object, *, namespace: str) -> subprocess.CompletedProcess[str]:
    """Sends an object through admission without storing it. The output is the admitted object."""
    options = ("apply", "--dry-run=server", "-o", "json", "-f", "-")
    return stack.cluster.try_kubectl("-n", namespace, *options, text=json.dumps(value))


def wait_for_webhook(stack: Stack, value: Object, *, namespace: str) -> None:
    """Waits until a valid object is admitted. Operators restart when they lose their lease or their node."""
    eventually(
        lambda: dry_run(stack, value, namespace=namespace),
        lambda result: result.returncode == 0,
        seconds=SECONDS,
        what=f"the admission of a {value['kind']}",
    )


def start_server(
    stack: Stack, *command: str, port: int, environment: Mapping[str, str] | None = None
) -> None:
    """Runs a server on this computer until the suite ends, and waits until it listens on `host_address`."""
    log = stack.directory / f"server-{port}.log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT, env=environment
        )
    stack.cleanup.callback(process.wait, SECONDS)
    stack.cleanup.callback(process.terminate)

    def is_listening() -> bool:
        assert process.poll() is None, f"{command[0]} has exited:\n{log.read_text()}"
        with socket.socket() as probe:
            return probe.connect_ex((stack.host_address, port)) == 0

    eventually(is_listening, seconds=SECONDS, what=f"{command[0]} on port {port}")


def free_port(stack: Stack) -> int:
    with socket.create_server((stack.host_address, 0)) as listener:
        return int(listener.getsockname()[1])
