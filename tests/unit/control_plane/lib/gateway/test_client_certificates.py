"""Client certificates: which CAs each port requires, and why a CA may be unavailable."""

from typing import Any

import pytest

from control_plane.api.meta import Object, ObjectKey
from control_plane.lib.gateway import gateway_api
from tests.support.gateways import (
    build_object,
    ca_config_map,
    cluster,
    create_ca,
    gateway,
    listener,
    tls_secret,
)

SHOWN = {"certificateRefs": [{"name": "shown"}]}
SECRETS = {ObjectKey("default", "shown"): tls_secret(create_ca("h.example").pair)}
CONFIG_MAPS = {
    ObjectKey("default", "one"): ca_config_map(create_ca("one")),
    ObjectKey("default", "two"): ca_config_map(create_ca("two")),
    ObjectKey("default", "empty"): {"data": {}},
    ObjectKey("other", "far"): ca_config_map(create_ca("far")),
}


def client_validation(*names: str, mode: str = "", **extra: str) -> Object:
    """A port's client validation setting, with the CAs in these ConfigMaps."""
    references = [{"group": "", "kind": "ConfigMap", "name": name, **extra} for name in names]
    return {"validation": {"caCertificateRefs": references, **({"mode": mode} if mode else {})}}


def tls_listener(name: str = "https", port: int = 443, protocol: str = "HTTPS", **extra: Any) -> Object:
    mode = {"mode": "Terminate"} if protocol == "TLS" else {}
    return listener(name, port, protocol, tls={**SHOWN, **mode}, **extra)


def gateway_with_client_validation(
    *listeners: Object, default: Object, ports: dict[int, Object] | None = None, **extra: Any
) -> Object:
    item = gateway(*listeners, **extra)
    per_port = [{"port": port, "tls": tls} for port, tls in (ports or {}).items()]
    item["spec"]["tls"] = {"frontend": {"default": default, "perPort": per_port}}
    return item


def plan_gateways(*objects: Object, own_ports: bool = True) -> gateway_api.Outcome:
    return gateway_api.build_plan(
        cluster(
            *objects,
            secrets=SECRETS,
            config_maps=CONFIG_MAPS,
            port_of=(lambda _, port: 20000 + port) if own_ports else None,
        )
    )


def listener_reasons(outcome: gateway_api.Outcome, number: int = 0) -> dict[str, str]:
    """The reasons of the Accepted, ResolvedRefs and Programmed conditions, by listener."""
    return {
        entry.name: " ".join(entry.states[kind].reason for kind in ("Accepted", "ResolvedRefs", "Programmed"))
        for entry, _ in outcome.gateways[number].listeners
    }


def client_validation_by_port(outcome: gateway_api.Outcome) -> dict[int, tuple[str, bool] | None]:
    """For each public port, the CA certificates and whether a client certificate is required."""
    pems = {ca.name: ca.pem.decode() for ca in outcome.plan.authorities}
    maps = {obj["data"].get("ca.crt"): key.name for key, obj in CONFIG_MAPS.items()}
    return {
        frontend.public: (maps[pems[frontend.clients.authorities]], frontend.clients.is_required)
        if frontend.clients
        else None
        for frontend in outcome.plan.frontends
    }


def test_per_port_client_validation_overrides_default() -> None:
    outcome = plan_gateways(
        gateway_with_client_validation(
            listener(),
            tls_listener(),
            tls_listener("other", 8443),
            tls_listener("open", 9443),
            tls_listener("stream", 7443, "TLS"),
            default=client_validation("one"),
            ports={
                8443: client_validation("two", mode="AllowInsecureFallback"),
                9443: {},
                80: client_validation("none"),
            },
        )
    )
    assert set(listener_reasons(outcome).values()) == {"Accepted ResolvedRefs Programmed"}
    assert client_validation_by_port(outcome) == {
        80: None,
        443: ("one", True),
        7443: ("one", True),
        8443: ("two", False),
        9443: None,
    }


@pytest.mark.parametrize(
    ("wanted", "reason"),
    [
        pytest.param(client_validation("none"), "InvalidCACertificateRef", id="no-config-map"),
        pytest.param(client_validation("empty"), "InvalidCACertificateRef", id="no-certificate"),
        pytest.param(client_validation("one", kind="Service"), "InvalidCACertificateKind", id="kind"),
        pytest.param(client_validation("one", group="a.example"), "InvalidCACertificateKind", id="group"),
        pytest.param(client_validation("far", namespace="other"), "RefNotPermitted", id="no-grant"),
    ],
)
def test_port_without_valid_client_ca_is_not_served_but_others_are(wanted: Object, reason: str) -> None:
    outcome = plan_gateways(gateway_with_client_validation(listener(), tls_listener(), default=wanted))
    assert listener_reasons(outcome) == {
        "http": "Accepted ResolvedRefs Programmed",
        "https": f"NoValidCACertificate {reason} Invalid",
    }
    assert client_validation_by_port(outcome) == {80: None}


def test_one_valid_ca_ref_suffices_and_invalid_one_is_reported() -> None:
    outcome = plan_gateways(
        gateway_with_client_validation(tls_listener(), default=client_validation("none", "one"))
    )
    assert listener_reasons(outcome) == {"https": "Accepted InvalidCACertificateRef Programmed"}
    assert client_validation_by_port(outcome) == {443: ("one", True)}


def test_cross_namespace_client_ca_needs_reference_grant() -> None:
    item = gateway_with_client_validation(
        tls_listener(),
        default=client_validation("far", namespace="other"),
        ports={8443: client_validation("one")},
    )
    source = {"group": "gateway.networking.k8s.io", "kind": "Gateway", "namespace": "default"}
    target = {"group": "", "kind": "ConfigMap", "name": "far"}
    grant = build_object("ReferenceGrant", "g", {"from": [source], "to": [target]}, namespace="other")
    assert gateway_api.config_maps_of(cluster(item).objects) == {ObjectKey("default", "one")}
    assert gateway_api.config_maps_of(cluster(item, grant).objects) == {
        ObjectKey("default", "one"),
        ObjectKey("other", "far"),
    }
    assert client_validation_by_port(plan_gateways(item, grant)) == {443: ("far", True)}


def test_listener_set_inherits_gateway_client_validation() -> None:
    item = gateway_with_client_validation(listener(), default=client_validation("one"))
    item["spec"]["allowedListeners"] = {"namespaces": {"from": "All"}}
    spec = {"parentRef": {"name": "web"}, "listeners": [tls_listener()]}
    assert client_validation_by_port(plan_gateways(item, build_object("ListenerSet", "more", spec))) == {
        80: None,
        443: ("one", True),
    }


def test_shared_port_rejects_conflicting_client_validation() -> None:
    """On node addresses, port 443 is shared with Ingresses, which request no client certificate."""
    outcome = plan_gateways(
        gateway_with_client_validation(
            tls_listener(), tls_listener("own", 8443), default=client_validation("one"), name="old", age=5
        ),
        gateway_with_client_validation(
            tls_listener("same", 8443, hostname="a.example"),
            default=client_validation("one"),
            name="same",
            age=4,
        ),
        gateway_with_client_validation(
            tls_listener("else", 8443, hostname="b.example"),
            default=client_validation("two"),
            name="else",
            age=3,
        ),
        gateway(tls_listener("none", 8443, hostname="c.example"), tls_listener(), name="none", age=2),
        own_ports=False,
    )
    unavailable = "PortUnavailable ResolvedRefs Invalid"
    programmed = "Accepted ResolvedRefs Programmed"
    assert [listener_reasons(outcome, number) for number in range(4)] == [
        {"https": unavailable, "own": programmed},
        {"same": programmed},
        {"else": unavailable},
        {"none": unavailable, "https": programmed},
    ]
    assert client_validation_by_port(outcome) == {443: None, 8443: ("one", True)}
