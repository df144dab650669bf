"""The settings for proxies in front of the gateway are checked before they reach HAProxy."""

import pytest

from control_plane.component_base.flags import UsageError
from control_plane.node.gateway.__main__ import FLAG_SET, settings_from_flags
from kubeforge import errors
from kubeforge.config import gateway
from kubeforge.inventory import load


@pytest.mark.parametrize("name", ["trusted_proxies", "proxy_protocol_sources"])
@pytest.mark.parametrize("text", ["0.0.0.0/0", "::/1", "lb.example", "10.0.0.1/8", "fe80::1%a b"])
def test_invalid_or_universal_proxy_range_is_rejected(name, text):
    settings = gateway.GatewaySettings(enabled=True, **{name: (text,)})
    assert [key for key, _ in gateway.validate_settings(settings)] == [name]
    with pytest.raises(UsageError):
        settings_from_flags(FLAG_SET.parse([f"--{name.replace('_', '-')}={text}"]))


def test_proxy_protocol_sources_must_not_include_the_clusters_own_clients():
    settings = gateway.GatewaySettings(enabled=True, proxy_protocol_sources=("10.0.0.0/24", "10.1.0.5"))
    clients = {"machine w1": "10.0.0.7", "machine w2": "w2.example", "pod_cidr": "10.244.0.0/16"}
    ((key, problem),) = gateway.validate_settings(settings, clients)
    assert key == "proxy_protocol_sources" and "10.0.0.0/24 overlaps machine w1" in problem


def test_shared_client_cas_are_secret_names_on_the_ingress_class():
    settings = gateway.GatewaySettings(enabled=True, shared_client_cas=("pki/staff", "staff"))
    assert [key for key, _ in gateway.validate_settings(settings)] == ["shared_client_cas"]
    assert settings.class_annotations["kubeforge.io/shared-client-cas"] == "pki/staff,staff"


def test_inventory_rejects_proxy_protocol_sources_that_include_a_machine(tmp_path):
    path = tmp_path / "inventory.yml"
    path.write_text(
        "all:\n  children: {control_plane: {hosts: {cp1: {ansible_host: 192.0.2.11}}}}\n"
        "  vars: {kubeforge: {gateway: {enabled: true, proxy_protocol_sources: [192.0.2.0/24]}}}\n"
    )
    with pytest.raises(errors.ConfigError) as caught:
        load.load(path)
    assert "overlaps machine cp1" in " ".join(caught.value.problems)
    path.write_text(path.read_text().replace("192.0.2.0/24", "192.0.2.5"))
    assert load.load(path).settings.gateway.proxy_protocol_sources == ("192.0.2.5",)


def test_empty_flags_trust_no_proxy():
    settings = settings_from_flags(FLAG_SET.parse(["--trusted-proxies=", "--proxy-protocol-sources="]))
    assert (settings.trusted_proxies, settings.proxy_protocol_sources) == ((), ())


@pytest.mark.parametrize(
    ("name", "switch"), [("shared_hosts", "exclusive_hosts"), ("auth_url_hosts", "restrict_auth_urls")]
)
def test_list_of_hosts_needs_its_switch_and_valid_names(name, switch):
    def problems(*hosts, is_on=True):
        settings = gateway.GatewaySettings(enabled=True, **{name: hosts, switch: is_on})
        return [key for key, _ in gateway.validate_settings(settings)]

    assert problems("a.example", "*.b.example") == []
    assert problems("a.example", is_on=False) == problems("https://a.example") == problems("*") == [name]


@pytest.mark.parametrize(
    "fields",
    [
        {"host_namespaces": {"a.example": ()}},
        {"host_namespaces": {"a.example": ("shop+blog",)}},
        {"host_namespaces": {"a.example,b": ("shop",)}},
        {"host_namespaces": {"a.example": ("shop",)}, "shared_hosts": ("*.example",)},
        {"host_namespaces": {"a.example": ("shop",)}, "exclusive_hosts": False},
        {"external_name_hosts": ("a.example",), "external_names": True},
    ],
)
def test_exception_that_is_invalid_or_has_no_effect_is_rejected(fields):
    settings = gateway.GatewaySettings(enabled=True, **fields)
    assert [key for key, _ in gateway.validate_settings(settings)] == [next(iter(fields))]
