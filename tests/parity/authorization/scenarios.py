"""Generates requests from discovery. A scenario's name is the request: ``USER METHOD TARGET [UPGRADE]``."""

import zlib
from collections.abc import Container, Iterable, Iterator
from typing import NamedTuple

import httpx

USERS = ("anonymous", "viewer", "owner", "node", "service-account", "administrator")
METHODS = ("GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS")
UPGRADES = ("SPDY/3.1", "websocket")
#: The name of every object in the test cluster.
NAME = "sample"
BY_NAME = f"fieldSelector=metadata.name%3D{NAME}"
STREAMS = ("exec", "attach", "portforward")

#: These resources get every unusual path. The others share their code, and get the usual paths.
_THOROUGH = {"pods", "nodes", "namespaces", "secrets", "deployments", "widgets", "gadgets", "resourceslices"}
_QUERIES = (
    BY_NAME,
    f"{BY_NAME}&watch=true",
    f"{BY_NAME}&limit=x",
    f"{BY_NAME}&labelSelector=%3D%3D",
    f"{BY_NAME},metadata.name%3Danother",
    f"{BY_NAME}&fieldSelector=",
    f"fieldSelector=&{BY_NAME}",
    f"fieldSelector=metadata.name!%3D{NAME}",
    f"fieldSelector=spec.nodeName%3D{NAME}",
    "fieldSelector=metadata.name%3D..",
    "labelSelector=b+in+(y,x),!c,a%3Db,d>1",
    "watch=",
    "watch=FALSE",
    "watch=0&watch=1",
    "a=b;watch=1",
)
_NON_RESOURCE_PATHS = (
    "/", "/api", "/api/", "/api/v1", "/api/v1/", "/api//v1", "/api/v1/watch", "/api/v1/proxy", "/apis",
    "/apis/apps", "/apis/apps/v1", "/apis/apps/v1/", "/apis//v1/pods", "/apis/apps//v1", "/apis/unknown/v1",
    "/healthz", "/healthz/", "/healthz/../metrics", "/healthz%2F..%2Fmetrics", "/livez/ping", "/version",
    "/version/", "/version/../metrics", "//version", "/openapi/v3/../../metrics", "/openid/v1/jwks",
    "/api/../metrics", "/apis/../metrics", "/logs/", "/unknown",
)  # fmt: skip
#: Requests that earlier releases got wrong. The sample always has them.
_REGRESSIONS = (
    "owner GET /api/v1/namespaces/own/namespaces/other",
    "owner PATCH /api/v1/namespaces/own/namespaces/other",
    "viewer GET /api/v1/namespaces/own/namespaces",
    f"owner GET /api/v1/namespaces/own/nodes/{NAME}/proxy/pods",
    f"owner GET /api/v1/namespaces/own/nodes/{NAME}/proxy/pods SPDY/3.1",
    "owner GET /apis/cluster.example.com/v1/namespaces/own",
    f"service-account DELETE /api/v1/namespaces/own/secrets?{BY_NAME}",
    f"service-account GET /api/v1/watch/namespaces/own/secrets?{BY_NAME}",
    f"node GET /api/v1/watch/pods?fieldSelector=spec.nodeName%3D{NAME}",
    f"viewer POST /api/v1/watch/namespaces/own/secrets/{NAME}",
)
_SAMPLE_SIZE = 500


class Request(NamedTuple):
    user: str
    method: str
    target: str
    upgrade: str = ""

    @classmethod
    def parse(cls, name: str) -> Request:
        return cls(*name.split(" "))

    def __str__(self) -> str:
        return " ".join(filter(None, self))


class Resource(NamedTuple):
    root: str
    plural: str
    subresource: str


def discover(client: httpx.Client) -> set[Resource]:
    """Returns every resource and subresource that a server lists."""
    groups = client.get("/apis").raise_for_status().json()["groups"]
    roots = [f"/apis/{version['groupVersion']}" for group in groups for version in group["versions"]]
    return {
        Resource(root, *resource["name"].partition("/")[::2])
        for root in ("/api/v1", *roots)
        for resource in client.get(root).raise_for_status().json()["resources"]
    }


def generate(resources: Iterable[Resource]) -> list[str]:
    """Returns the names of all scenarios."""
    lines = [(method, path, "") for path in _NON_RESOURCE_PATHS for method in ("GET", "POST")]
    for resource in sorted(resources):
        for target in _targets(resource):
            lines += [(method, target, "") for method in METHODS]
            if resource.subresource in (*STREAMS, "proxy", "log"):
                lines += [(method, target, upgrade) for method in ("GET", "POST") for upgrade in UPGRADES]
        if resource.plural in _THOROUGH and not resource.subresource:
            lines += [(method, target, "") for target in _queries(resource) for method in ("GET", "DELETE")]
    names = (str(Request(user, *line)) for line in lines for user in USERS)
    return list(dict.fromkeys((*_REGRESSIONS, *names)))


def sample(names: Iterable[str], rejected: Container[str]) -> list[str]:
    """Picks a stable sample. Nearly all requests are ``rejected``, so those get only half of it."""
    shuffled = sorted(names, key=lambda name: zlib.crc32(name.encode()))
    failures = [name for name in shuffled if name in rejected][: _SAMPLE_SIZE // 2]
    accepted = [name for name in shuffled if name not in rejected][: _SAMPLE_SIZE // 2]
    return list(dict.fromkeys((*_REGRESSIONS, *failures, *accepted)))


def _targets(resource: Resource) -> Iterator[str]:
    """Yields a resource's paths with and without a namespace, whatever its scope is."""
    root, plural, subresource = resource
    names = (NAME, "own", "other") if plural == "namespaces" else (NAME,)
    tails = [f"{plural}/{name}/{subresource}".rstrip("/") for name in names]
    if subresource == "proxy":
        tails += [f"{tail}/pods" for tail in tails]
    elif not subresource:
        tails.append(plural)
    for tail in tails:
        yield from (f"{root}/{tail}", f"{root}/namespaces/own/{tail}")
        if not subresource or plural in _THOROUGH:
            yield from (f"{root}/watch/{tail}", f"{root}/watch/namespaces/own/{tail}")
        if plural in _THOROUGH:
            yield from _unusual_targets(root, tail)


def _unusual_targets(root: str, tail: str) -> Iterator[str]:
    yield f"{root}/namespaces/other/{tail}"
    yield f"{root}/namespaces/own/{tail}/"
    yield f"{root}/namespaces/own/{tail}/surplus"
    yield f"{root}/{tail}/surplus"
    yield f"{root}/namespaces//{tail}"
    yield f"{root}/namespaces/own//{tail}"
    yield f"/{root}/namespaces/own/{tail}"
    yield f"{root}/namespaces/own/../other/{tail}"
    yield f"{root}/namespaces/own%2F..%2Fother/{tail}"
    yield f"{root}/namespaces/own/namespaces/other/{tail}"
    yield f"{root}/namespaces/%6Fwn/{tail.replace('/', '%2F')}"
    yield f"{root}/proxy/namespaces/own/{tail}"


def _queries(resource: Resource) -> Iterator[str]:
    for prefix in ("", "namespaces/own/", "watch/", "watch/namespaces/own/"):
        yield from (f"{resource.root}/{prefix}{resource.plural}?{query}" for query in _QUERIES)
