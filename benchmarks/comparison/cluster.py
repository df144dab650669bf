"""The surroundings of a measured component: an API server, its objects, and private Linux namespaces."""

import argparse
import contextlib
import ctypes
import os
from collections.abc import Iterator

import private_server

from comparison import client
from comparison.side import Failure
from tests.component.apiserver.running_server import RunningServer
from tests.component.netns import run
from tests.support import dataset

NAMESPACE = dataset.NAMESPACES[0]
PODS = f"/api/v1/namespaces/{NAMESPACE}/pods"
NODE_ADDRESS = "192.0.2.1"
#: Upstream's clients limit their own rate. Waiting for that would add idle CPU time to their figures.
UNTHROTTLED = ("--kube-api-qps=2000", "--kube-api-burst=2000")
_CLONE_FS = 0x200
_NAMESPACE_FLAGS = {"net": 0x40000000, "mnt": 0x20000}


@contextlib.contextmanager
def running_api_server(program: str | None = None) -> Iterator[tuple[RunningServer, client.Send]]:
    """Runs ``program`` on etcd, or else our API server on SQLite, with the data set's namespaces."""
    options = argparse.Namespace(start="etcd" if program else "sqlite", workers=0, program=program)
    with (
        private_server.start_server(options, disable_admission_plugins="TaintNodesByCondition") as (
            server,
            _,
        ),
        client.job_sender(server) as send,
    ):
        dataset.load(server.admin.post, dataset.Dataset().namespaces())
        yield server, send


def build_node(number: int) -> dataset.Object:
    name = f"node-{number}"
    labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": f"zone-{number % 3}"}
    capacity = {"cpu": "4", "memory": "16Gi", "pods": "110"}
    ready = {"type": "Ready", "status": "True"}
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": labels},
        "status": {"capacity": capacity, "allocatable": capacity, "conditions": [ready]},
    }


def build_pods(count: int, app: str) -> list[dataset.Object]:
    """Returns pods of the data set in one namespace, with the label ``app`` and without owners."""
    items = list(dataset.Dataset(scale=count / dataset.PODS).pods())
    for pod in items:
        metadata = pod["metadata"]
        del metadata["ownerReferences"]
        metadata |= {"namespace": NAMESPACE, "name": f"{app}-{metadata['name']}"}
        metadata["labels"]["app"] = app
    return items


def list_items(server: RunningServer, path: str) -> list[dataset.Object]:
    return server.admin.get(path).json["items"] or []


@contextlib.contextmanager
def isolated_namespaces() -> Iterator[None]:
    """Moves this thread, and what it starts, into new network and mount namespaces.

    Node services change firewall rules and mounts. Here they cannot affect the host or reach its network.
    """
    libc = ctypes.CDLL(None, use_errno=True)

    def check_syscall_result(result: int) -> None:
        if result:
            raise Failure(f"Cannot switch Linux namespaces: {os.strerror(ctypes.get_errno())}.")

    with contextlib.ExitStack() as stack:
        stack.callback(os.chdir, os.getcwd())  # Entering a mount namespace resets the directory.
        for name, flag in _NAMESPACE_FLAGS.items():
            original = stack.enter_context(open(f"/proc/thread-self/ns/{name}", "rb"))
            check_syscall_result(libc.unshare(flag))
            stack.callback(lambda file: check_syscall_result(libc.setns(file.fileno(), 0)), original)
        # setns fails while a thread that was started in the block shares this one's root directory.
        stack.callback(libc.unshare, _CLONE_FS)
        run("mount", "--make-rprivate", "/")
        for command in (
            "link add eth0 type veth peer name unused",
            *(f"link set {link} up" for link in ("lo", "eth0", "unused")),
            f"address add {NODE_ADDRESS}/24 dev eth0",
            "route add default via 192.0.2.2",
        ):
            run("ip", *command.split())
        yield
