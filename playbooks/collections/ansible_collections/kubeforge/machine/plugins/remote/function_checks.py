"""Checks what users need of a running service: a Secret can be read, a token is accepted, a NodePort answers.

Rollouts, `verify` and `status` share these checks, which store nothing in the cluster. Each has its own
result, so a function that is broken or turned off does not hide the others. The part of a result's name
before a colon is one of the names in `kubeforge.health.functions`, which also sends this program.
"""

from __future__ import annotations

import base64
import functools
import http.client
import ipaddress
import json
import re
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent import futures
from contextlib import closing, suppress
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import (
    command,
    containerd_config,
    external_names,
    feature_checks,
    pod_traffic,
    service_checks,
)

Problem = service_checks.Problem
Service = service_checks.Service
Checks = Iterator[tuple[str, Callable[[], object]]]
TOKEN_PATH = "/api/v1/namespaces/kube-node-lease/serviceaccounts/default/token"
"""Every cluster has this service account, and nobody has a reason to give it permissions."""
POLL = 0.2
_METRICS_API = "/apis/metrics.k8s.io/v1beta1/nodes?limit=1"
_POLICY_DENIAL = re.compile(
    r"admission webhook .* denied the request|ValidatingAdmissionPolicy .* denied request"
)
_STABLE_APIS = (
    "admissionregistration.k8s.io/v1",
    "apiextensions.k8s.io/v1",
    "authentication.k8s.io/v1",
    "authorization.k8s.io/v1",
    "autoscaling/v2",
    "batch/v1",
    "certificates.k8s.io/v1",
    "events.k8s.io/v1",
    "networking.k8s.io/v1",
    "node.k8s.io/v1",
    "policy/v1",
    "rbac.authorization.k8s.io/v1",
    "scheduling.k8s.io/v1",
    "storage.k8s.io/v1",
)
_APPROVER = "certificatesigningrequest-approving-controller"
_SLOW_CONTROLLERS = {
    _APPROVER: "csrapproving",
    "certificatesigningrequest-signing-controller": "csrsigning",
    "cronjob-controller": "cronjob",
    "ephemeral-volume-controller": "ephemeral-volume",
    "horizontal-pod-autoscaler-controller": "horizontalpodautoscaling",
    "namespace-controller": "namespace",
    "node-lifecycle-controller": "nodelifecycle",
    "persistentvolume-attach-detach-controller": "attachdetach",
    "persistentvolume-binder-controller": "persistentvolume-binder",
    "persistentvolume-expander-controller": "persistentvolume-expander",
    "persistentvolume-protection-controller": "pv-protection",
    "persistentvolumeclaim-protection-controller": "pvc-protection",
    "pod-garbage-collector-controller": "podgc",
    "taint-eviction-controller": "taint-eviction-controller",
    "ttl-after-finished-controller": "ttl-after-finished",
}
"""Controllers, with their aliases, whose work takes minutes or a failure to show. Rollouts test the rest."""


class DeniedByPolicy(Exception):
    """The cluster's own admission policy forbids a check, which says nothing about the service."""


class Api:
    """This machine's API server, as the administrator."""

    def __init__(self, service: Service) -> None:
        self._service = service
        kubeconfig = f"{service_checks.KUBERNETES}/admin.conf"
        pair = (
            base64.b64decode(service_checks.read_yaml_scalar(kubeconfig, f"client-{part}-data"))
            for part in ("certificate", "key")
        )
        self._context = service_checks.client_context(b"\n".join(pair))

    def request(
        self, path: str, body: object = None, headers: dict[str, str] | None = None
    ) -> service_checks.Response:
        """Send a GET, or a POST with a `body`. An Authorization header replaces the client certificate."""
        headers = {"Content-Type": "application/json", **(headers or {})}
        context = service_checks.client_context() if "Authorization" in headers else self._context
        host, port = self._service.address, int(self._service.flag("secure-port", "6443"), 0)
        connection = http.client.HTTPSConnection(host, port, timeout=self._service.timeout, context=context)
        try:
            with closing(connection):
                connection.request(
                    "POST" if body else "GET", path, json.dumps(body) if body else None, headers
                )
                response = connection.getresponse()
                return service_checks.Response(
                    response.status, response.read(2**20).decode(errors="replace"), ""
                )
        except (OSError, http.client.HTTPException) as error:
            raise Problem(f"{path.partition('?')[0]} gets no response: {error}") from error

    def require(self, path: str, body: object = None, headers: dict[str, str] | None = None) -> str:
        """Return the body of a successful response.

        Raises: Problem, or DeniedByPolicy.
        """
        response = self.request(path, body, headers)
        if response.status >= 400 and _POLICY_DENIAL.search(response.summary()):
            raise DeniedByPolicy(response.summary()[:300])
        if response.status >= 300:
            raise Problem(f"{path.partition('?')[0]} returns {response.summary()[:300]}")
        return response.text


def _read_all(api: Api, resource: str) -> None:
    """Make the server decode every object. The selector matches none, so no content is sent."""
    api.require(f"/api/v1/{resource}?labelSelector=kubeforge.io%2Fno-such-label")


def stored_data_problem(address: str, port: int) -> str:
    """Return why the API server cannot read all Secrets, or ""."""
    service = Service(
        "kube-apiserver", [f"--secure-port={port}"], address, slowdown=service_checks.MAX_SLOWDOWN
    )
    return _problem_of(lambda: _read_all(Api(service), "secrets"))


def _use_token(api: Api, token: str) -> None:
    if api.request("/api", headers={"Authorization": f"Bearer {token}"}).status == 401:
        raise Problem("the token is rejected with 401")


def _issue_token(api: Api) -> str:
    request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}
    # In a new cluster, the controller manager may not have created the service account yet.
    if api.request(TOKEN_PATH.removesuffix("/token")).status == 404:
        return ""
    return str(json.loads(api.require(TOKEN_PATH, request))["status"]["token"])


def _use_new_token(api: Api) -> None:
    if token := _issue_token(api):
        _use_token(api, token)


def _admit_pod(api: Api, namespace: str, spec: dict[str, Any]) -> None:
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "dry-run"}, "spec": spec}
    if "serviceAccountToken" not in api.require(f"/api/v1/namespaces/{namespace}/pods?dryRun=All", pod):
        raise Problem("a new pod gets no service account token")


def _start_exec(api: Api, pod_path: str) -> None:
    """With this version of the protocol, the response comes from the container runtime."""
    headers = {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": base64.b64encode(bytes(16)).decode(),
        "Sec-WebSocket-Protocol": "v4.channel.k8s.io",
        "Origin": "http://localhost",
    }
    api.require(f"{pod_path}/exec?command=true&stdout=true", headers=headers)


def _fetch(host: str, port: int, timeout: float) -> None:
    if (response := service_checks.http_get(host, port, "/", timeout)).status != 200:
        raise Problem(f"port {port} of {host} returns {response.summary()}")


def _api_server_checks(service: Service, request: dict[str, Any]) -> Checks:
    api, bind = Api(service), functools.partial
    for resource in ("secrets", "configmaps"):
        yield f"stored-data:{resource}", bind(_read_all, api, resource)
    yield "new-tokens", bind(_use_new_token, api)
    if request.get("token"):
        yield "existing-tokens", bind(_use_token, api, request["token"])
    if request.get("node"):
        yield "kubelet-access", bind(api.require, f"/api/v1/nodes/{request['node']}/proxy/healthz")
    if not (probe := request.get("probe")):
        return
    prefix = f"/api/v1/namespaces/{probe['namespace']}"
    yield "api-to-pod:proxy", bind(api.require, f"{prefix}/services/{probe['service']}:http/proxy/")
    # The proxy connects to an endpoint, but a webhook call connects to the cluster IP.
    if service.flag("enable-aggregator-routing", "false").lower() in ("false", "f", "0"):
        yield "api-to-pod:cluster-ip", bind(_fetch, probe["cluster_ip"], 80, service.timeout)
    for pod in probe["pods"]:
        yield f"api-to-pod:{pod}", bind(api.require, f"{prefix}/pods/{pod}:{probe['pod_port']}/proxy/")
        yield f"logs-and-exec:logs-{pod}", bind(api.require, f"{prefix}/pods/{pod}/log?tailLines=1")
        yield f"logs-and-exec:exec-{pod}", bind(_start_exec, api, f"{prefix}/pods/{pod}")
    if probe.get("pod_spec"):
        yield "pod-admission", bind(_admit_pod, api, probe["namespace"], probe["pod_spec"])
        yield "aggregated-apis", bind(api.require, _METRICS_API)
        for name in _STABLE_APIS:
            yield f"apis:{name}", bind(api.require, f"/apis/{name}")


def configured_node_port_ranges(service: Service) -> list[str]:
    """Return kube-proxy's `nodePortAddresses`, from a block or flow list or from its flag."""
    if not service.flag("config"):
        return [cidr for cidr in service.flag("nodeport-addresses").split(",") if cidr]
    with open(service.flag("config"), encoding="utf-8") as file:
        match = re.search(r"^nodePortAddresses:(.*(?:\n[ -].*)*)", file.read(), re.MULTILINE)
    return re.findall(r"[0-9a-fA-F:.]+/\d+|primary|localhost|all", match[1]) if match else []


def node_port_addresses(ranges: list[str], address: str, local_addresses: list[str]) -> list[str]:
    """Return the addresses in the family of `address` of which one has to serve NodePorts.

    There are none if the ranges select only loopback, which keeps NodePorts off the network on purpose.
    """
    primary = ipaddress.ip_address(address)
    if "primary" in ranges or "all" in ranges:
        return [address]
    loopback = "127.0.0.0/8" if primary.version == 4 else "::1/128"
    networks = [ipaddress.ip_network(cidr.replace("localhost", loopback), strict=False) for cidr in ranges]
    local_ips = [ipaddress.ip_address(text) for text in local_addresses]
    selected = [ip for ip in local_ips if any(ip in network for network in networks)]
    own_family = [network for network in networks if network.version == primary.version]
    if not own_family or primary in selected:
        return [address]
    selected = [ip for ip in selected if ip.version == primary.version]
    if not selected and not any(network.is_loopback for network in own_family):
        raise Problem(f"nodePortAddresses ({', '.join(ranges)}) selects none of this node's addresses")
    return [str(ip) for ip in selected if not (ip.is_loopback or ip.is_link_local)]


def _check_node_port(service: Service, port: int) -> None:
    ranges = configured_node_port_ranges(service)
    addresses = node_port_addresses(
        ranges, service.address, feature_checks.local_addresses() if ranges else []
    )
    problems = []
    for address in addresses[:3] if port else ():
        problems.append(_problem_of(functools.partial(_fetch, address, port, service.timeout)))
        if not problems[-1]:
            return
    if problems:
        raise Problem(problems[0])


def _kube_proxy_checks(service: Service, request: dict[str, Any]) -> Checks:
    port = (request.get("probe") or {}).get("node_port", 0)
    # An inventory may name a machine instead of giving its address.
    address = str(socket.getaddrinfo(service.address, None)[0][4][0])
    yield "node-ports", functools.partial(_check_node_port, service._replace(address=address), port)


def _require_controller(selection: list[str], names: tuple[str, str]) -> None:
    """The first entry that names the controller decides. Source: upstream's IsControllerEnabled."""
    entry = next((entry for entry in selection if entry.removeprefix("-") in names), "")
    if entry.startswith("-") or not (entry or "*" in selection):
        raise Problem(f"{names[0]} is turned off")


def _controller_manager_checks(service: Service, request: dict[str, Any]) -> Checks:
    selection = service.flag("controllers", "*").split(",")
    # Next to upstream's binary, whose approver is turned off, the companion approves CSRs.
    is_upstream = "".join(service.arguments[:1]).startswith("/opt/kubeforge/software/")
    companion = command.read_unit_command("companion-controllers").flag("controllers") if is_upstream else ""
    for names in _SLOW_CONTROLLERS.items():
        entries = companion.split(",") if companion and names[0] == _APPROVER else selection
        yield f"controllers:{names[0]}", functools.partial(_require_controller, entries, names)


CHECKS: dict[str, Callable[[Service, dict[str, Any]], Checks]] = {
    "kube-apiserver": _api_server_checks,
    "kube-controller-manager": _controller_manager_checks,
    "kube-proxy": _kube_proxy_checks,
}


def _problem_of(check: Callable[[], object], deadline: float = 0.0) -> str:
    """Return why a check still fails at the deadline, or ""."""
    while True:
        try:
            check()
            return ""
        except (Problem, OSError, ValueError, subprocess.SubprocessError) as error:
            if time.monotonic() >= deadline:
                return str(error)
        time.sleep(POLL)


def results_of(service: Service, request: dict[str, Any]) -> dict[str, str]:
    """Return the problem of each of a service's functions, which is "" if it works.

    Checks that a policy forbids are left out.
    `request` is a `kubeforge.health.functions.Request`.
    """
    if service.name not in CHECKS:
        return {}
    deadline = time.monotonic() + request.get("wait_seconds", 0)
    checks = {
        name: check
        for name, check in CHECKS[service.name](service, request)
        if name.partition(":")[0] not in request.get("skip", ())
    }
    with futures.ThreadPoolExecutor(8) as pool:
        results = {name: pool.submit(_problem_of, check, deadline) for name, check in checks.items()}
    return {
        name: result.result()
        for name, result in results.items()
        if not isinstance(result.exception(), DeniedByPolicy)
    }


def _local_api(machine: feature_checks.Machine) -> Api:
    arguments = feature_checks.installed_command("kube-apiserver").words
    slowdown = machine.timeout / service_checks.TIMEOUT
    return Api(Service("kube-apiserver", arguments, machine.address, slowdown=slowdown))


def _check_metrics_api(machine: feature_checks.Machine, params: dict[str, Any]) -> None:
    feature_checks.installed_command("metrics-server")
    _local_api(machine).require(_METRICS_API)


def _check_metrics_relay(machine: feature_checks.Machine, params: dict[str, Any]) -> None:
    """Scrape without permission. With a token, which only the control plane has, the relay asks the API."""
    relay = feature_checks.installed_command("metrics-relay")
    host = relay.flag("bind-address")
    host = machine.address if host in ("", "0.0.0.0", "::") else host
    port, token = int(relay.flag("secure-port") or "10269", 0), ""
    # Other checks report an API server that issues no tokens.
    with suppress(feature_checks.NotInstalled, DeniedByPolicy, Problem):
        token = _issue_token(_local_api(machine))
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    context = service_checks.client_context()
    response = service_checks.http_get(host, port, "/metrics", machine.timeout, context, headers)
    if response.status not in ((200, 403) if token else (401,)):
        raise Problem(f"a scrape {'with' if token else 'without'} a token returns {response.summary()}")


FEATURE_CHECKS = feature_checks.CHECKS | {
    "aggregated-apis": _check_metrics_api,
    "containerd-settings": containerd_config.check,
    "external-names": external_names.check,
    "metrics-scraping": _check_metrics_relay,
    "pod-traffic": pod_traffic.check_forwarding,
}
_PAST_EVENTS = ("last-backup", "last-renewal")


def feature_report(machine: feature_checks.Machine, checks: dict[str, dict[str, Any]]) -> dict[str, Any]:
    """Return the problem of each check of an installed feature, and the load balancer addresses held here.

    A failed check is repeated for a few seconds, because its service may be starting, stopping or reloading.
    """
    deadline = time.monotonic() + machine.timeout
    with futures.ThreadPoolExecutor(8) as pool:
        results = {
            name: pool.submit(
                _problem_of,
                functools.partial(FEATURE_CHECKS[name], machine, params),
                0.0 if name in _PAST_EVENTS else deadline,
            )
            for name, params in checks.items()
        }
    problems = {
        name: result.result()
        for name, result in results.items()
        if not isinstance(result.exception(), feature_checks.NotInstalled)
    }
    ranges = checks.get("service-addresses", {}).get("ranges", ())
    addresses = map(ipaddress.ip_address, feature_checks.local_addresses() if ranges else ())
    held = [str(ip) for ip in addresses if any(first <= int(ip) <= last for first, last in ranges)]
    pod_interface = pod_traffic.own_interface(machine.address) if "pod-traffic" in checks else {}
    return {"features": problems, "addresses": held} | pod_interface


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Return the report on the `units`, and on the features that the request names."""
    # The process may serve many requests, and its later work says nothing about the CPU's speed.
    startup_seconds = vars(sys.modules["__main__"]).setdefault("startup_seconds", time.process_time())
    report = service_checks.check_installed_units(
        params["address"],
        params["units"],
        service_checks.slowdown_factor(startup_seconds),
        functools.partial(results_of, request=params["request"]),
        functions_only=params["request"].get("functions_only", False),
    )
    machine = feature_checks.Machine(params["address"], service_checks.TIMEOUT * report["slowdown"])
    return report | feature_report(machine, params["request"].get("features", {}))
