"""Obtains and renews the certificates of podCertificate projected volumes.

Each pod sync advances a source: it creates a PodCertificateRequest, reads the result or starts a renewal. A
result wakes the pod worker. Nothing is persisted, so all pods get new certificates after a kubelet restart.

Source: kubernetes pkg/kubelet/podcertificate/podcertificatemanager.go, KEP-4317.
"""

import asyncio
import base64
import logging
import random
from collections.abc import Callable
from typing import Final

import msgspec
from prometheus_client import Gauge

from control_plane.api import errors, meta, resources, v1
from control_plane.client import informer, rest
from control_plane.lib import tasks
from control_plane.lib.clock import Clock
from control_plane.node.kubelet.certificates import keys, pem
from control_plane.node.kubelet.volumes.payload import VolumeError

log = logging.getLogger(__name__)

_SYNC_SECONDS: Final = 10.0
_MAX_JITTER: Final = 300.0
_LOST_SECONDS: Final = 600.0
"""A request that is missing from the cache for this long is considered deleted."""
_OVERDUE_SECONDS: Final = 600.0
_STATES: Final = Gauge(
    "kubelet_podcertificate_states",
    "Gauge vector reporting the number of pod certificate projected volume sources, faceted by signer_name "
    "and state.",
    ["signer_name", "state"],
)

type Record = Callable[[v1.Pod, str, str, str, str], None]


class Credentials(msgspec.Struct, frozen=True, kw_only=True):
    """A PEM key and certificate chain. Times are Unix seconds."""

    key: str
    chain: str
    begin_refresh: float
    not_after: float


class SignerRejection(msgspec.Struct, frozen=True):
    """A signer's final rejection. ``kind`` is Denied or Failed."""

    kind: str
    reason: str
    message: str


def request_result(request: meta.Object, key: str, jitter: float) -> Credentials | SignerRejection | None:
    """Returns the result of a PodCertificateRequest, or None while it is pending.

    ``jitter`` delays the renewal by some seconds, to spread out pods that started together.
    """
    status = request.get("status") or {}
    for condition in status.get("conditions") or ():
        if condition["type"] in ("Denied", "Failed"):
            return SignerRejection(
                condition["type"], condition.get("reason") or "", condition.get("message") or ""
            )
        if condition["type"] == "Issued":
            return Credentials(
                key=key,
                chain=pem.encode_certificates(pem.decode_blocks(status["certificateChain"])),
                begin_refresh=meta.parse_time(status["beginRefreshAt"]).timestamp() + jitter,
                not_after=meta.parse_time(status["notAfter"]).timestamp(),
            )
    return None


def overdue_events(issued: Credentials, now: float) -> dict[str, str]:
    """Returns event messages by reason for overdue or expired credentials."""
    messages = {}
    if now > issued.begin_refresh + _OVERDUE_SECONDS:
        messages["CertificateOverdueForRefresh"] = "PodCertificate refresh overdue"
    if now > issued.not_after:
        messages["CertificateExpired"] = "PodCertificate expired"
    return messages


class _Pending(msgspec.Struct, frozen=True):
    name: str
    key: str
    lost_at: float


class _Source(msgspec.Struct):
    """The state of one podCertificate source of a pod."""

    signer: str
    held: Credentials | None = None
    pending: _Pending | None = None
    refusal: SignerRejection | None = None
    told: set[str] = msgspec.field(default_factory=set)

    def state_label(self, now: float) -> str:
        """Returns the state's metric label."""
        if self.refusal is not None:
            return self.refusal.kind.lower()
        if self.held is None:
            return "not_yet_issued"
        overdue_reasons = overdue_events(self.held, now)
        return (
            "expired"
            if "CertificateExpired" in overdue_reasons
            else "overdue_for_refresh"
            if overdue_reasons
            else "fresh"
        )


class PodCertificates:
    """Manages the node's PodCertificateRequests. ``wake`` receives the UIDs of pods whose request changed."""

    def __init__(
        self,
        client: rest.Client,
        group: asyncio.TaskGroup,
        clock: Clock,
        *,
        node_name: str,
        node: Callable[[], v1.Node | None],
        wake: Callable[[set[str]], None],
        record: Record,
    ) -> None:
        self._client = client
        self._task_group = group
        self._clock = clock
        self._node_name = node_name
        self._get_node = node
        self._record_event = record
        self._request_informer = informer.Informer(
            client,
            resources.POD_CERTIFICATE_REQUESTS,
            field_selector=f"spec.nodeName={node_name}",
            clock=clock,
        )
        self._request_informer.on_change(lambda request: wake({request["spec"]["podUID"]}))
        self._task: asyncio.Task[None] | None = None
        self._sources: dict[tuple[str, str, int], _Source] = {}

    async def credentials(
        self, pod: v1.Pod, volume: str, index: int, source: v1.PodCertificateProjection
    ) -> Credentials:
        """Returns the credentials for the source at ``index`` in a projected volume.

        Raises: VolumeError if they are not issued yet or were rejected.
        """
        await self._ensure_informer_synced()
        key = (meta.uid_of(pod), volume, index)
        state = self._sources.setdefault(key, _Source(source["signerName"]))
        now = self._clock.now().timestamp()
        try:
            return await self._issue_or_renew(pod, source, state, now)
        finally:
            self._update_state_gauge(now)

    async def _issue_or_renew(
        self, pod: v1.Pod, source: v1.PodCertificateProjection, state: _Source, now: float
    ) -> Credentials:
        if state.pending is not None:
            self._record_request_result(pod, state, state.pending, now)
        if state.refusal is not None:
            condition_type, reason, message = msgspec.structs.astuple(state.refusal)
            text = f'was permanently {condition_type.lower()}: reason="{reason}" message="{message}"'
            raise VolumeError(f"PodCertificateRequest {text}")
        if state.held is not None:
            for reason, message in overdue_events(state.held, now).items():
                if reason not in state.told:
                    state.told.add(reason)
                    self._record_event(pod, "Warning", reason, message, "")
        if state.pending is None and (state.held is None or now >= state.held.begin_refresh):
            try:
                state.pending = await self._create_request(pod, source, now)
            except (errors.StatusError, rest.Unavailable, keys.KeyGenerationError) as error:
                if state.held is None:
                    raise VolumeError(f"while creating initial PodCertificateRequest: {error}") from error
                log.warning("%s: while creating refresh PodCertificateRequest: %s", meta.name_of(pod), error)
        if state.held is None:
            raise VolumeError("credential bundle is not issued yet")
        return state.held

    async def _ensure_informer_synced(self) -> None:
        if self._task is None:
            self._task = tasks.start_loop(
                "watch-podcertificaterequests", self._request_informer.run, group=self._task_group
            )
        try:
            async with asyncio.timeout(_SYNC_SECONDS):
                await self._request_informer.wait_for_sync()
        except TimeoutError as error:
            raise VolumeError("PodCertificateRequest informer has not yet synced") from error

    def _record_request_result(
        self, pod: v1.Pod, state: _Source, pending_request: _Pending, now: float
    ) -> None:
        """Records the result of a pending request."""
        request = self._request_informer.lister.get(pending_request.name, meta.namespace_of(pod))
        if request is None:
            if now > pending_request.lost_at:
                state.pending = None
            return
        match request_result(request, pending_request.key, random.uniform(0, _MAX_JITTER)):
            case Credentials() as issued_credentials:
                state.held, state.pending, state.told = issued_credentials, None, set()
            case SignerRejection(condition_type, reason, message) as refusal:
                request_key = f"{meta.namespace_of(pod)}/{pending_request.name}"
                outcome = "was denied" if condition_type == "Denied" else "failed"
                text = (
                    f'PodCertificateRequest {request_key} {outcome}, reason="{reason}", message="{message}"'
                )
                self._record_event(pod, "Warning", condition_type, text, "")
                state.refusal, state.pending = refusal, None

    async def _create_request(self, pod: v1.Pod, source: v1.PodCertificateProjection, now: float) -> _Pending:
        """Generates a key and creates a request.

        Raises: StatusError, Unavailable, KeyGenerationError.
        """
        namespace = meta.namespace_of(pod)
        account = (pod.get("spec") or {}).get("serviceAccountName") or "default"
        service_account = await self._client.get(resources.SERVICE_ACCOUNTS, account, namespace)
        pair = await keys.stub_request(source["keyType"])
        spec = {
            "signerName": source["signerName"],
            "podName": meta.name_of(pod),
            "podUID": meta.uid_of(pod),
            "serviceAccountName": account,
            "serviceAccountUID": meta.uid_of(service_account),
            "nodeName": self._node_name,
            "nodeUID": meta.uid_of(self._get_node() or {}),
            "maxExpirationSeconds": source.get("maxExpirationSeconds"),
            "stubPKCS10Request": base64.b64encode(pem.decode_blocks(pair.document)[0]).decode(),
            "unverifiedUserAnnotations": source.get("userAnnotations"),
        }
        owner = {"apiVersion": "v1", "kind": "Pod", "name": meta.name_of(pod), "uid": meta.uid_of(pod)}
        request = {
            "apiVersion": "certificates.k8s.io/v1",
            "kind": "PodCertificateRequest",
            "metadata": {"generateName": "req-", "namespace": namespace, "ownerReferences": [owner]},
            "spec": {key: value for key, value in spec.items() if value is not None},
        }
        created_request = await self._client.create(resources.POD_CERTIFICATE_REQUESTS, request, namespace)
        return _Pending(
            meta.name_of(created_request), pair.key, now + _LOST_SECONDS + random.uniform(0, _MAX_JITTER)
        )

    def forget(self, uid: str) -> None:
        for key in [key for key in self._sources if key[0] == uid]:
            del self._sources[key]
        self._update_state_gauge(self._clock.now().timestamp())

    def _update_state_gauge(self, now: float) -> None:
        _STATES.clear()
        for state in self._sources.values():
            _STATES.labels(state.signer, state.state_label(now)).inc()
