"""`monitoring.enabled` opens the metrics ports between the nodes in a cloud."""

from ipaddress import IPv4Network
from pathlib import Path

import yaml
from msgspec.structs import replace

from kubeforge.config import monitoring
from kubeforge.inventory import load
from kubeforge.pulumi import firewall
from kubeforge.pulumi.azure import tables


def test_only_nodes_reach_the_metrics_ports(tmp_path: Path) -> None:
    cloud = {"region": "eu-central-1"}
    settings = {"provider": "aws", "cloud": cloud, "monitoring": {"enabled": True}}
    path = tmp_path / "inventory.yml"
    path.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": settings}}}))
    loaded = load.load(path).settings.cloud
    hybrid = replace(loaded.access, nodes_from=(IPv4Network("192.168.0.0/24"),))
    rules = firewall.rules(replace(loaded, access=hybrid))
    for port in (9100, 10250, *monitoring.DIRECT_PORTS.values()):
        sources = {
            rule.source for rule in rules if rule.to == "control_plane" and rule.first <= port <= rule.last
        }
        assert sources == {"control_plane", "workers", "nodes_from"}
    assert len({rule.name for rule in rules}) == len(set(map(tables.rule_priority, rules))) == len(rules)
    assert max(map(tables.rule_priority, rules)) < tables.PROBES_PRIORITY
