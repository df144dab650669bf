"""Lists what an inventory takes from the network. Saving and checking a file both go through this list."""

import fnmatch
import functools
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from kubeforge.addons import downloads, saved_charts
from kubeforge.config import addons, software, upstream
from kubeforge.images import archives, references, required_images
from kubeforge.inventory import model
from kubeforge.software import client_tools, selection
from kubeforge.software.base_tree import locks
from kubeforge.software.bundle import air_gap, air_gap_file, bundles, cache, cpython, scheduler_plugins

type Progress = Callable[[str], None]
type Step = Callable[[], object]


def fetch_steps(
    inventory: model.Inventory, contents: air_gap_file.Contents, store: cache.Cache, progress: Progress
) -> Iterator[Step]:
    """Yield a call for each thing but images, which gets it from `store` as `up` would."""
    settings, step = inventory.settings, functools.partial
    for addon in settings.addons:
        if addon.chart.is_remote:
            yield step(saved_charts.fetch_chart, addon.chart, store)
        for manifest in addon.manifests:
            if isinstance(manifest, addons.Download):
                yield step(downloads.fetch_manifests, manifest, store=store)
    kubectl = client_tools.admin_host_release(inventory, contents.admin_host)
    yield step(client_tools.fetch, kubectl, inventory, progress, store)
    packages = {
        item for versions in selection.package_versions(inventory).values() for item in versions.items()
    }
    for architecture in contents.architectures:
        for name, version in sorted(packages):
            if not (name in upstream.COMPONENTS and settings.upstream.path):
                yield step(selection.fetch_package, inventory, name, version, architecture, progress, store)
        for program in ("kubectl", "crictl"):
            release = client_tools.release_of(program, inventory, software.ARCHITECTURES[architecture])
            yield step(client_tools.fetch, release, inventory, progress, store)
        yield step(
            cpython.fetch, cpython.pinned(architecture), settings.software.conda_mirror, store, progress
        )
        yield step(bundles.fetch_dependencies, architecture, inventory.node_extras, store, progress)
        if settings.software.system_packages == "bundled":
            yield step(_fetch_base_tree, inventory, architecture, store, progress)
        yield step(bundles.build_programs, architecture, settings.images, store, progress)
    for plugin in settings.scheduler.plugins:
        yield step(scheduler_plugins.get_or_build_wheel, inventory.path.parent / plugin, progress, store)


def _fetch_base_tree(
    inventory: model.Inventory, architecture: str, store: cache.Cache, progress: Progress
) -> None:
    tree = locks.fetch_tree(inventory, architecture, progress)
    if isinstance(store, air_gap.RecordingStore):
        store.add_entry(locks.AIR_GAP_KIND, architecture, tree.directory)


def uses_helm(inventory: model.Inventory) -> bool:
    return any(addon.source_type == "chart" for addon in inventory.settings.addons)


def wanted_images(
    inventory: model.Inventory, requirements: required_images.Requirements, skipped: Sequence[str]
) -> dict[str, bool]:
    """Return the images that nodes would pull, each with whether it is certain to be an image."""
    if inventory.settings.container_runtime.endpoint:
        return {}  # Only our containerd can import images.
    return {
        image: not all(use.mention.is_inferred for use in uses)
        for image, uses in requirements.uses_by_image.items()
        if not any(fnmatch.fnmatchcase(image, pattern) for pattern in (*skipped, "localhost/kubeforge/*"))
    }


def archived_images(paths: Iterable[Path]) -> dict[str, set[str]]:
    """Return the architectures of each image in the archives, by each name that it gets on nodes.

    Raises: errors.BundleError.
    """
    result: dict[str, set[str]] = {}
    for path in paths:
        with archives.open_archive(path) as archive:
            for image in archive.images:
                for name in (image.name, references.with_digest(image.name, image.descriptor["digest"])):
                    result.setdefault(name, set()).update(image.variants)
    return result


def lacking_architectures(
    image: str, archived: dict[str, set[str]], architectures: Sequence[str]
) -> list[str]:
    """Return those of the kernel's `architectures` that the archives lack, by their names in registries."""
    wanted = [software.ARCHITECTURES[name] for name in architectures]
    return [name for name in wanted if name not in archived.get(image, ())]
