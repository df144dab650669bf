"""Example values of the cloud settings, grouped into features, and the inventories that combine them.

A setting is named by its dotted path. `cloud.pools.KEY` sets a key of the pool `work`.
"""

import functools
import itertools
import os
import random
from collections.abc import Mapping, Sequence
from typing import Any, Literal

import msgspec

from tests.convergence import pairwise

SEED = int(os.environ.get("CONVERGENCE_SEED", "1"))
CLOUDS = ("aws", "gcp", "azure")
type Settings = Mapping[str, Any]
type Row = Mapping[str, str]

#: Settings that have no example, with the reason.
EXEMPTIONS = {
    "cloud.pools.kubelet": "it changes no cloud resource, and is the top-level `kubelet` for one pool",
}
#: Cluster settings that would change cloud resources, but that every cloud rejects, with its message.
UNSUPPORTED: dict[str, tuple[Settings, str]] = {
    "dual-stack": (
        {"pod_cidr": "10.244.0.0/16,fd00:10:244::/56", "service_cidr": "10.96.0.0/12,fd00:10:96::/112"},
        "IPv6 is not supported in a cloud",
    ),
    "wireguard": ({"network.encryption": "wireguard"}, "whose firewall blocks it"),
    "ipsec": ({"network.encryption": "ipsec"}, "whose firewall blocks it"),
}
CSI_IMAGES = {
    f"images.csi.{name}": f"mirror.example.org/csi/{name.replace('_', '-')}:v1"
    for name in ("driver", "provisioner", "attacher", "resizer", "registrar", "liveness_probe")
}
_OFFICE, _BRANCH = "192.0.2.0/25", "192.0.2.128/25"
_PLUGINS = ("calico", "cilium", "flannel")


class Site(msgspec.Struct, frozen=True, kw_only=True):
    """What an account has before the cluster. Those in `VALUES` are valid, but need not exist."""

    network: str
    private: tuple[str, ...]
    public: tuple[str, ...]
    security_group: str
    dns_zone: str
    backend: str = "file:///srv/pulumi"


class Cloud(msgspec.Struct, frozen=True, kw_only=True):
    """The values that differ between clouds."""

    account: Settings
    other_region: str
    zones: tuple[str, ...]
    tunnel: str
    arm_size: str
    gpu_size: str
    other_size: str
    registry: str
    images: tuple[str, str]
    site: Site


_SUBSCRIPTION = "00000000-0000-0000-0000-000000000001"
_HUB = f"/subscriptions/{_SUBSCRIPTION}/resourceGroups/hub/providers/Microsoft.Network"
VALUES = {
    "aws": Cloud(
        account={"cloud.region": "eu-central-1"},
        other_region="eu-west-1",
        zones=("eu-central-1a", "eu-central-1b", "eu-central-1c"),
        tunnel="ssm",
        arm_size="m7g.large",
        gpu_size="g4dn.xlarge",
        other_size="t3.small",
        registry="123456789012.dkr.ecr.eu-central-1.amazonaws.com",
        images=("ami-00000000000000001", "ami-00000000000000003"),
        site=Site(
            network="vpc-1",
            private=("subnet-1", "subnet-2", "subnet-3"),
            public=("subnet-4", "subnet-5", "subnet-6"),
            security_group="sg-1",
            dns_zone="Z1",
        ),
    ),
    "gcp": Cloud(
        account={"cloud.region": "europe-west3", "cloud.project": "testing-1"},
        other_region="europe-west4",
        zones=("europe-west3-a", "europe-west3-b", "europe-west3-c"),
        tunnel="iap",
        arm_size="t2a-standard-2",
        gpu_size="g2-standard-4",
        other_size="e2-small",
        registry="europe-west3-docker.pkg.dev/images-1/shop",
        images=("projects/images-1/global/images/base", "projects/images-1/global/images/gpu"),
        site=Site(
            network="projects/host-1/global/networks/shared",
            private=("nodes",),
            public=("nodes",),
            security_group="office",
            dns_zone="example-org",
        ),
    ),
    "azure": Cloud(
        account={"cloud.region": "westeurope", "cloud.subscription": _SUBSCRIPTION},
        other_region="northeurope",
        zones=("1", "2", "3"),
        tunnel="",
        arm_size="Standard_D2ps_v6",
        gpu_size="Standard_NC4as_T4_v3",
        other_size="Standard_D2s_v5",
        registry=_HUB.replace("Network", "ContainerRegistry/registries/shop"),
        images=("/communityGalleries/example/images/base", "example:gpu:gen2:latest"),
        site=Site(
            network=f"{_HUB}/virtualNetworks/shared",
            private=("nodes",),
            public=("edge",),
            security_group=f"{_HUB}/applicationSecurityGroups/office",
            dns_zone=f"{_HUB}/dnsZones/example.org",
        ),
    ),
}


class Feature(msgspec.Struct, frozen=True):
    """Settings that are turned on together. `change` says how a cluster gets from one level to another:

    - `free`: every walk that changes its cluster changes it.
    - `slow`: it replaces machines, so only one walk changes it.
    - `rejected`: `up` refuses to change it.
    - `kept`: a walk has one level from start to end.
    """

    levels: Mapping[str, Settings]
    change: Literal["free", "slow", "rejected", "kept"] = "free"


def _switch(settings: Settings, change: Any = "free") -> Feature:
    return Feature({"off": {}, "on": settings}, change)


def features(cloud: str, site: Site | None = None, plugin: str = _PLUGINS[0]) -> dict[str, Feature]:
    """Return a cloud's features. `plugin` is the third-party CNI plugin."""
    values = VALUES[cloud]
    site = site or values.site
    modes = filter(None, ("bastion", "public", "private", values.tunnel))
    existing_network = {
        "cloud.existing.vpc" if cloud == "aws" else "cloud.existing.network": site.network,
        "cloud.existing.private": site.private,
        "cloud.existing.public": site.public,
    }
    control_plane = {
        "size": values.arm_size,
        "architecture": "aarch64",
        "disk": 50,
        "zones": values.zones[1:2],
    }
    pool = {"size": values.gpu_size, "disk": 60, "image": values.images[1], "zones": values.zones[:1]}
    spare_pool = {"name": "spare", "count": 1, "spot": True, "architecture": "aarch64"}
    keys = {} if cloud == "aws" else {"backup.s3.access_key": "key", "backup.s3.secret_key": "secret"}
    return {
        "access": Feature({mode: {"cloud.access.mode": mode} for mode in modes}, "rejected"),
        "haproxy": _switch({"cloud.api_load_balancer": "haproxy"}, "rejected"),
        "existing network": _switch(existing_network, "rejected"),
        "dns": _switch({"cloud.dns.name": "api.example.org", "cloud.dns.zone": site.dns_zone}, "rejected"),
        # The default range contains this one, and going back to it would still replace the subnets.
        "network": _switch({"cloud.network": "10.80.0.0/18"}, "rejected"),
        "backend": _switch({"cloud.backend": site.backend}, "rejected"),
        # These two apply only to the bastion, HAProxy machines or nodes that are created later.
        "image": _switch({"cloud.image": values.images[0]}, "kept"),
        "debian 12": _switch({"cloud.debian_release": 12}, "kept"),
        # The simulations cannot change the identity of an existing machine.
        "registries": _switch({"cloud.registries": [values.registry]}, "kept"),
        "cni plugin": _switch({"network.plugin": plugin}),
        # Zones can only be appended, which `Walk.settings` does.
        "zones": _switch({"cloud.zones": values.zones}, "kept"),
        "control-plane count": Feature({str(n): {"cloud.control_plane.count": n} for n in (1, 3)}),
        "control-plane machines": _switch(
            {f"cloud.control_plane.{key}": value for key, value in control_plane.items()}, "slow"
        ),
        "pool count": Feature(
            {
                "1": {"cloud.pools.count": 1},
                "2": {"cloud.pools.count": 2, "cloud.pools.min": 1, "cloud.pools.max": 4},
            }
        ),
        "pool machines": _switch(
            {f"cloud.pools.{key}": value for key, value in {**pool, "without": ["work-1"]}.items()}, "slow"
        ),
        "pool labels": _switch(
            {
                "cloud.pools.labels": {"tier": "web"},
                "cloud.pools.taints": [{"key": "web", "effect": "NoSchedule"}],
            }
        ),
        "spot pool": _switch({"cloud.pools": [spare_pool]}),
        "security groups": _switch({"cloud.existing.security_groups": [site.security_group]}),
        "ssh_from": _switch({"cloud.access.ssh_from": [_OFFICE, _BRANCH]}),
        "api_from": Feature(
            {
                "one": {"cloud.access.api_from": [_BRANCH]},
                "two": {"cloud.access.api_from": [_OFFICE, _BRANCH]},
            }
        ),
        "nodes_from": _switch({"cloud.access.nodes_from": [_BRANCH]}),
        "metrics": _switch({"cloud.access.metrics": True}),
        "small machines": _switch(
            {f"cloud.{name}_size": values.other_size for name in ("bastion", "haproxy")}
        ),
        "tags": _switch({"cloud.tags": {"team": "one"}}),
        "csi": Feature({"off": {"cloud.csi": False}, "on": CSI_IMAGES}),
        "gateway": _switch({"gateway.enabled": True}),
        "monitoring": _switch({"monitoring.enabled": True}),
        "backup": _switch({"backup.schedule": "6h", "backup.target": "s3://backups/prod", **keys}),
    }


_NEEDS_NETWORK = ({"access": "private"}, {"security groups": "on"})
_CONFLICTS = {
    "aws": (
        {"access": "ssm", "ssh_from": "on"},
        # An existing network needs the zones of its subnets.
        *({"zones": "off", **level} for level in ({"existing network": "on"}, *_NEEDS_NETWORK)),
    ),
    "gcp": ({"access": "iap", "ssh_from": "on"},),
    "azure": ({"access": "private", "haproxy": "off"},),
}


def is_allowed(cloud: str, row: Row) -> bool:
    """Return whether the product accepts a row, which may be partial."""
    if row.get("existing network") == "off" and any(level.items() <= row.items() for level in _NEEDS_NETWORK):
        return False
    return not any(conflict.items() <= row.items() for conflict in _CONFLICTS[cloud])


class Walk(msgspec.Struct, frozen=True):
    """A cluster that is created with the levels `first`, and is then changed to `last`.

    Without `first`, it is only created with `last` and deleted, which takes a fifth of the time.
    """

    cloud: str
    number: int
    first: Row | None
    last: Row

    @property
    def rows(self) -> list[Row]:
        return [row for row in (self.first, self.last) if row]

    def settings(self, row: Row, site: Site | None = None) -> dict[str, Any]:
        """Return the settings of `first`, `last` or a variant of it, by their paths."""
        settings = {"name": "prod", "provider": self.cloud, **VALUES[self.cloud].account}
        for name, feature in features(self.cloud, site, _PLUGINS[self.number % len(_PLUGINS)]).items():
            settings |= feature.levels[row[name]]
        if row is self.first and row["zones"] == "on":
            for path in settings.keys() & {"cloud.zones", "cloud.existing.private", "cloud.existing.public"}:
                settings[path] = settings[path][:2]
        return settings


def possible_pairs(cloud: str) -> set[pairwise.Pair]:
    """Return the pairs of levels that a valid inventory can have."""
    levels = [(name, level) for name, feature in features(cloud).items() for level in feature.levels]
    rows = (dict(pair) for pair in itertools.combinations(levels, 2))
    return pairwise.pairs_in(row for row in rows if is_allowed(cloud, row))


@functools.cache
def walks(cloud: str) -> tuple[Walk, ...]:
    """Return walks whose inventories have every possible pair. Three of them change their cluster."""
    table, generator = features(cloud), random.Random(SEED)
    levels = {name: list(feature.levels) for name, feature in table.items() if feature.change != "free"}
    lasts = pairwise.covering_rows(levels, functools.partial(is_allowed, cloud), SEED)
    # These three access modes have different firewall rules.
    by_mode = ([row for row in lasts if row["access"] == mode] for mode in ("bastion", "public", "private"))
    changing = max(
        itertools.product(*by_mode), key=lambda rows: len({item for row in rows for item in row.items()})
    )
    firsts = [dict(row) if row in changing else None for row in lasts]
    for name in (name for name, feature in table.items() if feature.change == "slow"):
        # Another architecture would need another `cloud.image`.
        first = generator.choice([row for row in firsts if row and row["image"] == "off"])
        first[name] = next(level for level in levels[name] if level != first[name])
    clusters = [[row for row in rows if row] for rows in zip(firsts, lasts, strict=True)]
    missing = possible_pairs(cloud)
    for name in (name for name, feature in table.items() if feature.change == "free"):
        known = {name, *lasts[0]}
        wanted = {pair for pair in missing if name in dict(pair) and dict(pair).keys() <= known}
        _add_free_feature(cloud, name, clusters, wanted, generator)
        missing -= wanted
    return tuple(Walk(cloud, number, *rows) for number, rows in enumerate(zip(firsts, lasts, strict=True)))


def _add_free_feature(
    cloud: str,
    name: str,
    clusters: Sequence[Sequence[dict[str, str]]],
    wanted: set[pairwise.Pair],
    generator: random.Random,
) -> None:
    """Draw its levels until they give the `wanted` pairs. A cluster that changes gets both, if it can."""
    levels = features(cloud)[name].levels
    choices = [
        [level for level in levels if is_allowed(cloud, {**rows[0], name: level})] for rows in clusters
    ]
    for _ in range(1000):
        for rows, allowed in zip(clusters, choices, strict=True):
            generator.shuffle(allowed)
            for row, level in zip(rows, itertools.cycle(allowed)):
                row[name] = level
        all_rows = itertools.chain(*clusters)
        if wanted <= {frozenset((item, (name, row[name]))) for row in all_rows for item in row.items()}:
            return
    raise AssertionError(
        f"{len(clusters)} clusters do not cover the pairs of {name} in {cloud}; try another seed"
    )


def inventory(settings: Settings) -> dict[str, Any]:
    """Return the content of an inventory file."""
    work = {"name": "work"}
    cluster: dict[str, Any] = {"cloud": {"pools": [work, *settings.get("cloud.pools", ())]}}
    for path, value in settings.items():
        *parents, key = path.split(".")
        if parents == ["cloud", "pools"]:
            work[key] = value
        elif path != "cloud.pools":
            functools.reduce(lambda group, name: group.setdefault(name, {}), parents, cluster)[key] = value
    return {"all": {"vars": {"kubeforge": msgspec.json.decode(msgspec.json.encode(cluster))}}}
