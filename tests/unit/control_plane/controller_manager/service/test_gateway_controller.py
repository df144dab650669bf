"""What the gateway controller creates, and for which nodes."""

from control_plane.api.meta import Object, ObjectKey
from control_plane.controller_manager.service import certificate_rbac, gateway_nodes, ingress_controller
from control_plane.controller_manager.service.gateway_nodes import GatewayNode


def node(name: str, last: int, *, ready: bool = True, external: str = "", excluded: bool = False) -> Object:
    addresses = [{"type": "InternalIP", "address": f"10.0.0.{last}"}]
    if external:
        addresses.append({"type": "ExternalIP", "address": external})
    labels = {"node.kubernetes.io/exclude-from-external-load-balancers": ""} if excluded else {}
    return {
        "metadata": {"name": name, "labels": labels},
        "status": {"addresses": addresses, "conditions": [{"type": "Ready", "status": str(ready)}]},
    }


def test_gateway_nodes_are_ready_workers_with_control_plane_as_fallback() -> None:
    control_plane = node("a", 1, excluded=True)
    workers = [node("c", 3, external="192.0.2.3"), node("b", 2), node("d", 4, ready=False)]
    assert gateway_nodes.select_gateway_nodes([control_plane, *workers]) == [
        GatewayNode("b", ("10.0.0.2",), ("10.0.0.2",)),
        GatewayNode("c", ("10.0.0.3",), ("192.0.2.3",)),
    ]
    assert gateway_nodes.select_gateway_nodes([control_plane]) == [
        GatewayNode("a", ("10.0.0.1",), ("10.0.0.1",))
    ]


def test_gateway_node_is_selected_once_its_exclusion_label_is_false() -> None:
    excluded, included = node("a", 1, excluded=True), node("a", 1, excluded=True)
    included["metadata"]["labels"] = dict.fromkeys(included["metadata"]["labels"], "false")
    assert gateway_nodes.may_change_selection(excluded, included)
    selected_nodes = gateway_nodes.select_gateway_nodes([included, node("b", 2)])
    assert [selected.node for selected in selected_nodes] == ["a", "b"]


def test_confined_gateway_never_falls_back_to_other_nodes() -> None:
    nodes = [node("a", 1, excluded=True), node("b", 2), node("c", 3, ready=False)]
    assert [selected.node for selected in gateway_nodes.select_gateway_nodes(nodes, {"a"})] == ["a"]
    assert gateway_nodes.select_gateway_nodes(nodes, {"c"}) == []


def test_dual_stack_gateway_nodes_get_addresses_and_slices_per_family() -> None:
    dual_stack = node("a", 1, external="192.0.2.1")
    dual_stack["status"]["addresses"].append({"type": "InternalIP", "address": "fd00::1"})
    single_stack = node("b", 2)
    single_stack["status"]["addresses"] = [{"type": "InternalIP", "address": "fd00::2"}]
    selected = gateway_nodes.select_gateway_nodes([dual_stack, single_stack])
    assert [entry["ip"] for entry in gateway_nodes.load_balancer_addresses(selected)] == [
        "192.0.2.1",
        "fd00::1",
        "fd00::2",
    ]
    slices_by_name = gateway_nodes.build_endpoint_slices(selected, ObjectKey("default", "web"), {"http": 80})
    assert {
        name: (endpoint_slice["addressType"], [end["addresses"] for end in endpoint_slice["endpoints"]])
        for name, endpoint_slice in slices_by_name.items()
    } == {"web-0": ("IPv4", [["10.0.0.1"]]), "web-ipv6-0": ("IPv6", [["fd00::1"], ["fd00::2"]])}
    assert gateway_nodes.ip_family_spec(selected) and not gateway_nodes.ip_family_spec(selected[1:])


def test_gateway_endpoint_slices_hold_at_most_100_nodes() -> None:
    nodes = [GatewayNode(f"n{number:03}", ("10.0.0.1",), ("10.0.0.1",)) for number in range(150)]
    slices_by_name = gateway_nodes.build_endpoint_slices(
        nodes, ObjectKey("kube-system", "gateway"), {"http": 80}
    )
    assert {name: len(item["endpoints"]) for name, item in slices_by_name.items()} == {
        "gateway-0": 100,
        "gateway-1": 50,
    }


def test_gateway_role_grants_access_only_to_named_secrets() -> None:
    role, binding = certificate_rbac.role_and_binding("shop", ["b", "a", "b"], ingress_controller.ROLE)
    (rule,) = role["rules"]
    assert rule["resources"] == ["secrets"] and rule["resourceNames"] == ["a", "b"]
    assert binding["subjects"][0]["name"] == "system:gateways" and binding["metadata"]["namespace"] == "shop"


def test_cached_secret_is_stripped_to_certificate_data() -> None:
    secret = {"metadata": {"name": "s", "managedFields": []}, "data": {"tls.crt": "x", "password": "y"}}
    data = dict.fromkeys(secret["data"], "") | {"tls.crt": "x"}
    assert ingress_controller.strip_unneeded_secret_data(secret) == {"metadata": {"name": "s"}, "data": data}


def test_excluding_a_node_from_load_balancers_changes_the_gateway_nodes():
    included, excluded = node("a", 1), node("a", 1, excluded=True)
    assert gateway_nodes.may_change_selection(included, excluded)
    assert not gateway_nodes.may_change_selection(excluded, excluded)


def test_external_address_that_is_no_ip_is_not_advertised() -> None:
    (selected,) = gateway_nodes.select_gateway_nodes([node("a", 1, external="not an address")])
    assert selected.told == ("10.0.0.1",)
