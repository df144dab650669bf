"""What /configz reports for the scheduler."""

from pathlib import Path
from typing import Any

from control_plane.scheduler import configz
from control_plane.scheduler.config import FLAG_SET, settings_from_flags

HEAD = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n"


def rendered_configz(*arguments: str) -> Any:
    values = FLAG_SET.parse(["--kubeconfig=/k", *arguments])
    return configz.render(values, settings_from_flags(values))["componentconfig"]


def test_configz_includes_defaults() -> None:
    rendered = rendered_configz("--leader-elect-lease-duration=1m")
    assert (rendered["kind"], rendered["parallelism"], rendered["podMaxBackoffSeconds"]) == (
        "KubeSchedulerConfiguration",
        16,
        10,
    )
    assert rendered["leaderElection"]["leaseDuration"] == "1m0s"
    assert rendered["clientConnection"]["kubeconfig"] == "/k"
    assert "extenders" not in rendered
    [profile] = rendered["profiles"]
    assert profile["schedulerName"] == "default-scheduler"
    enabled = profile["plugins"]["multiPoint"]["enabled"]
    assert enabled[0] == {"name": "SchedulingGates"}
    assert enabled[4] == {"name": "TaintToleration", "weight": 3}
    assert [entry["name"] for entry in enabled[13:]] == [
        "InterPodAffinity",
        "DynamicResources",
        "DefaultPreemption",
        "NodeResourcesBalancedAllocation",
        "ImageLocality",
        "DefaultBinder",
        "NodeDeclaredFeatures",
    ]
    assert profile["plugins"]["filter"] == {}
    arguments = {entry["name"]: entry["args"] for entry in profile["pluginConfig"]}
    assert list(arguments) == sorted(arguments) and len(arguments) == 8
    assert arguments["DynamicResources"] == {
        "kind": "DynamicResourcesArgs",
        "apiVersion": "kubescheduler.config.k8s.io/v1",
        "filterTimeout": "10s",
        "bindingTimeout": "10m0s",
    }
    assert arguments["NodeResourcesFit"]["scoringStrategy"] == {
        "type": "LeastAllocated",
        "resources": [{"name": "cpu", "weight": 1}, {"name": "memory", "weight": 1}],
    }


def test_configz_shows_profile_customizations(tmp_path: Path) -> None:
    path = tmp_path / "config.yaml"
    path.write_text(
        HEAD
        + """
profiles:
- schedulerName: packed
  plugins:
    multiPoint:
      enabled: [{name: ImageLocality, weight: 9}]
      disabled: [{name: NodePorts}]
    score: {disabled: [{name: "*"}]}
  pluginConfig: [{name: InterPodAffinity, args: {hardPodAffinityWeight: 7}}]
extenders: [{urlPrefix: "https://e", tlsConfig: {keyData: c2VjcmV0, certData: Y2VydA==}}]
"""
    )
    rendered = rendered_configz(f"--config={path}")
    [profile] = rendered["profiles"]
    points = profile["plugins"]
    names = [entry["name"] for entry in points["multiPoint"]["enabled"]]
    assert "NodePorts" not in names and names.count("ImageLocality") == 1
    assert {"name": "ImageLocality", "weight": 9} in points["multiPoint"]["enabled"]
    assert points["multiPoint"]["disabled"] == [{"name": "NodePorts"}]
    assert points["score"] == {"disabled": [{"name": "*"}]}
    assert profile["pluginConfig"][0]["args"]["hardPodAffinityWeight"] == 7
    # Whoever may read the configuration need not speak to extenders.
    assert rendered["extenders"] == [
        {"urlPrefix": "https://e", "tlsConfig": {"certData": "Y2VydA=="}, "httpTimeout": "0s"}
    ]
