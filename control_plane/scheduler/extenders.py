"""Calls scheduler extenders, the webhooks for filtering, scoring, preemption and binding.

Source: k8s.io/kubernetes/pkg/scheduler/extender.go, k8s.io/kube-scheduler/extender/v1.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from control_plane.api import v1
from control_plane.api.errors import StatusError
from control_plane.api.meta import Object
from control_plane.client.config import ClientConfig
from control_plane.client.rest import Client, Unavailable
from control_plane.lib.duration import parse_duration
from control_plane.scheduler import extender_responses
from control_plane.scheduler.plugin_arguments import Strict
from control_plane.scheduler.pod_info import PodInfo, slim_pod

log = logging.getLogger(__name__)

_TIMEOUT = 5.0
#: Extenders score from 0 to 10, and plugins from 0 to 100.
_SCORE_SCALE = 10
_FULL_POD_KEY = "whole"


class ManagedResource(Strict, frozen=True):
    """An extended resource that an extender manages."""

    name: str
    ignored_by_scheduler: bool = False


class TLSConfig(Strict, frozen=True):
    """The TLS settings for connections to an extender."""

    insecure: bool = False
    server_name: str = ""
    cert_file: str = ""
    key_file: str = ""
    ca_file: str = ""
    cert_data: bytes = b""
    key_data: bytes = b""
    ca_data: bytes = b""


class ExtenderConfig(Strict, frozen=True):
    """An entry of ``extenders`` in KubeSchedulerConfiguration."""

    url_prefix: str
    filter_verb: str = ""
    preempt_verb: str = ""
    prioritize_verb: str = ""
    weight: int = 0
    bind_verb: str = ""
    enable_https: bool = msgspec.field(default=False, name="enableHTTPS")
    tls_config: TLSConfig | None = None
    http_timeout: str = "0s"
    node_cache_capable: bool = False
    managed_resources: tuple[ManagedResource, ...] = ()
    ignorable: bool = False

    def problem(self) -> str:
        if self.prioritize_verb and self.weight <= 0:
            return "weight: must have a positive weight applied to it"
        if not self.url_prefix.startswith(("http://", "https://")):
            return f"urlPrefix: {self.url_prefix!r} is not an http or https URL"
        tls = self.tls_config or TLSConfig()
        if tls.insecure and (tls.ca_file or tls.ca_data):
            return "tlsConfig: a root certificate and insecure are mutually exclusive"
        try:
            parse_duration(self.http_timeout)
        except ValueError as error:
            return f"httpTimeout: {error}"
        return ""

    def client_config(self) -> ClientConfig:
        tls = self.tls_config or TLSConfig()
        return ClientConfig(
            server=self.url_prefix.rstrip("/"),
            ca=tls.ca_data,
            ca_file="" if tls.ca_data else tls.ca_file,
            certificate=tls.cert_data,
            key=tls.key_data,
            certificate_file="" if tls.cert_data else tls.cert_file,
            key_file="" if tls.key_data else tls.key_file,
            server_name=tls.server_name,
            # Like upstream, skip verification of the server certificate if no CA is configured.
            insecure=tls.insecure or (self.enable_https and not (tls.ca_file or tls.ca_data)),
        )


class ExtenderError(Exception):
    """An extender failed, timed out or sent an invalid response."""


class ExtenderResult(msgspec.Struct):
    """The nodes that extenders accept, with their scores.

    ``reasons`` explains each rejected node, and ``hopeless`` holds those where preemption cannot help.
    """

    nodes: list[str]
    reasons: dict[str, str] = {}
    hopeless: set[str] = set()
    scores: dict[str, int] = {}


class Victims(msgspec.Struct, frozen=True):
    """The UIDs of the pods to preempt on a node, and the number of PDB violations."""

    uids: tuple[str, ...]
    violations: int


def keep_full_pod(pod: v1.Pod) -> Object:
    """An informer transform that also keeps the full pod, for extenders and custom plugins."""
    return {**slim_pod(pod), _FULL_POD_KEY: pod}


def full_pod(info: PodInfo) -> v1.Pod:
    """Returns the full pod if it was kept, or else the reduced one."""
    return unwrap_full_pod(info.pod)


def unwrap_full_pod(cached_pod: v1.Pod) -> v1.Pod:
    """Like ``full_pod``, for an object from the informer's cache."""
    fields: Mapping[str, Any] = cached_pod
    return fields.get(_FULL_POD_KEY) or cached_pod


class Extender:
    """The HTTP client for one extender."""

    def __init__(self, config: ExtenderConfig) -> None:
        self.config = config
        self._client = Client(config.client_config(), "kube-scheduler")
        self._managed_resources = {resource.name for resource in config.managed_resources}
        self._timeout_seconds = parse_duration(config.http_timeout) or _TIMEOUT

    async def close(self) -> None:
        await self._client.close()

    def is_interested(self, info: PodInfo) -> bool:
        """Returns whether the pod uses a managed resource. Without any, all pods are of interest."""
        if not self._managed_resources:
            return True
        spec = full_pod(info).get("spec") or {}
        return any(
            name in self._managed_resources
            for container in (*(spec.get("containers") or ()), *(spec.get("initContainers") or ()))
            for amounts in (container.get("resources") or {}).values()
            if isinstance(amounts, dict)
            for name in amounts
        )

    async def _post[T](self, extender_verb: str, payload: object, read: Callable[[Any], T]) -> T:
        url = f"{self.config.url_prefix.rstrip('/')}/{extender_verb}"
        try:
            async with asyncio.timeout(self._timeout_seconds):
                response = await self._client.raw(
                    "POST",
                    f"/{extender_verb}",
                    body=msgspec.json.encode(payload),
                    content_type="application/json",
                )
            return read(extender_responses.decode(response))
        except StatusError as error:
            raise ExtenderError(
                f"failed {extender_verb} with extender at URL {url}, code {error.code}"
            ) from error
        except TimeoutError as error:
            raise ExtenderError(f"{url}: no response within {self._timeout_seconds:g} s") from error
        except (Unavailable, ValueError) as error:
            raise ExtenderError(f"{url}: {error}") from error

    def _extender_args(self, info: PodInfo, nodes: Mapping[str, v1.Node]) -> Object:
        if self.config.node_cache_capable:
            return {"Pod": full_pod(info), "Nodes": None, "NodeNames": list(nodes)}
        return {
            "Pod": full_pod(info),
            "Nodes": {"metadata": {}, "items": [*nodes.values()]},
            "NodeNames": None,
        }

    async def filter(self, info: PodInfo, nodes: Mapping[str, v1.Node]) -> ExtenderResult:
        """Asks the extender which of the nodes can run the pod.

        Raises: ExtenderError.
        """
        if not self.config.filter_verb:
            return ExtenderResult(list(nodes))
        read = partial(extender_responses.filter_response, node_cache_capable=self.config.node_cache_capable)
        response = await self._post(self.config.filter_verb, self._extender_args(info, nodes), read)
        if response.error:
            raise ExtenderError(response.error)
        for name in response.nodes:
            if name not in nodes:
                claim = f'extender "{self.config.url_prefix}" claims a filtered node "{name}"'
                raise ExtenderError(f"{claim} which is not found in the input node list")
        return ExtenderResult(
            response.nodes, response.failed | response.unresolvable, set(response.unresolvable)
        )

    async def prioritize(self, info: PodInfo, nodes: Mapping[str, v1.Node]) -> dict[str, int]:
        """Returns the extender's weighted scores by node name.

        Raises: ExtenderError.
        """
        payload = self._extender_args(info, nodes)
        scores = await self._post(self.config.prioritize_verb, payload, extender_responses.scores_by_node)
        return {node: score * self.config.weight * _SCORE_SCALE for node, score in scores.items()}

    async def bind(self, info: PodInfo, node: str) -> None:
        """Asks the extender to bind the pod to the node.

        Raises: ExtenderError.
        """
        payload = {"PodName": info.name, "PodNamespace": info.namespace, "PodUID": info.uid, "Node": node}
        if error := await self._post(self.config.bind_verb, payload, extender_responses.error_message):
            raise ExtenderError(error)

    async def preempt(
        self, info: PodInfo, victims: Mapping[str, Victims], pods: Mapping[str, PodInfo]
    ) -> dict[str, Victims]:
        """Returns the nodes and victims that the extender accepts. ``pods`` holds the victims by UID.

        Raises: ExtenderError.
        """
        meta = self.config.node_cache_capable
        victims_by_node = {
            node: {
                "Pods": [{"UID": uid} if meta else full_pod(pods[uid]) for uid in entry.uids],
                "NumPDBViolations": entry.violations,
            }
            for node, entry in victims.items()
        }
        payload = {
            "Pod": full_pod(info),
            "NodeNameToVictims": None if meta else victims_by_node,
            "NodeNameToMetaVictims": victims_by_node if meta else None,
        }
        response = await self._post(self.config.preempt_verb, payload, extender_responses.victims_by_node)
        accepted_victims = {}
        for node, (uids, violations) in response.items():
            if uids:
                accepted_victims[node] = Victims(uids, violations)
            elif not self.config.ignorable:
                raise ExtenderError(f'expected at least one victim pod on node "{node}"')
        return accepted_victims


class Extenders:
    """Calls all configured extenders in order and combines their results."""

    def __init__(self, configs: Sequence[ExtenderConfig] = ()) -> None:
        self._extenders = [Extender(config) for config in configs]

    def __bool__(self) -> bool:
        return bool(self._extenders)

    async def close(self) -> None:
        for extender in self._extenders:
            await extender.close()

    def _interested_extenders(self, info: PodInfo, verb: str) -> list[Extender]:
        return [
            extender
            for extender in self._extenders
            if getattr(extender.config, verb) and extender.is_interested(info)
        ]

    def has_interested_extender(self, info: PodInfo) -> bool:
        """Returns whether any extender filters, scores or preempts for this pod."""
        return any(
            self._interested_extenders(info, verb)
            for verb in ("filter_verb", "prioritize_verb", "preempt_verb")
        )

    async def filter(self, info: PodInfo, nodes: Mapping[str, v1.Node]) -> ExtenderResult:
        """Calls each extender with the nodes that the previous ones accepted.

        Raises: ExtenderError.
        """
        total = ExtenderResult(list(nodes))
        for extender in self._interested_extenders(info, "filter_verb"):
            if not total.nodes:
                break
            try:
                result = await extender.filter(info, {name: nodes[name] for name in total.nodes})
            except ExtenderError as error:
                if not extender.config.ignorable:
                    raise
                log.info("Skipping extender as it returned error and has ignorable flag set: %s", error)
                continue
            total = ExtenderResult(
                result.nodes, {**total.reasons, **result.reasons}, total.hopeless | result.hopeless
            )
        return total

    async def prioritize(self, info: PodInfo, nodes: Mapping[str, v1.Node]) -> dict[str, int]:
        """Sums the scores of all extenders, skipping those that fail."""
        interested_extenders = self._interested_extenders(info, "prioritize_verb")
        responses = await asyncio.gather(
            *(extender.prioritize(info, nodes) for extender in interested_extenders), return_exceptions=True
        )
        total: dict[str, int] = {}
        for response in responses:
            if isinstance(response, ExtenderError):
                log.info("No score given by an extender: %s", response)
            elif isinstance(response, BaseException):
                raise response
            else:
                for node, score in response.items():
                    total[node] = total.get(node, 0) + score
        return total

    async def bind(self, info: PodInfo, node: str) -> bool:
        """Binds the pod through an extender. Returns False if none does so.

        Raises: ExtenderError.
        """
        for extender in self._interested_extenders(info, "bind_verb"):
            try:
                await extender.bind(info, node)
            except ExtenderError as error:
                if not extender.config.ignorable:
                    raise
                log.info("Skipping extender in bind as it has ignorable flag set: %s", error)
                continue
            return True
        return False

    async def preempt(
        self, info: PodInfo, victims: Mapping[str, Victims], pods: Mapping[str, PodInfo]
    ) -> Mapping[str, Victims]:
        """Passes the preemption candidates through each extender in turn.

        Raises: ExtenderError.
        """
        for extender in self._interested_extenders(info, "preempt_verb"):
            if not victims:
                break
            try:
                victims = await extender.preempt(info, victims, pods)
            except ExtenderError as error:
                if not extender.config.ignorable:
                    raise
                log.info("Skipped extender as it returned error and has ignorable flag set: %s", error)
        return victims
