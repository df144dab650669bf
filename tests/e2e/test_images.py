"""Images are loaded onto machines without a registry, and exported as an archive for another site."""

import re
from pathlib import Path

from tests.e2e.cluster import Cluster, kubeforge_command, run

NODES = ("cp1", "cp2", "cp3", "w1", "w2")


def run_images_command(cluster: Cluster, verb: str, *arguments: str | Path, expect: int = 0) -> str:
    """The output of `kubeforge images`."""
    command = [*kubeforge_command(), "images", verb, "-i", cluster.inventory, *arguments]
    result = run(*command, seconds=120, expect=expect, environment={"COLUMNS": "200"})
    return result.stdout + result.stderr


def test_images_push_makes_archive_image_runnable_on_nodes(
    cluster: Cluster, namespace: str, tmp_path: Path
) -> None:
    archive = next(cluster.state.glob("bundle/*/images/busybox.tar"))
    push_output = run_images_command(cluster, "push", archive, "--name", "shop/tool:1")
    assert re.findall(r"^(\w+): .* for docker.io/shop/tool:1$", push_output, re.MULTILINE) == list(NODES)
    repeated = run_images_command(cluster, "push", archive, "--name", "shop/tool:1")
    assert re.findall(r"^(\w+): up to date$", repeated, re.MULTILINE) == list(NODES)

    options = ["--image=shop/tool:1", "--image-pull-policy=Never", "--restart=Never"]
    cluster.kubectl("-n", namespace, "run", "tool", *options, "--command", "--", "sleep", "600")
    cluster.kubectl("-n", namespace, "wait", "--for=condition=Ready", "pod/tool", "--timeout=50s")
    listing = run_images_command(cluster, "list")
    assert re.search(rf"^docker.io/shop/tool:1 +1\.\d MiB +1 +all {len(NODES)} *$", listing, re.MULTILINE)
    # The inventory lists its archive.
    assert re.search(rf"^docker.io/shop/extra:1 .* all {len(NODES)} *$", listing, re.MULTILINE)

    saved = run_images_command(cluster, "save", tmp_path / "site.tar")
    assert "note:" not in saved and (tmp_path / "site.tar").stat().st_size > 1_000_000
    assert run_images_command(cluster, "push", tmp_path / "site.tar", "-m", "w1").endswith("w1: up to date\n")


def test_images_command_rejects_invalid_archive_or_unknown_image(cluster: Cluster) -> None:
    assert "is not an image archive" in run_images_command(cluster, "push", cluster.inventory, expect=6)
    assert "is not a file" in run_images_command(cluster, "push", "nobody/knows:1", expect=6)
    assert "no node has docker.io/nobody/knows:1" in run_images_command(
        cluster, "save", cluster.inventory.with_name("none.tar"), "nobody/knows:1", expect=4
    )
