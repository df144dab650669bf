"""What the scheduler's port serves, and to whom."""

import json
import ssl
import urllib.error
import urllib.request

from tests.component.scheduler.scheduler_bench import Bench
from tests.support.waiting import eventually


def get_from_scheduler(bench: Bench, path: str, *identity: str) -> str | int:
    """``identity``: a user and its groups."""
    context = ssl._create_unverified_context()
    if identity:
        context.load_cert_chain(*bench.server.authority.issue(identity[0], identity[1:]))
    opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=context))
    try:
        with opener.open(f"https://127.0.0.1:{bench.ports['scheduler']}{path}", timeout=10) as response:
            return str(response.read().decode())
    except urllib.error.HTTPError as error:
        with error:
            return int(error.code)


def test_configz_and_resource_metrics_require_authorization(bench: Bench) -> None:
    admin = ("kubernetes-admin", "system:masters")
    bench.node("n1")
    bench.pod("p", cpu="250m")
    assert bench.scheduled_node("p") == "n1"
    for path in ("/configz", "/metrics/resources"):
        assert (get_from_scheduler(bench, path), get_from_scheduler(bench, path, "nobody")) == (401, 403)
    component_config = json.loads(str(get_from_scheduler(bench, "/configz", *admin)))["componentconfig"]
    assert component_config["profiles"][0]["schedulerName"] == "default-scheduler"

    def resource_metrics() -> str:
        """The resource metrics, once the scheduler has seen that the pod is bound."""
        text = str(get_from_scheduler(bench, "/metrics/resources", *admin))
        return text if 'node="n1"' in text else ""

    text = eventually(resource_metrics)
    assert 'pod="p"' in text and 'resource="cpu",scheduler="default-scheduler",unit="cores"} 0.25' in text
    nodes = 'informer_store_resource_version{group="",name="kube-scheduler",resource="nodes",version="v1"}'
    (line,) = (
        line
        for line in str(get_from_scheduler(bench, "/metrics", *admin)).splitlines()
        if line.startswith(nodes)
    )
    assert float(line.split()[-1]) >= int(
        bench.admin.get("/api/v1/nodes/n1").json["metadata"]["resourceVersion"]
    )
    assert "[+]leaderElection ok" in str(get_from_scheduler(bench, "/healthz?verbose"))
