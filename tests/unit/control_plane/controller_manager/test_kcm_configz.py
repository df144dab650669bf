"""What /configz reports for the controller manager."""

from typing import Any

from control_plane.controller_manager import configz, options


def render_configz(*arguments: str) -> Any:
    return configz.render(options.FLAG_SET.parse(arguments))["kubecontrollermanager.config.k8s.io"]


def test_configz_has_upstream_format_and_reflects_flags() -> None:
    config = render_configz(
        "--controllers=*,-job",
        "--service-cluster-ip-range=10.0.0.0/16,fd00::/108",
        "--node-monitor-grace-period=90s",
        "--concurrent-deployment-syncs=20",
        "--leader-elect-lease-duration=1m",
    )
    assert config["kind"] == "KubeControllerManagerConfiguration"
    assert config["apiVersion"] == "kubecontrollermanager.config.k8s.io/v1alpha1"
    assert config["Generic"]["Controllers"] == ["*", "-job-controller"]
    assert config["Generic"]["LeaderElection"] == {
        "leaderElect": True,
        "leaseDuration": "1m0s",
        "renewDeadline": "10s",
        "retryPeriod": "2s",
        "resourceLock": "leases",
        "resourceName": "kube-controller-manager",
        "resourceNamespace": "kube-system",
    }
    ranges = config["NodeIPAMController"]
    assert (ranges["ServiceCIDR"], ranges["SecondaryServiceCIDR"]) == ("10.0.0.0/16", "fd00::/108")
    assert config["NodeLifecycleController"]["NodeMonitorGracePeriod"] == "1m30s"
    assert config["DeploymentController"] == {"ConcurrentDeploymentSyncs": 20}


def test_configz_has_section_for_every_upstream_controller() -> None:
    config = render_configz()
    # TypeMeta, Generic, KubeCloudShared and one for each controller.
    assert len(config) == 34
    assert config["SAController"] == {
        "ServiceAccountKeyFile": "",
        "ConcurrentSATokenSyncs": 5,
        "RootCAFile": "",
    }
