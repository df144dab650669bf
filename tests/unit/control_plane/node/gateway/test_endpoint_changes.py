"""A change of endpoints gives the files of a full compilation, without doing its work."""

import random

import pytest

from control_plane.api.meta import ObjectKey
from control_plane.lib.gateway import gateway_api, ingress, limits
from control_plane.lib.gateway.model import Endpoint, merge_plans
from control_plane.node.gateway import haproxy_config, installed_servers
from control_plane.node.gateway.configuration import Configuration
from tests.support import gateways
from tests.unit.control_plane.lib.gateway.ingresses import CLASSES

SETTINGS = haproxy_config.Settings()
ANNOTATIONS = (
    {},
    {"service_upstream": "true"},
    {"ssl_passthrough": "true"},
    {"default_backend": "b", "custom_http_errors": "404"},
    {"allowlist_source_range": "192.0.2.0/24", "backend_protocol": "HTTPS"},
)


def compile_cluster(pods):
    route = gateways.route("r", gateways.rule("a", "c"))
    cluster = gateways.cluster(gateways.gateway(gateways.listener()), route, services=pods)
    for service in cluster.services.values():
        service["spec"]["clusterIP"] = "10.96.0.9"
    ingresses = tuple(
        gateways.ingress(f"i{number}", f"h{number}.example", {"/": "a"}, **annotations)
        for number, annotations in enumerate(ANNOTATIONS)
    )
    plan = ingress.compile_ingresses(
        ingress.Cluster(ingresses, CLASSES, cluster.services, {}, cluster.slices_of)
    )
    return cluster, merge_plans(plan, gateway_api.build_plan(cluster).plan)


@pytest.mark.parametrize("servers", [limits.NAMESPACE_SERVERS, 40])
def test_updated_files_equal_those_of_a_full_compilation(monkeypatch, servers):
    monkeypatch.setattr(limits, "NAMESPACE_SERVERS", servers)
    generator, pods = random.Random(1), {name: [("10.0.0.1", 80)] for name in "abc"}
    configuration = Configuration(compile_cluster(pods)[1], {}, SETTINGS, b"")
    for _ in range(60):
        name, before = generator.choice("abc"), configuration.slots
        pods[name] = [(f"10.0.0.{n}", 80) for n in generator.sample(range(1, 30), generator.randrange(12))]
        cluster, plan = compile_cluster(pods)
        changed = configuration.affected_services({ObjectKey("default", name)})
        configuration.update_endpoints(changed, cluster.services, cluster.slices_of)
        assert configuration.files == Configuration(plan, before, SETTINGS, b"").files


def test_installed_files_are_updated_as_a_compilation_would_within_their_slots():
    generator, pods = random.Random(1), {name: [("10.0.0.1", 80)] for name in "abc"}
    plan = compile_cluster(pods)[1]
    first = Configuration(plan, {}, SETTINGS, b"")
    slots, files = first.slots, first.files.contents
    config = files[haproxy_config.CONFIG]
    for _ in range(60):
        name, prefix = generator.choice("abc"), generator.choice(("10.0.0.", "fd00::"))
        endpoints = [Endpoint(f"{prefix}{n}", 80) for n in generator.sample(range(9), generator.randrange(7))]
        sources = installed_servers.read_sources(files[haproxy_config.SOURCES], {ObjectKey("default", name)})
        update = installed_servers.update_servers(config, sources, lambda _, endpoints=endpoints: endpoints)
        assert all(slots[backend] == old for backend, old in update.before.items())
        slots, config = {**slots, **update.after}, update.config
        assert sources
        for backend in sources:
            used = set(filter(None, slots[backend]))
            assert used <= set(endpoints) and len(used) == min(len(endpoints), 4)
        assert config == haproxy_config.render(plan, slots, SETTINGS, b"").contents[haproxy_config.CONFIG]


def test_only_the_changed_service_is_read_and_rendered(monkeypatch):
    pods = {name: [("10.0.0.1", 80)] for name in "abc"}
    configuration = Configuration(compile_cluster(pods)[1], {}, SETTINGS, b"")
    cluster, _ = compile_cluster(pods | {"c": [("10.0.0.2", 80)]})
    lines, encode = [], haproxy_config._encode_ascii_lines
    monkeypatch.setattr(
        haproxy_config, "_encode_ascii_lines", lambda new: encode(lines.append(line) or line for line in new)
    )
    changed = configuration.affected_services({ObjectKey("default", "c"), ObjectKey("default", "unused")})
    configuration.update_endpoints(changed, cluster.services, cluster.slices_of)
    assert changed == [ObjectKey("default", "c")]
    assert len(lines) == 4 and lines[0] == "    server s0 10.0.0.2:80"
