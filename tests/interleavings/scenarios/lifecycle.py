"""Scenarios of the controllers that clean up."""

from tests.interleavings.cluster import KUBELETS
from tests.interleavings.run import GARBAGE_COLLECTOR
from tests.interleavings.scenarios.manifests import crd, manifest, node, pod
from tests.interleavings.user import NAMESPACE_LABEL, User, scenario


async def _create_chain(user: User) -> None:
    """A Secret owns a ConfigMap, which owns a ServiceAccount. Their three watches can lag independently."""
    await user.create(manifest("Secret", "top"))
    for kind, name, owner in (
        ("ConfigMap", "middle", "Secret/top"),
        ("ServiceAccount", "leaf", "ConfigMap/middle"),
    ):
        await user.create(
            manifest(kind, name, {"ownerReferences": [user.owner(owner, blockOwnerDeletion=True)]})
        )
    await user.wait()


@scenario(GARBAGE_COLLECTOR)
async def background_deletion(user: User):
    await _create_chain(user)
    await user.delete("Secret/top")
    user.expect_gone("ConfigMap/middle", "ServiceAccount/leaf")


@scenario(GARBAGE_COLLECTOR)
async def foreground_deletion(user: User):
    await _create_chain(user)
    await user.delete("Secret/top", propagation_policy="Foreground")
    user.expect_gone("Secret/top", "ConfigMap/middle", "ServiceAccount/leaf")


@scenario(GARBAGE_COLLECTOR, irreplaceable=".")
async def orphan_deletion(user: User):
    await _create_chain(user)
    await user.delete("Secret/top", propagation_policy="Orphan")
    user.expect_gone("Secret/top")
    user.expect("ConfigMap/middle", "metadata.ownerReferences", None)
    user.expect("ServiceAccount/leaf", "kind", "ServiceAccount")


@scenario(GARBAGE_COLLECTOR, irreplaceable=".")
async def second_owner(user: User):
    await user.create(manifest("Secret", "first"), manifest("ServiceAccount", "second"))
    owners = [user.owner("Secret/first"), user.owner("ServiceAccount/second")]
    await user.create(manifest("ConfigMap", "shared", {"ownerReferences": owners}))
    await user.wait()
    await user.delete("Secret/first")
    user.expect("ConfigMap/shared", "metadata.ownerReferences", owners[1:])


@scenario(GARBAGE_COLLECTOR)
async def short_lived_owners(user: User):
    """A fault at the first owner's deletion can hide the whole life of the second."""
    for name in ("first", "second"):
        await user.create(manifest("Secret", name))
        await user.given(manifest("ConfigMap", name, {"ownerReferences": [user.owner(f"Secret/{name}")]}))
        await user.wait(2)
        await user.delete(f"Secret/{name}")
        await user.wait(2)
    user.expect_count("ConfigMap", 0)


@scenario(GARBAGE_COLLECTOR)
async def crd_deletion(user: User):
    await user.given(crd("example.test", "App", "apps"))
    await user.wait()
    for name in ("one", "two"):
        await user.create(manifest("App", name, apiVersion="example.test/v1"))
        await user.given(manifest("ConfigMap", name, {"ownerReferences": [user.owner(f"App/{name}")]}))
    await user.wait()
    await user.delete("App/one")
    await user.wait()
    await user.delete("CustomResourceDefinition/apps.example.test")
    user.expect_count("ConfigMap", 0)


@scenario("namespace-controller", others=(KUBELETS,), irreplaceable=".")
async def namespace_deletion(user: User):
    await user.given(node("a"), pod("p", does="stop=10s"), manifest("ConfigMap", "c"))
    await user.wait()
    await user.delete(NAMESPACE_LABEL)
    user.expect_gone(NAMESPACE_LABEL)


@scenario("pod-garbage-collector-controller", others=(KUBELETS,), irreplaceable=".")
async def pods_of_deleted_node(user: User):
    await user.create(node("a"), pod("p"))
    await user.wait()
    await user.delete("Node/a")
    user.expect_gone("Pod/p")


@scenario(
    "pod-garbage-collector-controller",
    others=(KUBELETS,),
    flags={"terminated-pod-gc-threshold": "1"},
)
async def terminated_pods(user: User):
    await user.given(node("a"))
    for name in ("old", "new"):
        await user.create(pod(name, does="run=2s", restartPolicy="Never"))
        await user.wait()
    user.expect_count("Pod", 1)
