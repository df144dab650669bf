"""Prepares ClusterLoader2's density test, and reads its report.

The test fills the nodes with one Deployment for every 100 nodes (the saturation pods). It then creates five
one-pod Deployments per second (the latency pods), to which the SLO for pod startup applies.
"""

import argparse
import json
import shutil
from pathlib import Path

import compare
from comparison.side import Failure

NODES_PER_NAMESPACE = 100
SATURATION_STARTED = 'Creating saturation pods" started'
SATURATION_DEPLOYMENTS = "/apis/apps/v1/deployments?labelSelector=group%3Dsaturation&resourceVersion=0"
#: These need Prometheus, real containers or SSH. `slos.py` reads the API server's histograms instead.
_MONITORING_STEPS = ("Starting measurements", "Collecting measurements")
_DELETION_STEPS = (
    "Deleting latency pods",
    "Waiting for latency pods to be deleted",
    "Deleting saturation pods",
    "Waiting for saturation pods to be deleted",
)
_LATENCY_POD_COUNT = "(MaxInt $MIN_LATENCY_PODS .Nodes)"


def prepare(options: argparse.Namespace, nodes: int, kubeconfig: Path, directory: Path) -> list[str]:
    """Writes the test's files, and returns the command that runs it."""
    test = shutil.copytree(options.density_test, directory / "test") / "config.yaml"
    if options.latency_pods:  # The test has a parameter only for the minimum.
        if _LATENCY_POD_COUNT not in test.read_text():
            raise Failure("--latency-pods does not work with this version of the density test.")
        count = options.latency_pods + -options.latency_pods % (nodes // NODES_PER_NAMESPACE)
        test.write_text(test.read_text().replace(_LATENCY_POD_COUNT, str(count)))
    overrides = directory / "overrides.json"
    overrides.write_text(json.dumps({"PODS_PER_NODE": options.pods_per_node}))
    skipped = _MONITORING_STEPS + (_DELETION_STEPS if options.keep_pods else ())
    return [
        compare.find_peer_binary("clusterloader", options.programs),
        *(f"--kubeconfig={kubeconfig}", f"--nodes={nodes}", f"--report-dir={directory}"),
        *(f"--testconfig={test}", f"--testoverrides={overrides}"),
        *("--provider=kind", "--master-endpoint=127.0.0.1"),  # This provider never uses SSH.
        *("--enable-exec-service=false", "--delete-automanaged-namespaces=false", "--port=0", "--v=2"),
        *(f"--skip-steps={step}" for step in skipped),
    ]


def startup_p99(directory: Path, identifier: str) -> float | None:
    """Returns the seconds between the watch events of a pod's creation and of its start, if reported.

    The timestamps in a pod would have a resolution of only one second.
    """
    for report in directory.glob(f"PodStartupLatency_{identifier}_*.json"):
        for item in json.loads(report.read_bytes())["dataItems"]:
            if item["labels"]["Metric"] == "pod_startup":
                return float(item["data"]["Perc99"]) / 1000
    return None
