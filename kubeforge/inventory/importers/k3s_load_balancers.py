"""Imports kube-vip and MetalLB from the k3s-ansible fork that installs them; pure.

Source: techno-tim/k3s-ansible's inventory/sample/group_vars/all.yml.
"""

from kubeforge.inventory.importers.result import Imported, set_nested_value
from kubeforge.inventory.importers.tracking import TrackedValue


def import_load_balancers(variables: TrackedValue, result: Imported) -> None:
    """Import the API's virtual IP and the addresses of LoadBalancer Services."""
    if variables["apiserver_endpoint"]:
        result.copy_scalar_setting("api.vip", variables["apiserver_endpoint"])
        result.copy_scalar_setting("api.vip_interface", variables["kube_vip_iface"])
        variables["kube_vip_arp"].accept_if_one_of(True, "true")
        variables["kube_vip_bgp"].accept_if_one_of(False, "false")
    # The playbook installs kube-vip's cloud provider instead of MetalLB if it has a range.
    ranges = (
        variables["kube_vip_lb_ip_range"] or variables["metal_lb_ip_range"] or variables["metallb_ip_range"]
    )
    result.set_setting("metal_load_balancer.addresses", ranges.read_comma_separated(), ranges)
    if not ranges or variables["kube_vip_lb_ip_range"]:
        return
    variables["metal_lb_type"].accept_if_one_of("native", "frr")
    if variables["metal_lb_mode"].read_scalar(only=("layer2", "bgp")) != "bgp":
        return
    own_asn, peer_asn = (variables[f"metal_lb_bgp_{side}_asn"].read_text() for side in ("my", "peer"))
    address = variables["metal_lb_bgp_peer_address"].read_text()
    if own_asn.isdecimal() and peer_asn.isdecimal() and address:
        bgp = {"asn": int(own_asn), "peers": [{"address": address, "asn": int(peer_asn)}]}
        set_nested_value(result.settings, "network.bgp", bgp)
    else:
        variables["metal_lb_mode"].reject("the peer or an AS number is missing; set network.bgp")
