"""Both API servers classify requests in the same way, and treat priority levels without seats alike."""

from pathlib import Path

from tests.parity import outcomes
from tests.parity.api_server import api_server
from tests.support.waiting import eventually

RECORDING = Path(__file__).with_name("upstream.json")
API = "/apis/flowcontrol.apiserver.k8s.io/v1"
HEADER = "X-Kubernetes-PF-FlowSchema-UID"
USERS = {
    "alice": "developers",
    "system:node:n": "system:nodes",
    "system:kube-scheduler": "",
    "system:serviceaccount:kube-system:a": "system:serviceaccounts",
    "system:serviceaccount:team:a": "system:serviceaccounts",
}
PATHS = (
    *("/healthz", "/healthz/ping", "/readyz/etcd", "/livez/", "/healthzz", "/version"),
    *("/exact", "/exact/below", "/exactly", "/tree", "/tree/", "/tree/a/b"),
    *("/api/v1/nodes/n", "/api/v1/nodes/n/status", "/api/v1/pods", "/api/v1/namespaces/team"),
    *("/api/v1/namespaces/team/pods/p", "/api/v1/namespaces/team/pods/p/status"),
    "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/l",
)
_EVERYTHING = {"nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]}
_NO_SEATS = {"nominalConcurrencyShares": 0, "borrowingLimitPercent": 0}


def create_schema(admin, name, level, subject, rules):
    spec = {"priorityLevelConfiguration": {"name": level}, "rules": [{"subjects": [subject], **rules}]}
    response = admin.post(f"{API}/flowschemas", json={"metadata": {"name": name}, "spec": spec})
    return response.raise_for_status().json()["metadata"]["uid"]


def run(implementation, directory):
    with api_server(implementation, directory) as server, server.client() as admin:
        developers = {"kind": "Group", "group": {"name": "developers"}}
        accounts = {"kind": "ServiceAccount", "serviceAccount": {"namespace": "team", "name": "*"}}
        urls = {"nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/exact", "/tree/*"]}]}
        pods = {
            "verbs": ["get"],
            "apiGroups": [""],
            "resources": ["pods", "namespaces"],
            "namespaces": ["team"],
        }
        create_schema(admin, "urls", "workload-low", developers, urls)
        create_schema(admin, "dangling", "missing", developers, _EVERYTHING)
        create_schema(admin, "team", "workload-high", accounts, {"resourceRules": [pods]})
        result = {}
        queuing = {"queues": 1, "handSize": 1, "queueLengthLimit": 5}
        for name, response in (
            ("reject", {"type": "Reject"}),
            ("queue", {"type": "Queue", "queuing": queuing}),
        ):
            spec = {"type": "Limited", "limited": {**_NO_SEATS, "limitResponse": response}}
            level = {"metadata": {"name": name}, "spec": spec}
            admin.post(f"{API}/prioritylevelconfigurations", json=level).raise_for_status()
            uid = create_schema(admin, name, name, {"kind": "User", "user": {"name": name}}, _EVERYTHING)
            with server.client(name, "") as client:

                def classified_response(client=client, uid=uid):
                    response = client.get("/version?timeout=4s")
                    return response.headers.get(HEADER) == uid and response

                result[f"no seats/{name}"] = eventually(classified_response, "the FlowSchema").status_code
        schemas = admin.get(f"{API}/flowschemas").json()["items"]
        names = {schema["metadata"]["uid"]: schema["metadata"]["name"] for schema in schemas}
        for user, group in USERS.items():
            with server.client(user, group) as client:
                result |= {
                    f"{user} {path}": names.get(client.get(path).headers.get(HEADER)) for path in PATHS
                }
        return result


def test_flow_control_matches_upstream(upstream, ours, tmp_path):
    expected = run(upstream, tmp_path / "upstream")
    outcomes.write_recording(RECORDING, expected)
    outcomes.assert_same(expected, run(ours, tmp_path / "ours"))


def test_flow_control_matches_recorded_upstream_outcomes(ours, tmp_path):
    outcomes.assert_same(outcomes.read_recording(RECORDING), run(ours, tmp_path))
