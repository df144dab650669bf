"""The state that one pytest worker's fixtures share: its identity, and test setup and teardown."""

import contextlib
import itertools
import json
import re
from pathlib import Path
from typing import Any

from kubeforge.testing import fault_injection
from kubeforge.testing.client import ApiError, Client
from kubeforge.testing.journal import NAMESPACE, Journal
from kubeforge.testing.removal import Namespaces
from kubeforge.testing.shared import Cluster

_TOKEN_SECONDS = 10 * 24 * 3600
_NON_ALPHANUMERIC = re.compile("[^a-z0-9]+")


class Session:
    """A worker's use of the test cluster. `kubeconfig` and `server` give admin access to it."""

    def __init__(self, cluster: Cluster, worker: str) -> None:
        self.kubeconfig = Path(cluster.kubeconfig)
        self.server = cluster.server
        self.user = f"system:serviceaccount:{NAMESPACE}:{worker}"
        self._worker = worker
        self._namespace_counter = itertools.count(1)
        self._client = Client(self.kubeconfig)
        self._worker_kubeconfig = self._create_worker_identity()
        self._namespace_deleter = Namespaces(Client(self.kubeconfig))
        self._journal = Journal(Path(cluster.journal), self.user, self._client, self._namespace_deleter)

    def close(self) -> None:
        self._namespace_deleter.close()
        self._journal.close()
        self._client.close()

    def _create_worker_identity(self) -> dict[str, Any]:
        """Create this worker's admin service account for the journal to track, and return its kubeconfig."""
        subject = {"kind": "ServiceAccount", "namespace": NAMESPACE, "name": self._worker}
        role = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}
        accounts = f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts"
        self._create_if_missing("/api/v1/namespaces", NAMESPACE)
        self._create_if_missing(accounts, self._worker)
        bindings = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings"
        self._create_if_missing(bindings, f"{NAMESPACE}-{self._worker}", roleRef=role, subjects=[subject])
        token_request = {"spec": {"expirationSeconds": _TOKEN_SECONDS}}
        token = self._client("POST", f"{accounts}/{self._worker}/token", token_request)["status"]["token"]
        config: dict[str, Any] = json.loads(self.kubeconfig.read_bytes())
        config["users"][0]["user"] = {"token": token}
        return config

    def _create_if_missing(self, collection: str, name: str, **fields: Any) -> None:
        try:
            self._client("POST", collection, {"metadata": {"name": name}, **fields})
        except ApiError as error:
            if error.code != 409:  # already exists
                raise

    def begin(self, test: str) -> str:
        """Create a test's namespace with its default service account, and return its name."""
        self._journal.begin()
        readable_name = _NON_ALPHANUMERIC.sub("-", test.lower()).strip("-")[:40].strip("-")
        name = f"{readable_name or 'test'}-{self._worker}-{next(self._namespace_counter)}"
        self._create_if_missing("/api/v1/namespaces", name)
        self._create_if_missing(f"/api/v1/namespaces/{name}/serviceaccounts", "default")
        return name

    def end(self, namespace: str) -> None:
        """Delete what the test created, and restore the cluster-scoped objects that it changed."""
        self._namespace_deleter.remove(namespace)
        self._journal.undo_writes()

    def advance_clock(self, duration: str) -> None:
        """Advance the clock of controllers, scheduler and nodes by a duration such as `1h30m`.

        Everything due in that time happens immediately. All workers share the clock.
        """
        node = self._client("GET", "/api/v1/nodes?limit=1")["items"][0]["metadata"]["name"]
        self._client("POST", f"/api/v1/nodes/{node}/proxy/clock?advance={duration}")

    def write_kubeconfig(self, namespace: str, folder: Path) -> Path:
        """Write a kubeconfig for the test's namespace. Its path is unique, because clients cache by path."""
        self._worker_kubeconfig["contexts"][0]["context"]["namespace"] = namespace
        path = folder / f"{namespace}.conf"
        path.touch(mode=0o600)
        path.write_text(json.dumps(self._worker_kubeconfig))
        return path

    @contextlib.contextmanager
    def faults(self, namespace: str, test: str) -> Any:
        """Yield a test's fault injector, and cancel its faults afterwards."""
        injector = fault_injection.FaultInjector(self._client, namespace, test, self.user)
        try:
            yield injector
        finally:
            injector.cancel()
