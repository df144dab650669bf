"""One containerd, one API server and one kubelet for all tests here. They need root and containerd."""

import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.component.kubelet.node_machine import NODE, Containerd, Node
from tests.component.live_apiserver import launcher  # noqa: F401  (a fixture)
from tests.support.waiting import eventually


@pytest.fixture(scope="package")
def containerd() -> Iterator[Containerd]:
    directory = Path(tempfile.mkdtemp(prefix="kf-containerd-"))
    # Root in a pod with its own users is nobody here, and must get to its files; pytest's folders are closed.
    directory.chmod(0o711)
    runtime = Containerd(directory)
    yield runtime
    runtime.close()
    subprocess.run(["rm", "-rf", "--one-file-system", str(directory)], check=False)


@pytest.fixture(scope="package")
def node(
    launcher: Any,  # noqa: F811
    containerd: Containerd,
) -> Iterator[Node]:
    server = launcher()
    # Sockets of drivers lie below, whose paths may not be longer than 107 characters.
    directory = Path(tempfile.mkdtemp(prefix="kf-node-"))
    new_node = Node(directory, containerd, server)
    accounts = "/api/v1/namespaces/default/serviceaccounts"
    assert server.admin.post(accounts, {"metadata": {"name": "default"}}).status == 201
    root = {"metadata": {"name": "kube-root-ca.crt"}, "data": {"ca.crt": server.authority.cafile.read_text()}}
    assert server.admin.post("/api/v1/namespaces/default/configmaps", root).status == 201
    try:
        new_node.start()
        eventually(lambda: new_node.object(f"/api/v1/nodes/{NODE}"), "the node registers")
        yield new_node
    finally:
        new_node.close()
        server.stop()
        subprocess.run(["rm", "-rf", "--one-file-system", str(directory)], check=False)
