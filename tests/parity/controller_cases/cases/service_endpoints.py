"""Endpoints and EndpointSlices at their limits, with topology hints, and with unusual addresses."""

from collections import Counter

from tests.parity.controller_cases.case import field
from tests.parity.controller_cases.suite import Suite

_ZONES = {"a": "4", "b": "4", "c": "8"}


async def _create_nodes(case):
    """The shared node has no zone, which would turn automatic hints off."""
    await case.patch("Node", "shared", metadata={"labels": {"node-role.kubernetes.io/control-plane": ""}})
    for zone, cpu in _ZONES.items():
        status = {"allocatable": {"cpu": cpu}, "conditions": [{"type": "Ready", "status": "True"}]}
        await case.create("Node", zone, {"labels": {"topology.kubernetes.io/zone": zone}}, status=status)


SUITE = Suite(
    "endpoint,endpointslice,endpointslicemirroring",
    flags={"max-endpoints-per-slice": "3", "mirroring-max-endpoints-per-subset": "3"},
    setup=_create_nodes,
)
_AUTO = {"annotations": {"service.kubernetes.io/topology-mode": "Auto"}}


async def _create_service(case, metadata=None, **spec):
    spec = {"selector": {"app": "web"}, "ports": [{"port": 80}], **spec}
    await case.create("Service", "web", metadata, spec=spec)


async def _create_pods(case, nodes, first=1, **spec):
    for number, node in enumerate(nodes, first):
        status = {"podIP": f"10.0.0.{number}", "conditions": [{"type": "Ready", "status": "True"}]}
        status["podIPs"] = [{"ip": status["podIP"]}]
        await case.create_pod(f"pod{number}", {"labels": {"app": "web"}}, status, nodeName=node, **spec)


async def _endpoints(case):
    await case.settle()
    return [endpoint for item in await case.list("EndpointSlice") for endpoint in item.get("endpoints") or ()]


async def _note_hints(case, name):
    hints = Counter(str(field(endpoint, "hints.forZones.0.name")) for endpoint in await _endpoints(case))
    case.note(name, hints)


@SUITE.table(
    {
        "balanced": "abcc",
        "one-zone": "aaaa",
        "too-few": "ab",
        "overloaded": "abc",
        "no-zone": ["a", "b", "c", "shared"],
        "twelve": "aaaaaabbbccc",
    }
)
async def automatic_hints(case, nodes):
    await _create_pods(case, nodes)
    await case.settle()
    await _create_service(case, _AUTO)
    await _note_hints(case, "hints")
    case.note("events", await case.events())
    await case.patch("Service", "web", metadata={"annotations": None})
    await _note_hints(case, "disabled")
    case.note("later events", await case.events())


@SUITE.table({name: name for name in ("PreferClose", "PreferSameZone", "PreferSameNode")})
async def traffic_distribution_follows_the_service(case, distribution):
    await _create_pods(case, ["a", "shared"])
    await _create_service(case)
    for step, value in (("set", distribution), ("removed", None)):
        await case.patch("Service", "web", spec={"trafficDistribution": value})
        case.note(step, {endpoint["nodeName"]: endpoint.get("hints") for endpoint in await _endpoints(case)})


@SUITE.case
async def slices_are_filled_and_emptied(case):
    async def note_sizes(name):
        await case.settle()
        case.note(name, sorted(len(item["endpoints"] or ()) for item in await case.list("EndpointSlice")))

    await _create_pods(case, "aaaa")
    await case.settle()
    await _create_service(case)
    await note_sizes("created")
    await _create_pods(case, "a", 5)
    await note_sizes("added")
    await case.patch("Service", "web", spec={"selector": {"app": "none"}})
    await note_sizes("emptied")


@SUITE.table({"ready": 1001, "unready": 600}, slow=True)
async def endpoints_are_truncated_to_1000_addresses(case, ready):
    for number in range(1005):
        status = {"podIP": f"10.1.{number // 250}.{number % 250 + 1}"}
        status["conditions"] = [{"type": "Ready", "status": str(number < ready)}]
        await case.create_pod(f"pod{number}", {"labels": {"app": "web"}}, status, nodeName="a")
    await case.settle()
    await _create_service(case)
    endpoints = await case.wait_for("Endpoints", "web", "subsets")
    case.note("annotations", endpoints["metadata"]["annotations"])
    case.note("sizes", {key: len(value) for key, value in endpoints["subsets"][0].items()})


_SIDECAR = {"name": "sidecar", "image": "v1", "ports": [{"name": "http", "containerPort": 8080}]}


@SUITE.table(
    {
        "sidecar": ({}, {"initContainers": [{**_SIDECAR, "restartPolicy": "Always"}]}),
        "init-container": ({}, {"initContainers": [_SIDECAR]}),
        "other-protocol": ({"protocol": "UDP"}, {"containers": [_SIDECAR]}),
    }
)
async def named_port_is_resolved(case, row):
    port, spec = row
    await _create_pods(case, "a", **spec)
    await _create_service(case, ports=[{"port": 80, "targetPort": "http", "appProtocol": "h2c", **port}])
    await case.settle()
    case.note(
        "slices",
        [[item.get("ports") or None, item["endpoints"]] for item in await case.list("EndpointSlice")],
    )
    case.note("subsets", await case.get("Endpoints", "web", "subsets"))


@SUITE.case
async def rejected_write_is_reported(case):
    await case.reject("CREATE-endpointslices")
    await _create_service(case)
    await case.wait_until(case.events, "an Event")
    case.note("events", await case.events(messages=False))


@SUITE.table(
    {
        "too-many": [f"10.0.0.{number}" for number in range(1, 6)],
        "two-families": ["10.0.0.1", "fd00::1"],
    }
)
async def mirrored_addresses(case, addresses):
    await _create_service(case, selector=None)
    subsets = [{"addresses": [{"ip": ip} for ip in addresses], "ports": [{"port": 80}]}]
    await case.create("Endpoints", "web", subsets=subsets)
    case.note("addresses", sorted(endpoint["addresses"] for endpoint in await _endpoints(case)))
    case.note("events", await case.events())
    await case.delete("Service", "web")
    case.note("without Service", await _endpoints(case))


def _subsets(ready=("10.0.0.1", "10.0.0.2"), unready=(), port=80):
    addresses = {"addresses": ready, "notReadyAddresses": unready}
    subset = {key: [{"ip": ip} for ip in ips] for key, ips in addresses.items()}
    return [{**subset, "ports": [{"port": port}]}]


async def _create_mirror(case):
    await _create_service(case, selector=None)
    await case.create("Endpoints", "web", subsets=_subsets())
    return (await case.wait_until(lambda: case.names("EndpointSlice"), "an EndpointSlice"))[0]


async def _note_mirror(case, name="slices"):
    await case.settle()
    slices = []
    for item in await case.list("EndpointSlice"):
        readiness = {entry["addresses"][0]: entry["conditions"] for entry in item["endpoints"] or ()}
        slices.append([sorted(item["metadata"]["labels"].items()), item["ports"], sorted(readiness.items())])
    case.note(name, sorted(slices, key=str))


@SUITE.table(
    {
        "address": {"subsets": _subsets(["10.0.0.1", "10.0.0.3"])},
        "readiness": {"subsets": _subsets(["10.0.0.1"], ["10.0.0.2"])},
        "port": {"subsets": _subsets(port=81)},
        "emptied": {"subsets": None},
        "unready-beyond-limit": {"subsets": _subsets(["10.0.0.1", "10.0.0.2", "10.0.0.3"], ["10.0.0.4"])},
        "label": {"metadata": {"labels": {"a": "b"}}},
    }
)
async def mirror_follows_its_endpoints(case, patch):
    await _create_mirror(case)
    await case.patch("Endpoints", "web", **patch)
    await _note_mirror(case)


@SUITE.case
async def edited_mirror_is_repaired(case):
    await case.patch("EndpointSlice", await _create_mirror(case), endpoints=[])
    await _note_mirror(case)


@SUITE.table(
    {"service": ("kubernetes.io/service-name", 0), "manager": ("endpointslice.kubernetes.io/managed-by", 1)}
)
async def relabeled_mirror_is_replaced(case, row):
    label, kept = row
    relabeled = await _create_mirror(case)
    await case.settle()
    await case.patch("EndpointSlice", relabeled, metadata={"labels": {label: "other"}})
    await case.settle()
    names = await case.names("EndpointSlice")
    case.note("kept", relabeled in names)
    case.note("replacements", len(names) - kept, accepted="relabeled-mirrored-slice")
    assert case.is_upstream or len(names) == kept + 1


@SUITE.case
async def mirror_is_created_after_a_rejected_write(case):
    await case.reject("CREATE-endpointslices")
    await _create_service(case, selector=None)
    await case.create("Endpoints", "web", subsets=_subsets())
    await _note_mirror(case, "while rejected")
    await case.reject(None)
    await case.patch("Endpoints", "web", subsets=_subsets(port=81))  # This ends the backoff.
    await case.wait_until(lambda: case.names("EndpointSlice"), "an EndpointSlice")
    await _note_mirror(case)
