"""`up` skips unchanged machines and roles, finds drift all the same, and respects `--limit`."""

import yaml


def roles_that_ran(cluster):
    log = (cluster.state / "logs/converge.log").read_text()
    return {line.split()[1] for line in log.splitlines() if line.startswith("TASK ") and " : " in line}


def test_up_without_changes_runs_no_playbook_and_prints_short_output(cluster):
    cluster.up()
    log = cluster.state / "logs/converge.log"
    before = log.stat().st_mtime_ns
    assert len(cluster.up().splitlines()) <= 50
    assert log.stat().st_mtime_ns == before


def test_plan_detects_configuration_drift_without_running_playbook(cluster):
    # Not `ip_forward`, which kube-network turns on again by itself.
    sysctl = "net.bridge.bridge-nf-call-ip6tables"
    for damage, repair, expected in (
        ("chmod o+w /var/lib/kubelet/config.yaml", "chmod o-w /var/lib/kubelet/config.yaml", "config.yaml"),
        ("systemctl disable kube-proxy", "systemctl enable kube-proxy", "enable kube-proxy"),
        (f"sysctl -w {sysctl}=0", f"sysctl -w {sysctl}=1", sysctl),
    ):
        cluster.on("w1", damage)
        try:
            planned = cluster.kubeforge("plan", "--no-diff", "--limit", "w1", seconds=300, expect=2).stdout
        finally:
            cluster.on("w1", repair)
        assert expected in planned


def test_limit_changes_only_selected_machines_and_roles(cluster):
    original = cluster.inventory.read_text()
    content = yaml.safe_load(original)
    content["all"]["children"]["workers"]["vars"] = {
        "kubelet": content["all"]["vars"].get("kubelet", {}) | {"max_pods": 99}
    }
    cluster.inventory.write_text(yaml.safe_dump(content, sort_keys=False))
    try:
        output = cluster.kubeforge("up", "--limit", "workers:!w2", seconds=600).stdout
        assert "w2 still has changes" in output
        assert "kubelet" in roles_that_ran(cluster) and "containerd" not in roles_that_ran(cluster)
        capacity = [cluster.get("node", name)["status"]["capacity"]["pods"] for name in ("w1", "w2")]
        assert capacity == ["99", "110"]
    finally:
        cluster.inventory.write_text(original)
    cluster.up()
    assert cluster.changes(cluster.kubeforge("up", "--full", seconds=600).stdout) == dict.fromkeys(
        cluster.addresses, 0
    )
