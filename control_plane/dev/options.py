"""The command line of ``python -m control_plane.dev``."""

import ipaddress
from collections.abc import Mapping
from pathlib import Path

import msgspec

from control_plane.component_base import configfile
from control_plane.component_base.flags import Flag, FlagSet, UsageError, Values, read_file
from control_plane.dev import manifests, users
from control_plane.dev.manifests import Manifest
from control_plane.dev.simulation import behaviour, nodes
from control_plane.dev.users import User

COMMAND = "kubeforge-dev"
NODES_LIMIT = 1000

FLAGS = (
    Flag("bind-address", "string", "127.0.0.1", "address to listen on"),
    Flag("secure-port", "int", 0, "port to serve HTTPS on; 0 picks a free one"),
    Flag("data-dir", "string", "", "directory for the cluster's data; by default it is deleted on exit"),
    Flag(
        "ready-file",
        "string",
        "",
        ("file to write when the cluster is ready: JSON with kubeconfig, server and pid; - means stdout"),
    ),
    Flag(
        "exit-with-stdin",
        "bool",
        False,
        "exit when standard input is closed, such as when the parent process exits",
    ),
    # Simulated nodes
    Flag("nodes", "int", 1, "how many nodes to simulate"),
    Flag(
        "node-capacity",
        "map",
        {},
        "each node's capacity, such as cpu=8,memory=32Gi,pods=110,example.com/gpu=1",
    ),
    Flag("node-labels", "map", {}, "each node's labels"),
    Flag("node-zones", "strings", (), "zones to spread the nodes across"),
    Flag("register-with-taints", "strings", (), "each node's taints: key=value:Effect"),
    Flag("nodes-file", "string", "", "YAML file of node pools, instead of the node flags"),
    Flag("pods", "pairs", (), "how all pods, or those with the labels, behave: [LABELS:]run=5s,exit=1"),
    Flag("stages", "strings", (), "files of kwok Stages; Stages for pods replace the default pod behavior"),
    Flag("seed", "int", 0, "random seed for Stages; 0 picks a new one"),
    # Initial and saved state
    Flag("apply", "strings", (), "manifest files and directories to apply before the cluster is ready"),
    Flag(
        "user",
        "pairs",
        (),
        "NAME[:GROUP...][=CLUSTERROLE[@NAMESPACE]]: write users/NAME.conf next to admin.conf",
    ),
    Flag("restore-from", "string", "", "start from a --save-to file, a cluster backup or an etcd snapshot"),
    Flag("save-to", "string", "", "file to which the cluster's objects are saved on exit"),
    # Connections out of the cluster
    Flag("service", "pairs", (), "namespace/name=[host:]port: route a Service to a local port"),
    Flag("kube-apiserver-arg", "pairs", (), "name=value: a flag of the API server"),
    Flag("kube-controller-manager-arg", "pairs", (), "name=value: a flag of the controller manager"),
    Flag("kube-scheduler-arg", "pairs", (), "name=value: a flag of the scheduler"),
)
FLAG_SET = FlagSet(COMMAND, FLAGS)

type Routes = Mapping[tuple[str, str], tuple[str, int]]


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The validated and parsed flags of the development cluster."""

    values: Values
    machines: tuple[nodes.Machine, ...]
    rules: tuple[behaviour.Rule, ...]
    routes: Routes
    users: tuple[User, ...]
    manifests: tuple[Manifest, ...]


def check(values: Values) -> Settings:
    """Validates and parses the flags.

    Raises: UsageError.
    """
    try:
        ipaddress.ip_address(values.get_string("bind-address"))
    except ValueError as error:
        raise UsageError(
            f'--bind-address: "{values.get_string("bind-address")}" is not an IP address'
        ) from error
    if not 0 <= values.get_int("secure-port") <= 65535:
        raise UsageError(f"--secure-port {values.get_int('secure-port')} must be between 0 and 65535")
    target = values.get_string("save-to")
    if target and not Path(target).absolute().parent.is_dir():
        raise UsageError(f"--save-to {target}: the directory does not exist")
    return Settings(
        values=values,
        machines=_parse_simulated_nodes(values),
        rules=tuple(_parse_pod_rule(text) for text in values.get_string_list("pods")),
        routes=dict(_parse_route(text) for text in values.get_string_list("service")),
        users=tuple(_parse_user(text) for text in values.get_string_list("user")),
        manifests=tuple(manifests.load(values.get_string_list("apply"))),
    )


def _parse_simulated_nodes(values: Values) -> tuple[nodes.Machine, ...]:
    path = values.get_string("nodes-file")
    if path:
        pools = configfile.decode(
            configfile.parse(read_file(path, "nodes-file"), path), nodes.Pools, path
        ).pools
    else:
        pools = (
            nodes.Pool(
                count=values.get_int("nodes"),
                capacity=values.get_string_map("node-capacity"),
                labels=values.get_string_map("node-labels"),
                zones=values.get_string_list("node-zones"),
                taints=values.get_string_list("register-with-taints"),
            ),
        )
    count = sum(pool.count for pool in pools)
    if min((pool.count for pool in pools), default=0) < 0 or count > NODES_LIMIT:
        raise UsageError(f"--nodes {count} must be between 0 and {NODES_LIMIT}")
    try:
        return tuple(nodes.expand_pools(pools))
    except (ValueError, ArithmeticError) as error:
        raise UsageError(f"{path or 'nodes'}: {error}") from error


def _parse_pod_rule(text: str) -> behaviour.Rule:
    try:
        return behaviour.parse_rule(text)
    except ValueError as error:
        raise UsageError(f"--pods {text}: {error}") from error


def _parse_user(text: str) -> users.User:
    try:
        return users.parse(text)
    except ValueError as error:
        raise UsageError(f"--user {error}") from error


def _parse_route(text: str) -> tuple[tuple[str, str], tuple[str, int]]:
    service, _, address = text.partition("=")
    namespace, _, name = service.partition("/")
    host, _, port = address.rpartition(":")
    if not namespace or not name or not port.isdigit() or not 0 < int(port) <= 65535:
        raise UsageError(f"--service {text}: expected namespace/name=[host:]port")
    return (namespace, name), (host.strip("[]") or "127.0.0.1", int(port))


def component_flags(values: Values, component: str) -> list[str]:
    """Returns the flags that ``--<component>-arg`` passes to a component."""
    return [f"--{text.removeprefix('--')}" for text in values.get_string_list(f"{component}-arg")]
