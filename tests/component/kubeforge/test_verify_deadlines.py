"""How long the `verify` stage waits for its test pod, with a real API server and no kubelet."""

import asyncio

import pytest

from control_plane.api.meta import Object
from control_plane.api.resources import EVENTS, NAMESPACES, PODS, SERVICE_ACCOUNTS
from control_plane.client.rest import Client
from kubeforge import errors
from kubeforge.health import verify
from tests.component.kubeforge.admin_host import AdminHost, operator  # noqa: F401  (fixtures)
from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)

NAMESPACE = verify.NAMESPACE
CREATING = {"waiting": {"reason": "ContainerCreating"}}


def create_client_pod(host: AdminHost, state: Object | None) -> None:
    host.call_api(lambda api: api.create(NAMESPACES, {"metadata": {"name": NAMESPACE}}))
    host.call_api(lambda api: api.create(SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, NAMESPACE))
    spec = {"nodeName": "w1", "containers": [{"name": "client", "image": "probe"}]}
    host.call_api(lambda api: api.create(PODS, {"metadata": {"name": "client"}, "spec": spec}, NAMESPACE))
    if state:
        container = {"name": "client", "image": "probe", "state": state}
        status = {"status": {"containerStatuses": [container]}}
        host.call_api(lambda api: api.patch(PODS, "client", status, NAMESPACE, subresource="status"))


async def wait_for_client(api: Client) -> str:
    return await verify._wait_for_client_output(api, "w1", "check the network")


@pytest.mark.parametrize("state", [CREATING, {"running": {}}], ids=["creating", "running"])
def test_verify_waits_longer_for_a_slow_pod_without_errors(
    operator: AdminHost,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
    state: Object,
) -> None:
    monkeypatch.setattr(verify, "PODS_DEADLINE", 0.0)
    create_client_pod(operator, state)
    with pytest.raises(TimeoutError):
        operator.call_api(lambda api: asyncio.wait_for(wait_for_client(api), 2))


@pytest.mark.parametrize(
    ("state", "warning"),
    [(None, ""), ({"waiting": {"reason": "ImagePullBackOff"}}, ""), (CREATING, "the CNI plugin is missing")],
    ids=["silent kubelet", "image pull", "sandbox error"],
)
def test_verify_does_not_wait_longer_for_a_pod_that_is_stuck(
    operator: AdminHost,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
    state: Object | None,
    warning: str,
) -> None:
    monkeypatch.setattr(verify, "PODS_DEADLINE", 0.0)
    create_client_pod(operator, state)
    if warning:
        event = {
            "metadata": {"name": "client.1"},
            "involvedObject": {"kind": "Pod", "name": "client", "namespace": NAMESPACE},
            "type": "Warning",
            "message": warning,
        }
        operator.call_api(lambda api: api.create(EVENTS, event, NAMESPACE))
    with pytest.raises(errors.VerifyError, match=f"pod client on w1 is still Pending.*{warning}"):
        operator.call_api(lambda api: asyncio.wait_for(wait_for_client(api), 60))


@pytest.mark.parametrize("log", [b"", b'{"log":"OK dns: 10.96.0.1\\n"}\n'], ids=["empty", "not decoded"])
def test_verify_fails_if_the_log_lacks_the_pods_output(
    operator: AdminHost,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
    log: bytes,
) -> None:
    create_client_pod(operator, None)
    status = {"status": {"phase": "Succeeded"}}
    operator.call_api(lambda api: api.patch(PODS, "client", status, NAMESPACE, subresource="status"))

    async def read_log(api: Client, *, failed: bool) -> str:
        return log.decode()

    monkeypatch.setattr(verify, "_read_client_log", read_log)  # There is no kubelet.
    with pytest.raises(errors.VerifyError, match="does not show what a pod on w1 printed"):
        operator.call_api(wait_for_client)
