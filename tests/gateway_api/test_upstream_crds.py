"""Installs upstream's Gateway API CRDs over ours, on a real API server, controller manager and gateway.

Needs root, Go and kubectl, but no cluster.
"""

import asyncio
import shutil
import subprocess
from pathlib import Path

from control_plane.client import config, rest
from kubeforge.objects import builtin_objects
from kubeforge.objects.gateway_api import crds
from tests.component.gateway.conftest import ingress_env  # noqa: F401  (a fixture)
from tests.component.gateway.ingress_environment import GATEWAY_API, IngressEnvironment
from tests.component.gateway.objects import condition_states, gateway, route
from tests.component.live_apiserver import launcher  # noqa: F401  (a fixture)
from tests.support.waiting import eventually

_KUBECTL = shutil.which("kubectl") or str(Path(__file__).parents[2] / ".cache/bin/kubectl")
_CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"


def server_side_apply(kubeconfig: Path, path: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    command = [_KUBECTL, f"--kubeconfig={kubeconfig}", "apply", "--server-side", "--force-conflicts"]
    return subprocess.run([*command, *flags, "-f", str(path)], capture_output=True, text=True, timeout=300)


async def planned_changes(kubeconfig: Path) -> list[builtin_objects.Change] | None:
    """Return what `up`, `plan` and upgrades would change in the CRDs, or None if they do not manage them."""
    async with rest.Client(config.load_kubeconfig(str(kubeconfig))) as api:
        changes = [
            await builtin_objects.apply_object(api, crd, dry_run=True)
            for crd in await crds.crds_to_apply(api)
        ]
    return [change for change in changes if change] if changes else None


def assert_new_route_is_served(node: IngressEnvironment, name: str) -> None:
    node.make(route(name, f"{name}.example", "backend", "web"))
    (parent,) = eventually(lambda: node.status("httproute", name).get("parents"), "the route's status")
    assert condition_states(parent["conditions"])["Accepted"] == "True Accepted"
    node.wait_for_response_from(f"{name}.example", "/", "backend")


def assert_reference_grant_takes_effect(node: IngressEnvironment) -> None:
    assert node.admin.post("/api/v1/namespaces", {"metadata": {"name": "other"}}).status == 201
    grant = {
        "apiVersion": "gateway.networking.k8s.io/v1",
        "kind": "ReferenceGrant",
        "metadata": {"name": "routes"},
        "spec": {
            "from": [{"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": "default"}],
            "to": [{"group": "", "kind": "Service"}],
        },
    }
    created = node.admin.post(f"{GATEWAY_API}/namespaces/other/referencegrants", grant)
    assert created.status == 201, created.body
    foreign_route = route("foreign", "foreign.example", "missing", "web")
    foreign_route["spec"]["rules"][0]["backendRefs"][0]["namespace"] = "other"
    node.make(foreign_route)

    def reasons() -> list[str]:
        parents = node.status("httproute", "foreign").get("parents", [])
        return [condition_states(parent["conditions"])["ResolvedRefs"] for parent in parents]

    # Without the grant, the reason would be RefNotPermitted.
    eventually(lambda: reasons() == ["False BackendNotFound"], "the ReferenceGrant takes effect")


def test_upstream_gateway_crds_replace_bundled_crds_and_become_unmanaged(
    ingress_env: IngressEnvironment,  # noqa: F811
    upstream_crd_directory: Path,
) -> None:
    kubeconfig = ingress_env.server.kubeconfig("administrator", "system:masters")
    ingress_env.create_service("backend", ingress_env.pod("backend"))
    ingress_env.make(gateway("web", {"name": "http", "port": 80, "protocol": "HTTP"}))
    assert_new_route_is_served(ingress_env, "before")
    assert asyncio.run(planned_changes(kubeconfig)) == []

    applied = server_side_apply(kubeconfig, upstream_crd_directory / "standard")
    assert applied.returncode == 0, applied.stderr
    assert asyncio.run(planned_changes(kubeconfig)) is None
    for crd in crds.build_crds():
        assert not crds.is_managed_by_kubeforge(
            ingress_env.admin.get(f"{_CRDS}/{crd['metadata']['name']}").json
        )
    assert_new_route_is_served(ingress_env, "after")
    ingress_env.wait_for_response_from("before.example", "/", "backend")

    # The standard channel includes the safe-upgrades policy.
    experimental = upstream_crd_directory / "experimental/gateway.networking.k8s.io_referencegrants.yaml"
    eventually(
        lambda: "is prohibited" in server_side_apply(kubeconfig, experimental, "--dry-run=server").stderr,
        "the policy rejects the experimental channel",
    )

    # Imitates a newer release, which no longer serves ReferenceGrants as v1beta1.
    grants = f"{_CRDS}/referencegrants.gateway.networking.k8s.io"
    versions = [
        {**version, "served": version["name"] == "v1", "storage": version["name"] == "v1"}
        for version in ingress_env.admin.get(grants).json["spec"]["versions"]
    ]
    metadata = {"annotations": {"gateway.networking.k8s.io/bundle-version": "v1.99.0"}}
    patched = ingress_env.admin.merge_patch(grants, {"metadata": metadata, "spec": {"versions": versions}})
    assert patched.status == 200, patched.body
    assert asyncio.run(planned_changes(kubeconfig)) is None
    assert_reference_grant_takes_effect(ingress_env)
