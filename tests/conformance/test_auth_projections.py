"""Trust anchors and pod certificates in projected volumes.

Source: test/e2e/auth/{projected_clustertrustbundle,projected_podcertificate}.go.
"""

import socket
import ssl
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from tests.conformance.api import ApiError, Object
from tests.conformance.conftest import Namespace, shell
from tests.conformance.hooks import self_signed_certificate
from tests.conformance.signer import BUNDLES, PATH, Signer, trust_bundle
from tests.e2e.cluster import eventually, pod

conformance = pytest.mark.conformance
_MANY = 101
_MULTIPLE = "[sig-auth] should be capable to mount multiple trust bundles by signer+labels"
_PREVENT = "[sig-auth] should prevent a pod from starting if:"
_CERTIFICATE = "[sig-auth] Projected PodCertificate"

type Publish = Callable[..., Object]


@pytest.fixture
def publish(namespace: Namespace) -> Iterator[Publish]:
    """Creates labeled ClusterTrustBundles with one new certificate each, and deletes them afterwards."""

    def create_bundle(name: str, signer: str = "", **labels: str) -> Object:
        anchors = self_signed_certificate(name)[0].decode()
        unique = name if signer else f"{name}.{namespace.name}"
        bundle = trust_bundle(unique, anchors, signer, of=namespace.name, **labels)
        return namespace.api.create(BUNDLES, bundle)  # type: ignore[no-any-return]

    yield create_bundle
    namespace.api.delete(BUNDLES, labelSelector=f"of={namespace.name}")


def _projected_volume(name: str, *sources: Object) -> Object:
    return {"name": name, "projected": {"sources": list(sources)}}


def _trust_bundle_source(path: str = "anchors.pem", **source: Any) -> Object:
    return {"clusterTrustBundle": {"path": path, **source}}


def _reader_container(name: str, script: str = "cd /in; stat -L -c %a *; cat *") -> Object:
    return shell(script, name, volumeMounts=[{"name": name, "mountPath": "/in"}])


def _pem_blocks(text: str) -> list[str]:
    """PEM blocks, sorted: trust anchors have no order."""
    end = "-----END CERTIFICATE-----"
    return sorted(part[part.index("-----BEGIN") :] for part in text.split(end) if "-----BEGIN" in part)


def _bundle_pem_blocks(*bundles: Object) -> list[str]:
    return _pem_blocks("".join(bundle["spec"]["trustBundle"] for bundle in bundles))


@conformance(
    "[sig-auth] should be able to mount a single ClusterTrustBundle by name",
    "[sig-auth] should be able to specify multiple CTB volumes",
    f"{_MULTIPLE} can combine multiple CTBs with signer name and label selector",
    f"{_MULTIPLE} can combine all signer CTBs with an empty label selector",
    f"{_MULTIPLE} should start if only signer name and nil label selector + optional=true",
    f"{_MULTIPLE} should start if only signer name and explicit label selector matches nothing + optional=true",
)
def test_cluster_trust_bundles_are_mounted_by_name_and_by_signer(
    namespace: Namespace, publish: Publish
) -> None:
    signer = f"{namespace.name}.example.com/one"
    bundle_without_signer = publish("nobodys")
    first, second = publish("first", signer, alive="true"), publish("second", signer, alive="true")
    retired = publish("dead", signer, alive="false")
    publish("other", f"{namespace.name}.example.com/two", alive="true")
    no_match = {"matchLabels": {"matches": "nothing"}}
    sources = {
        "name": _trust_bundle_source(name=bundle_without_signer["metadata"]["name"]),
        "missing": _trust_bundle_source(name="does-not-exist.at.all", optional=True),
        "labels": _trust_bundle_source(signerName=signer, labelSelector={"matchLabels": {"alive": "true"}}),
        "all": _trust_bundle_source(signerName=signer, labelSelector={}),
        "nil": _trust_bundle_source(signerName=signer, optional=True),
        "nothing": _trust_bundle_source(signerName=signer, labelSelector=no_match, optional=True),
    }
    volumes = [_projected_volume(name, source) for name, source in sources.items()]
    printed = namespace.outputs(
        pod("reader", *map(_reader_container, sources), volumes=volumes, restartPolicy="Never")
    )
    assert {text.split("\n", 1)[0] for text in printed.values()} == {"644"}
    assert {name: _pem_blocks(text) for name, text in printed.items()} == {
        "name": _bundle_pem_blocks(bundle_without_signer),
        "missing": [],
        "labels": _bundle_pem_blocks(first, second),
        "all": _bundle_pem_blocks(first, second, retired),
        "nil": [],
        "nothing": [],
    }


@pytest.mark.parametrize(
    ("source", "message"),
    [
        pytest.param(
            {"labelSelector": {"matchLabels": {"alive": "true"}}},
            "combination of signerName and labelSelector matched zero ClusterTrustBundles",
            marks=conformance(f"{_PREVENT} sets optional=false and no trust bundle matches query"),
            id="query",
        ),
        pytest.param(
            {},
            "not found",
            marks=conformance(f"{_PREVENT} sets optional=false and the configured CTB does not exist"),
            id="name",
        ),
    ],
)
def test_missing_cluster_trust_bundle_blocks_pod_start(
    namespace: Namespace, publish: Publish, source: Object, message: str
) -> None:
    signer = f"{namespace.name}.example.com/late"
    selection = {"signerName": signer} if source else {"name": f"late.{namespace.name}"}
    waiting = pod(
        "waiting",
        _reader_container("main", "exec sleep 600"),
        volumes=[_projected_volume("main", _trust_bundle_source(**selection, **source, optional=False))],
    )
    namespace.create(waiting)
    events = namespace.path("v1", "events")

    def has_failed_mount_event() -> bool:
        mount_events = namespace.api.get(events, fieldSelector="reason=FailedMount")["items"]
        return any(message in event["message"] for event in mount_events)

    eventually(has_failed_mount_event, what="the event")
    status = namespace.pod("waiting")["status"]
    ready = next(item for item in status["conditions"] if item["type"] == "Ready")
    assert (status["phase"], ready["reason"]) == ("Pending", "ContainersNotReady")
    assert ready["message"] == "containers with unready status: [main]"
    publish("late", signer if source else "", alive="true")
    namespace.wait_for_pod_phase("waiting")


@conformance("[sig-auth] should be able to mount a big number (>100) of CTBs")
def test_pod_mounts_many_cluster_trust_bundles(namespace: Namespace, publish: Publish) -> None:
    """In one volume, in a volume each, and joined into one file."""
    signer = f"{namespace.name}.example.com/hundreds"
    bundles = [publish(f"n{number}", signer) for number in range(_MANY)]
    sources = [
        _trust_bundle_source(f"{index}.pem", name=item["metadata"]["name"])
        for index, item in enumerate(bundles)
    ]
    separate_volumes = [_projected_volume(f"each-{index}", source) for index, source in enumerate(sources)]
    mounts = [{"name": volume["name"], "mountPath": f"/in/{volume['name']}"} for volume in separate_volumes]
    reader = pod(
        "reader",
        _reader_container("files", "cat /in/*"),
        _reader_container("joined", "cat /in/*"),
        shell("cat /in/*/*", "volumes", volumeMounts=mounts),
        volumes=[
            _projected_volume("files", *sources),
            _projected_volume("joined", _trust_bundle_source(signerName=signer, labelSelector={})),
            *separate_volumes,
        ],
        restartPolicy="Never",
    )
    printed = namespace.outputs(reader)
    assert {name: _pem_blocks(text) for name, text in printed.items()} == dict.fromkeys(
        printed, _bundle_pem_blocks(*bundles)
    )


# ---- certificates


def _pod_certificate_source(signer: Signer, path: str = "credentials.pem", **source: Any) -> Object:
    defaults = {"signerName": signer.name, "keyType": "ECDSAP256", "credentialBundlePath": path}
    return {"podCertificate": {**defaults, **source}}


@conformance(
    f"{_CERTIFICATE} MaxExpirationSeconds validations should issue certificate with default life time (24h) when MaxExpirationSeconds is not set",
    f"{_CERTIFICATE} MaxExpirationSeconds validations should issue certificate with specified duration (1h) when MaxExpirationSeconds is set",
    f"{_CERTIFICATE} should honor UserAnnotations for SPIFFE URI path",
)
def test_pod_certificate_honors_max_expiration_and_user_annotations(namespace: Namespace) -> None:
    signer = Signer(namespace)
    sources = {
        "default": _pod_certificate_source(signer),
        "hour": _pod_certificate_source(signer, maxExpirationSeconds=3600),
        "path": _pod_certificate_source(signer, userAnnotations={PATH: "/custom-workload"}),
    }
    readers = [_reader_container(name, "cat /in/credentials.pem") for name in sources]
    volumes = [_projected_volume(name, source) for name, source in sources.items()]
    namespace.create(pod("asking", *readers, volumes=volumes, restartPolicy="Never"))
    signer.issue_pod_certificates("asking", len(sources))
    namespace.wait_for_pod_phase("asking", "Succeeded")
    certificates_by_name = {}
    for name in sources:
        issued = x509.load_pem_x509_certificate(namespace.log("asking", name).encode())
        names = issued.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        lifetime = issued.not_valid_after_utc - issued.not_valid_before_utc
        certificates_by_name[name] = lifetime, names.get_values_for_type(x509.UniformResourceIdentifier)
    spiffe_id = f"spiffe://cluster.local/ns/{namespace.name}/sa/default"
    assert certificates_by_name == {
        "default": (timedelta(days=1), [spiffe_id]),
        "hour": (timedelta(hours=1), [spiffe_id]),
        "path": (timedelta(days=1), ["spiffe://cluster.local/custom-workload"]),
    }


@pytest.mark.parametrize(
    ("seconds", "bound"),
    [
        pytest.param(
            7_862_401,
            "<= 7862400",
            marks=conformance(
                f"{_CERTIFICATE} MaxExpirationSeconds validations should reject pod creation when MaxExpirationSeconds exceeds maximum (91d)"
            ),
        ),
        pytest.param(
            3_599,
            ">= 3600",
            marks=conformance(
                f"{_CERTIFICATE} MaxExpirationSeconds validations should reject pod creation when MaxExpirationSeconds is less than minimum (1h)"
            ),
        ),
    ],
)
def test_pod_certificate_max_expiration_out_of_range_is_rejected(
    shared: Namespace, seconds: int, bound: str
) -> None:
    source = _pod_certificate_source(Signer(shared), maxExpirationSeconds=seconds)
    with pytest.raises(ApiError, match=f"if provided, maxExpirationSeconds must be {bound}"):
        shared.create(pod("refused", _reader_container("main"), volumes=[_projected_volume("main", source)]))


@conformance(f"{_CERTIFICATE} should allow server and client pods to establish an mTLS connection")
def test_pods_establish_mtls_with_pod_certificates(namespace: Namespace, publish: Publish) -> None:
    """The image has no TLS server, so the test connects locally with the files from both pods' volumes."""
    signer = Signer(namespace)
    bundle = trust_bundle("root", signer.anchors, signer.name, of=namespace.name)
    namespace.api.create(BUNDLES, bundle)
    trust = _trust_bundle_source(signerName=signer.name, labelSelector={})
    contexts = {}
    for name, purpose in (("server", ssl.PROTOCOL_TLS_SERVER), ("client", ssl.PROTOCOL_TLS_CLIENT)):
        volume = _projected_volume("main", trust, _pod_certificate_source(signer))
        namespace.create(pod(name, _reader_container("main", "exec sleep 600"), volumes=[volume]))
        signer.issue_pod_certificates(name)
        namespace.wait_for_pod_phase(name)
        with tempfile.TemporaryDirectory() as directory:
            for file in ("anchors.pem", "credentials.pem"):
                Path(directory, file).write_text(namespace.execute(name, "cat", f"/in/{file}") + "\n")
            context = ssl.SSLContext(purpose)
            context.verify_mode = ssl.CERT_REQUIRED
            context.load_verify_locations(f"{directory}/anchors.pem")
            context.load_cert_chain(f"{directory}/credentials.pem")
            contexts[name] = context
    client_socket, server_socket = socket.socketpair()
    with client_socket, server_socket, ThreadPoolExecutor(1) as pool:
        accepting = pool.submit(contexts["server"].wrap_socket, server_socket, server_side=True)
        client = contexts["client"].wrap_socket(client_socket, server_hostname="server")
        with client, accepting.result() as server:
            identity = ("URI", f"spiffe://cluster.local/ns/{namespace.name}/sa/default")
            assert identity in server.getpeercert()["subjectAltName"]
            server.sendall(b"hello")
            assert client.recv(5) == b"hello"
