"""The allocation of pod CIDRs, and the life cycle of ServiceCIDRs."""

from tests.parity.controller_cases.suite import Suite

SUITE = Suite(
    "nodeipam,service-cidr-controller,ttl",
    flags={
        "cluster-cidr": "10.128.0.0/22,fd00::/60",
        "service-cluster-ip-range": "10.128.1.0/24,fd00:0:0:4::/108",
        "node-cidr-mask-size-ipv6": "62",
    },
)


@SUITE.case
async def pod_cidrs_avoid_services_and_are_reused_when_they_run_out(case):
    await case.wait_for("Node", "shared", "spec.podCIDRs")
    first, second, third = map(case.scoped, ("first", "second", "third"))
    await case.create("Node", first, spec={"podCIDRs": ["10.128.2.0/24", "fd00:0:0:8::/62"]})
    await case.settle()
    await case.create("Node", second)
    case.note("last free", (await case.wait_for("Node", second, "spec.podCIDRs"))["spec"])
    await case.create("Node", third)

    async def events_of_third():
        # With a stale cache, upstream can report the second node too.
        return [event for event in await case.events() if third in event]

    case.note("events", await case.wait_until(events_of_third, "an Event"))
    await case.delete("Node", first)
    node = await case.wait_for("Node", third, "spec.podCIDRs")
    case.note("reused", [node["spec"]["podCIDR"], node["metadata"]["annotations"]])


async def _note_service_cidr(case, name):
    await case.settle()
    cidr = await case.get("ServiceCIDR", case.namespace)
    condition = cidr["status"]["conditions"][0]
    case.note(name, [cidr["metadata"]["finalizers"], *map(condition.get, ("status", "reason", "message"))])


async def _create_used_service_cidr(case, prefix):
    await case.create("ServiceCIDR", case.namespace, spec={"cidrs": [f"{prefix}.0/24"]})
    await _note_service_cidr(case, "created")
    await case.create("Service", "web", spec={"clusterIP": f"{prefix}.9", "ports": [{"port": 80}]})
    await case.settle()
    await case.delete("ServiceCIDR", case.namespace)
    await _note_service_cidr(case, "deleted")


@SUITE.case
async def service_cidr_in_use_is_kept(case):
    await _create_used_service_cidr(case, "172.20.0")


@SUITE.table({"unused": "172.21.0", "covered": "172.22.0"}, slow=True)
async def service_cidr_is_deleted_when_nothing_needs_it(case, prefix):
    await _create_used_service_cidr(case, prefix)
    if prefix == "172.21.0":
        await case.delete("Service", "web")
    else:
        await case.create("ServiceCIDR", case.scoped("wider"), spec={"cidrs": [f"{prefix}.0/20"]})
    await case.wait_for_deletion("ServiceCIDR", case.namespace)


@SUITE.case
async def pod_cidrs_outside_the_cluster_cidr_are_kept(case):
    await case.create("Node", case.namespace, spec={"podCIDRs": ["10.200.0.0/24", "fd01::/64"]})
    await case.settle()
    case.note("CIDRs", await case.get("Node", case.namespace, "spec.podCIDRs"))
    await case.delete("Node", case.namespace)
    await case.settle()
    case.note("events", await case.events())
