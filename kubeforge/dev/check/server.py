"""Submits objects to the temporary API server.

Objects that affect others (CRDs, policies, namespaces, service accounts and classes) are created, in that
order. All others are submitted as dry runs.

Source: kubernetes.io/docs/reference/using-api/api-concepts (dry run, field validation).
"""

import asyncio
import difflib
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from urllib.parse import urlencode, urlsplit

import msgspec

from control_plane.api import resources, url_paths
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.api.resources import GroupVersionResource
from control_plane.client import config, rest
from control_plane.lib.http.client import Pool
from kubeforge import errors
from kubeforge.dev.check.documents import Manifest

_CONCURRENCY = 8
_CRD_TIMEOUT_SECONDS = 15.0
_POLL = 0.02
_AGENT = "kubeforge-check"
_AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
_CRD_KIND = "CustomResourceDefinition"
_NAMESPACE = "Namespace"
_POLICIES = tuple(
    f"{kind}AdmissionPolicy{suffix}" for kind in ("Mutating", "Validating") for suffix in ("", "Binding")
)
_REFERENCED_KINDS = ("PriorityClass", "RuntimeClass", "ServiceAccount")
_BUILT_IN_GROUPS = {
    resource.group for resource in vars(resources).values() if isinstance(resource, GroupVersionResource)
}
_BUILT_IN_GROUPS |= {"apiextensions.k8s.io", "events.k8s.io", "flowcontrol.apiserver.k8s.io"}
#: Objects of the simulated cluster, which manifests of the same name must not be merged into.
_SIMULATED = (
    "/apis/storage.k8s.io/v1/storageclasses/standard",
    "/apis/apiregistration.k8s.io/v1/apiservices/v1beta1.metrics.k8s.io",
)
_ENFORCE, _WARN = "pod-security.kubernetes.io/enforce", "pod-security.kubernetes.io/warn"


class ServerResponse(msgspec.Struct, frozen=True, kw_only=True):
    """The server's response to one object.

    `unknown` means that the kind is not served, and `others` lists group versions that have a kind of that
    name. `enforced` means that the namespace enforces a Pod Security level.
    """

    warnings: tuple[str, ...] = ()
    error: StatusError | None = None
    unknown: bool = False
    others: tuple[str, ...] = ()
    enforced: bool = False
    similar: str = ""
    """A kind of the same group that an unknown kind may be a misspelling of."""


type Kinds = dict[tuple[str, str], GroupVersionResource]


async def submit_manifests(kubeconfig: Path, manifests: Sequence[Manifest]) -> list[ServerResponse]:
    """Submit the manifests and return the responses. Raises: errors.DevError if the server stops."""
    server = _Server(config.load_kubeconfig(str(kubeconfig)))
    try:
        return await server.check(manifests)
    except (OSError, rest.Unavailable) as error:
        raise errors.DevError(f"the temporary API server stopped unexpectedly: {error}") from error
    finally:
        server.close()


class _Server:
    def __init__(self, client_config: config.ClientConfig) -> None:
        address = urlsplit(client_config.server)
        self._pool = Pool(
            address.hostname or "",
            address.port or 443,
            client_config.ssl_context(),
            client_config.server_name,
        )
        self._resources_by_kind: Kinds = {}
        self._pod_security_namespaces: set[str] = set()
        #: Invalid namespace names, with their errors.
        self._invalid_namespaces: dict[str, StatusError] = {}
        self._concurrency_limit = asyncio.Semaphore(_CONCURRENCY)

    def close(self) -> None:
        self._pool.close()

    async def check(self, manifests: Sequence[Manifest]) -> list[ServerResponse]:
        responses: dict[int, ServerResponse] = {}
        for path in _SIMULATED:
            await self._request("DELETE", path)
        await self._discover_kinds()

        async def send_batch(indexes: Iterable[int], *, real: bool) -> None:
            async def send_with_limit(index: int) -> None:
                async with self._concurrency_limit:
                    responses[index] = await self._send_manifest(manifests[index], persist=real)

            async with asyncio.TaskGroup() as group:
                for index in indexes:
                    group.create_task(send_with_limit(index))

        def indexes_of_kinds(*kinds: str) -> list[int]:
            return [index for index, manifest in enumerate(manifests) if manifest.kind in kinds]

        crds, namespaces = indexes_of_kinds(_CRD_KIND), indexes_of_kinds(_NAMESPACE)
        await send_batch(crds, real=True)
        await self._wait_for_crds_established(
            [manifests[index] for index in crds if responses[index].error is None]
        )
        declared_namespaces = {manifests[index].name for index in namespaces if manifests[index].name}
        used_namespaces = {"default", *(manifest.namespace for manifest in manifests if manifest.namespace)}
        await self._create_namespaces(
            used_namespaces - declared_namespaces
        )  # before policies can reject them
        await send_batch(indexes_of_kinds(*_POLICIES), real=True)
        await send_batch(namespaces, real=True)
        await self._create_namespaces(declared_namespaces)
        await send_batch(indexes_of_kinds(*_REFERENCED_KINDS, *_policy_param_kinds(manifests)), real=True)
        await send_batch((index for index in range(len(manifests)) if index not in responses), real=False)
        return [responses[index] for index in range(len(manifests))]

    async def _discover_kinds(self) -> None:
        for prefix in ("/api", "/apis"):
            status, _, body = await self._request("GET", prefix, accept=_AGGREGATED)
            if status != 200:
                raise errors.DevError(f"the temporary API server's discovery failed: {status}")
            for group in msgspec.json.decode(body)["items"]:
                name = group["metadata"].get("name", "")
                for version in group["versions"]:
                    for resource in version.get("resources", ()):
                        gvr = GroupVersionResource(
                            name,
                            version["version"],
                            resource["resource"],
                            resource["responseKind"]["kind"],
                            resource["scope"] == "Namespaced",
                        )
                        self._resources_by_kind.setdefault((gvr.api_version, gvr.kind), gvr)

    async def _wait_for_crds_established(self, crds: Sequence[Manifest]) -> None:
        """Wait until the kinds of these CRDs are served."""
        missing_kinds = {kind for manifest in crds for kind in _crd_served_kinds(manifest.object)}
        deadline = time.monotonic() + _CRD_TIMEOUT_SECONDS
        while missing_kinds and time.monotonic() < deadline:
            await self._discover_kinds()
            missing_kinds -= self._resources_by_kind.keys()
            if missing_kinds:
                await asyncio.sleep(_POLL)

    async def _create_namespaces(self, names: Iterable[str]) -> None:
        """Create missing namespaces, each with the default service account that pods need."""
        for name in sorted(names):
            status, _, body = await self._request("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
            if status == 422:
                self._invalid_namespaces[name] = _namespace_error(rest.error_from_response(status, body))
                continue
            account = {"metadata": {"name": "default"}}
            await self._request("POST", resources.SERVICE_ACCOUNTS.path(name), account)

    async def _send_manifest(self, manifest: Manifest, *, persist: bool) -> ServerResponse:
        obj = manifest.object
        resource = self._resources_by_kind.get((str(obj["apiVersion"]), manifest.kind))
        if resource is None:
            return self._unknown_kind_response(str(obj["apiVersion"]), manifest.kind)
        if manifest.kind == _NAMESPACE:
            obj = self._with_warn_label(obj)
        namespace = (manifest.namespace or "default") if resource.namespaced else ""
        if namespace in self._invalid_namespaces:
            return ServerResponse(error=self._invalid_namespaces[namespace])
        params = {
            "fieldManager": _AGENT,
            "fieldValidation": "Strict",
            **({} if persist else {"dryRun": "All"}),
        }
        try:
            path = resource.path(namespace)
        except url_paths.InvalidPath as invalid_path:
            return ServerResponse(error=invalid_path)
        status, warnings, body = await self._request("POST", path, obj, params)
        if status == 409 and manifest.name:
            path = resource.path(namespace, manifest.name)
            status, warnings, body = await self._request("PATCH", path, obj, params)
        error = rest.error_from_response(status, body) if status >= 300 else None
        return ServerResponse(
            warnings=warnings, error=error, enforced=namespace in self._pod_security_namespaces
        )

    def _unknown_kind_response(self, api_version: str, kind: str) -> ServerResponse:
        """Suggests served kinds. A custom group's kind is unrelated to others of the same name."""
        group = api_version.rpartition("/")[0].lower()
        is_custom = is_custom_group(api_version)
        related_kinds = [
            kind for kind in self._resources_by_kind.values() if kind.group == group or not is_custom
        ]
        names = {item.kind.lower(): item.kind for item in related_kinds if item.group == group}
        # A custom group often has similar kinds, whose CRDs may not all be among the files.
        close_matches = difflib.get_close_matches(
            kind[:100].lower(), names, n=1, cutoff=1.0 if is_custom else 0.8
        )
        other_versions = tuple(item.api_version for item in related_kinds if item.kind == kind)
        return ServerResponse(
            unknown=True, others=other_versions, similar=names[close_matches[0]] if close_matches else ""
        )

    def _with_warn_label(self, namespace: Object) -> Object:
        """Add a Pod Security `warn` label to a namespace, because `enforce` ignores pod templates."""
        metadata = namespace.get("metadata")
        labels = metadata.get("labels") if isinstance(metadata, dict) else None
        if not isinstance(metadata, dict) or not isinstance(labels, dict) or _ENFORCE not in labels:
            return namespace
        self._pod_security_namespaces.add(str(metadata.get("name")))
        new_labels = {**labels, _WARN: labels[_ENFORCE]}
        if f"{_ENFORCE}-version" in labels:
            new_labels[f"{_WARN}-version"] = labels[f"{_ENFORCE}-version"]
        return {**namespace, "metadata": {**metadata, "labels": new_labels}}

    async def _request(
        self,
        method: str,
        path: str,
        body: Object | None = None,
        params: dict[str, str] | None = None,
        *,
        accept: str = "application/json",
    ) -> tuple[int, tuple[str, ...], bytes]:
        """Send a request and return the response's status, warnings and body."""
        content = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = [("User-Agent", _AGENT), ("Accept", accept), ("Content-Type", content)]
        target = f"{path}?{urlencode(params)}" if params else path
        data = None if body is None else msgspec.json.encode(body)
        async with self._pool.exchange(method, target, headers, data) as response:
            warnings = tuple(_parse_warning_header(text) for text in response.headers.getall("Warning", []))
            return response.status, warnings, await response.read_body()


def is_custom_group(api_version: str) -> bool:
    """Whether a CustomResourceDefinition could provide this apiVersion."""
    group = api_version.rpartition("/")[0].lower()
    return "." in group and group not in _BUILT_IN_GROUPS


def _policy_param_kinds(manifests: Iterable[Manifest]) -> Iterable[str]:
    """The kinds of objects that policies take parameters from."""
    for manifest in manifests:
        spec = manifest.object.get("spec")
        if manifest.kind in _POLICIES and isinstance(spec, dict) and isinstance(spec.get("paramKind"), dict):
            yield str(spec["paramKind"].get("kind"))


def _namespace_error(error: StatusError) -> StatusError:
    """Rewrite an invalid namespace's error as an error in an object's `metadata.namespace`."""
    causes = [{**cause, "field": "metadata.namespace"} for cause in error.details.get("causes") or ()]
    return StatusError(error.code, error.reason, error.message, {**error.details, "causes": causes})


def _crd_served_kinds(crd: Object) -> Iterable[tuple[str, str]]:
    """Yield each apiVersion and kind that a CRD serves."""
    spec = crd["spec"]
    for version in spec["versions"]:
        if version.get("served"):
            yield f"{spec['group']}/{version['name']}", spec["names"]["kind"]


def _parse_warning_header(header: str) -> str:
    """The text of `299 - "text"`. Source: RFC 7234 section 5.5."""
    text = header.partition('"')[2].rpartition('"')[0]
    return text.replace('\\"', '"').replace("\\\\", "\\")
