"""The settings `dns` and `http_proxy`: their validation, objects and variables."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeforge import errors, resources
from kubeforge.converge import http_proxy
from kubeforge.inventory import load, model
from kubeforge.objects import manifests
from kubeforge.preflight import facts, immutable_settings

SERVICE, DEPLOYMENT, ROLE = (
    "Service kube-system/kube-dns",
    "Deployment kube-system/coredns",
    "ClusterRole kubeforge:cluster-dns",
)


def inventory_with(directory: Path, **settings: Any) -> model.Inventory:
    groups = {
        "control_plane": {"hosts": {"cp": {"ansible_host": "10.0.0.1"}}},
        "workers": {"hosts": {"w": {"ansible_host": "10.0.0.2"}}},
    }
    path = directory / "inventory.yml"
    path.write_text(yaml.safe_dump({"all": {"vars": {"kubeforge": settings}, "children": groups}}))
    return load.load(path)


@pytest.mark.parametrize(
    ("provider", "applied", "removed"),
    [
        ("kubeforge", {SERVICE, ROLE}, {DEPLOYMENT}),
        ("coredns", {SERVICE, DEPLOYMENT}, {ROLE}),
        ("external", set(), {ROLE}),
    ],
)
def test_each_dns_provider_manages_only_its_own_objects(
    provider: str, applied: set[str], removed: set[str], tmp_path: Path
) -> None:
    values = manifests.template_values(inventory_with(tmp_path, dns={"provider": provider}), b"CA", "", "")
    for select, expected in ((manifests.render, applied), (manifests.disabled_addon_objects, removed)):
        objects = select(resources.path("templates/addons"), values)
        assert set(map(manifests.display_name, objects)) & {SERVICE, DEPLOYMENT, ROLE} == expected


@pytest.mark.parametrize(
    ("dns", "is_refused"),
    [
        ({"address": "10.96.0.3"}, True),
        ({"address": "169.254.25.10"}, False),
        ({"address": "10.96.0.3", "provider": "external"}, False),
    ],
)
def test_the_dns_service_of_a_running_cluster_keeps_its_address(
    dns: dict[str, str], is_refused: bool, tmp_path: Path
) -> None:
    running = facts.Facts(flags={"cluster-dns": "10.96.0.10"})
    assert any(immutable_settings.find_problems(inventory_with(tmp_path, dns=dns), running)) is is_refused


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"dns": {"upstream_servers": ["dns.example"]}}, "is not a name server"),
        ({"dns": {"upstream_servers": ["fe80::1%x } import y"]}}, "is not a name server"),
        ({"dns": {"upstream_servers": ["10.96.0.10"]}}, "would loop"),
        ({"dns": {"resolv_conf": "/etc/pods-resolv.conf"}}, "give the file's text"),
        ({"dns": {"resolv_conf": "search corp.example"}}, "need a name server"),
        ({"dns": {"resolv_conf": "nameserver 127.0.0.53"}}, "pods cannot reach"),
        ({"dns": {"hosts": {"*.local": "10.0.0.9"}}}, "would also match the names in cluster.local"),
        ({"dns": {"hosts": {"a.*.example": "10.0.0.9"}}}, "is not a domain name"),
        ({"dns": {"hosts": {"a.example": "10.0.0"}}}, "'10.0.0' is not an IP address"),
        ({"dns": {"stub_domains": {"a {": ["10.0.0.9"]}}}, "is not a domain name"),
        ({"dns": {"stub_domains": {"a": ["10.0.0.9"], "A.": ["10.0.0.8"]}}}, "listed twice"),
        ({"dns": {"hosts": {"db.cluster.local": ["10.0.0.9"]}}}, "create a Service"),
        ({"dns": {"provider": "external", "hosts": {"a": ["10.0.0.9"]}}}, "has no effect"),
        ({"dns": {"address": "10.96.0.1"}}, "is reserved"),
        ({"http_proxy": {"url": "http://me:s3cret@proxy:3128\n"}}, "move them"),
        ({"http_proxy": {"url": 'http://proxy";'}}, "is not the URL"),
        ({"http_proxy": {"url": "http://proxy", "no_proxy": ["a,b"]}}, "one in each list item"),
        ({"http_proxy": {"username": "me", "password": "s3cret"}}, "is required"),
    ],
)
def test_invalid_dns_and_http_proxy_settings_are_rejected(
    settings: dict[str, Any], message: str, tmp_path: Path
) -> None:
    with pytest.raises(errors.ConfigError) as raised:
        inventory_with(tmp_path, **settings)
    (problem,) = raised.value.problems
    assert message in problem and "s3cret" not in problem


def test_http_proxy_is_bypassed_for_cluster_networks(tmp_path: Path) -> None:
    settings = {
        "url": "http://proxy:3128",
        "username": "me",
        "password": 'a"\n$@',
        "no_proxy": ["apt.example"],
    }
    inventory = inventory_with(tmp_path, http_proxy=settings)
    proxy_vars = http_proxy.proxy_variables(inventory, inventory.control_plane[0])
    environment = proxy_vars["kubeforge_proxy_environment"]
    assert environment["HTTPS_PROXY"] == "http://me:a%22%0A%24%40@proxy:3128"
    direct = set(environment["NO_PROXY"].split(","))
    assert {"10.244.0.0/16", "10.96.0.0/12", ".cluster.local", "10.0.0.1", "apt.example"} <= direct
    assert "10.0.0.2" not in direct
    assert proxy_vars["kubeforge_apt_proxy"]["Acquire::http::Proxy::apt.example"] == "DIRECT"
