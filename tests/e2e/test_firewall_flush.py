"""A node keeps serving after another program flushes the firewall, and without a default route."""

from tests.e2e.cluster import Cluster, copy_inventory, eventually, service, web_deployment

NAME = "e2e-flush"


def test_host_ports_and_services_survive_firewall_flush_without_default_route(tmp_path):
    cluster = Cluster(tmp_path, NAME, copy_inventory("single.yml", name=NAME, network="10.82.0.0/24"))
    ((machine, address),) = cluster.addresses.items()

    def shell(command):
        return cluster.on(machine, command, expect=None)

    def wait_until_reachable(url):
        eventually(lambda: shell(f"curl -s -m 2 {url}"), lambda text: text.startswith("web-"), what=url)

    try:
        cluster.up()
        web = web_deployment("web", 1)
        web["spec"]["template"]["spec"]["containers"][0]["ports"][0]["hostPort"] = 8123
        cluster.apply(web, service("web"), namespace="default")
        spec = cluster.get("service", "web", namespace="default")["spec"]
        host_port, cluster_ip = f"{address}:8123", f"{spec['clusterIP']}:{spec['ports'][0]['port']}"
        wait_until_reachable(host_port)
        wait_until_reachable(cluster_ip)

        cluster.on(machine, "nft flush ruleset")
        wait_until_reachable(host_port)
        wait_until_reachable(cluster_ip)
        eventually(lambda: "KUBEFORGE-INPUT" in shell("iptables -S INPUT"), what="the host firewall's rules")

        cluster.on(machine, "ip route flush exact 0.0.0.0/0")
        wait_until_reachable(cluster_ip)
    finally:
        cluster.down()
