"""Projected trust anchors and pod certificates: selection, expiry and signer responses."""

import asyncio
from collections.abc import AsyncIterator
from datetime import timedelta
from typing import Any

import pytest
from cryptography import x509
from prometheus_client import REGISTRY

from control_plane.api import meta, resources
from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import pod_certificates, trust_bundles
from control_plane.node.kubelet.certificates import keys, pem
from control_plane.node.kubelet.volumes import payload
from tests.unit.control_plane.client.fake_server import FakeServer, unavailable_error

REQUESTS = resources.POD_CERTIFICATE_REQUESTS


def bundle(name: str, signer: str, *contents: bytes, **labels: str) -> dict[str, Any]:
    spec = {"signerName": signer, "trustBundle": pem.encode_certificates(contents)}
    return {"metadata": {"name": name, "labels": labels}, "spec": spec}


BUNDLES = [
    bundle("a.example:s:1", "a.example/s", b"one", b"both", alive="yes"),
    bundle("a.example:s:2", "a.example/s", b"two", b"both", alive="no"),
    bundle("b.example:s:1", "b.example/s", b"other", alive="yes"),
]


@pytest.mark.parametrize(
    ("source", "wanted"),
    [
        pytest.param({"name": "a.example:s:2"}, {b"two", b"both"}, id="by-name"),
        pytest.param({"signerName": "a.example/s", "labelSelector": {}}, {b"one", b"two", b"both"}, id="all"),
        pytest.param(
            {"signerName": "a.example/s", "labelSelector": {"matchLabels": {"alive": "yes"}}},
            {b"one", b"both"},
            id="labels",
        ),
        pytest.param(
            {"signerName": "a.example/s", "optional": True}, set(), id="no-selector-matches-nothing"
        ),
        pytest.param({"name": "none", "optional": True}, set(), id="optional"),
    ],
)
def test_selected_trust_anchors_are_deduplicated(source: dict[str, Any], wanted: set[bytes]) -> None:
    actual = pem.decode_blocks(
        trust_bundles.trust_anchors_pem(trust_bundles.select_bundles(source, BUNDLES), b"salt")
    )
    assert sorted(actual) == sorted(wanted)


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ({"name": "none"}, 'clustertrustbundle.certificates.k8s.io "none" not found'),
        ({"signerName": "a.example/s"}, "combination of signerName and labelSelector matched zero"),
    ],
)
def test_missing_cluster_trust_bundle_is_reported(source: dict[str, Any], message: str) -> None:
    with pytest.raises(payload.VolumeError, match=message):
        trust_bundles.select_bundles(source, BUNDLES)


def test_text_and_headers_around_pem_blocks_are_ignored() -> None:
    plain = pem.encode_certificates([b"content"])
    first, rest = plain.split("\n", 1)
    assert pem.decode_blocks(f"Subject: x\n{first}\nProc-Type: 4\n\n{rest}trailing") == [b"content"]


def test_pod_certificate_files_use_paths_from_projection_source() -> None:
    source = {"credentialBundlePath": "all.pem", "keyPath": "key.pem"}
    assert payload.pod_certificate_files(source, "K", "C") == {"all.pem": "KC", "key.pem": "K"}
    assert payload.pod_certificate_files({"certificateChainPath": "c"}, "K", "C") == {"c": "C"}


@pytest.mark.parametrize("kind", ["RSA3072", "ECDSAP521", "ED25519"])
async def test_stub_csr_has_empty_subject_and_valid_signature(kind: str) -> None:
    request = x509.load_pem_x509_csr((await keys.stub_request(kind)).document.encode())
    assert request.is_signature_valid
    assert list(request.subject) == []


# ---- a pod's certificate from its first request to its last

POD = {
    "metadata": {"name": "p", "namespace": "ns", "uid": "pod-uid"},
    "spec": {"serviceAccountName": "sa"},
}
SOURCE = {
    "signerName": "a.example/s",
    "keyType": "ED25519",
    "maxExpirationSeconds": 7200,
    "userAnnotations": {"a.example/k": "v"},
}


class Signer(FakeServer):
    """An API server whose PodCertificateRequests the test answers."""

    async def create(self, resource: Any, obj: Any, namespace: str = "") -> Any:
        name = f"{obj['metadata']['generateName']}{self.version}"
        return await super().create(resource, {**obj, "metadata": {**obj["metadata"], "name": name}})

    @property
    def certificate_requests(self) -> list[dict[str, Any]]:
        return [obj for (kind, _, _), obj in self.objects.items() if kind == REQUESTS.resource]

    def answer(self, kind: str, **status: Any) -> None:
        condition = {"type": kind, "status": "True", "reason": "Because", "message": "of this"}
        self.store(
            REQUESTS, {**self.certificate_requests[-1], "status": {"conditions": [condition], **status}}
        )


class Kubelet:
    def __init__(self, group: asyncio.TaskGroup) -> None:
        self.clock, self.server = FakeClock(), Signer()
        self.server.store(
            resources.SERVICE_ACCOUNTS, {"metadata": {"name": "sa", "namespace": "ns", "uid": "s"}}
        )
        self.events: list[str] = []
        self.woken_pods: set[str] = set()
        self.certificates = pod_certificates.PodCertificates(
            self.server,  # type: ignore[arg-type]
            group,
            self.clock,
            node_name="n",
            node=lambda: {"metadata": {"uid": "node-uid"}},
            wake=self.woken_pods.update,
            record=lambda _, __, reason, message, ___: self.events.append(f"{reason}: {message}"),
        )

    async def sync(self) -> str:
        """The key and chain that the pod's volume gets, or why there are none."""
        try:
            credentials = await self.certificates.credentials(POD, "v", 0, SOURCE)
        except payload.VolumeError as error:
            return str(error)
        return credentials.key + "".join(content.decode() for content in pem.decode_blocks(credentials.chain))

    async def answer_request(self, kind: str, **status: Any) -> str:
        self.woken_pods.clear()
        self.server.answer(kind, **status)
        await self.clock.settle()
        assert self.woken_pods == {"pod-uid"}
        return await self.sync()

    async def issue_and_sync(self, chain: bytes, hours: float) -> str:
        """A certificate with this lifetime, due for renewal halfway through."""
        now = self.clock.now()
        begin, end = (meta.format_time(now + timedelta(hours=hours * part)) for part in (0.5, 1))
        return await self.answer_request(
            "Issued", certificateChain=pem.encode_certificates([chain]), beginRefreshAt=begin, notAfter=end
        )


@pytest.fixture
async def kubelet(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Kubelet]:
    key_numbers = iter("123456789")

    async def stub_request(kind: str) -> keys.KeyPair:
        return keys.KeyPair(f"key{next(key_numbers)} ", pem.encode_certificates([kind.encode()]))

    monkeypatch.setattr(keys, "stub_request", stub_request)

    class Done(Exception):
        """Stops the task group's tasks."""

    try:
        async with asyncio.TaskGroup() as group:
            yield Kubelet(group)
            raise Done
    except* Done:
        pass


async def test_pod_certificate_is_requested_once_and_renewed_without_gap(kubelet: Kubelet) -> None:
    assert await kubelet.sync() == await kubelet.sync() == "credential bundle is not issued yet"
    (request,) = kubelet.server.certificate_requests
    assert request["spec"] == {
        "signerName": "a.example/s",
        "podName": "p",
        "podUID": "pod-uid",
        "serviceAccountName": "sa",
        "serviceAccountUID": "s",
        "nodeName": "n",
        "nodeUID": "node-uid",
        "maxExpirationSeconds": 7200,
        "stubPKCS10Request": "RUQyNTUxOQ==",
        "unverifiedUserAnnotations": {"a.example/k": "v"},
    }
    assert await kubelet.issue_and_sync(b"first", 2) == "key1 first"
    await kubelet.clock.advance(3599)
    assert (await kubelet.sync(), len(kubelet.server.certificate_requests)) == ("key1 first", 1)
    await kubelet.clock.advance(301)  # the most that is added so that pods part
    assert (await kubelet.sync(), len(kubelet.server.certificate_requests)) == ("key1 first", 2)
    assert await kubelet.issue_and_sync(b"second", 2) == "key2 second"
    assert kubelet.events == []


async def test_overdue_pod_certificate_renewal_is_reported_once(kubelet: Kubelet) -> None:
    await kubelet.sync()
    await kubelet.issue_and_sync(b"first", 2)
    kubelet.server.fail = lambda verb: (
        (_ for _ in ()).throw(unavailable_error()) if verb == "create" else None
    )
    for _ in range(2):
        await kubelet.clock.advance(7201)
        assert await kubelet.sync() == "key1 first"
    assert kubelet.events == [
        "CertificateOverdueForRefresh: PodCertificate refresh overdue",
        "CertificateExpired: PodCertificate expired",
    ]
    labels = {"signer_name": "a.example/s", "state": "expired"}
    assert REGISTRY.get_sample_value("kubelet_podcertificate_states", labels) == 1


async def test_denied_pod_certificate_request_is_not_retried(kubelet: Kubelet) -> None:
    await kubelet.sync()
    message = await kubelet.answer_request("Denied")
    assert message == 'PodCertificateRequest was permanently denied: reason="Because" message="of this"'
    assert (await kubelet.sync(), len(kubelet.server.certificate_requests)) == (message, 1)
    (event,) = kubelet.events
    assert event.startswith("Denied: PodCertificateRequest ns/req-")
    assert event.endswith(' was denied, reason="Because", message="of this"')


async def test_deleted_pod_certificate_request_is_recreated(kubelet: Kubelet) -> None:
    await kubelet.sync()
    kubelet.server.remove(REQUESTS, kubelet.server.certificate_requests[0]["metadata"]["name"], "ns")
    await kubelet.sync()
    assert kubelet.server.certificate_requests == []
    await kubelet.clock.advance(901)
    await kubelet.sync()
    assert len(kubelet.server.certificate_requests) == 1
