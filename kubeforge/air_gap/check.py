"""Refuses an air gap file that is damaged or lacks something, before anything is changed."""

import shutil
from collections.abc import Iterator, Mapping

from kubeforge.addons import offline
from kubeforge.air_gap import needs
from kubeforge.config import software
from kubeforge.images import loading, required_images
from kubeforge.inventory import model
from kubeforge.preflight import facts
from kubeforge.software.bundle import air_gap, installer


def require_complete(inventory: model.Inventory) -> None:
    """Check the inventory's file, if it names one, for the machines that the file was saved for.

    Raises: errors.BundleError, with everything that is missing; errors.ConfigError for an invalid add-on.
    """
    if not (store := air_gap.saved_store(inventory)):
        return
    missing: list[str] = []
    for step in needs.fetch_steps(inventory, store.contents, store, lambda text: None):
        try:
            step()
        except air_gap.Missing as error:
            missing += error.names
    is_for_this_computer = store.contents.admin_host == installer.this_platform()
    has_helm = shutil.which("helm") or (is_for_this_computer and (store.files / offline.HELM).exists())
    if needs.uses_helm(inventory) and not has_helm:
        missing.append(f"Helm for {installer.this_platform()}")
    if not missing:  # Charts have to be rendered to know the images.
        missing += _missing_images(inventory, store)
    if missing:
        raise air_gap.Missing(store.path, *dict.fromkeys(missing))


def _missing_images(inventory: model.Inventory, store: air_gap.SavedStore) -> Iterator[str]:
    archived = needs.archived_images(loading.archive_paths(inventory))
    requirements = required_images.find(inventory)
    for image, is_certain in needs.wanted_images(
        inventory, requirements, store.contents.skipped_images
    ).items():
        lacking = needs.lacking_architectures(image, archived, store.contents.architectures)
        if lacking and is_certain:
            source = requirements.uses_by_image[image][0].source
            yield f"the image {image} for {' and '.join(lacking)}, which {source} uses"


def require_machines(inventory: model.Inventory, facts_by_machine: Mapping[str, facts.Facts]) -> None:
    """Check that the inventory's file, if it names one, was saved for these machines.

    Raises: air_gap.Missing.
    """
    if not (store := air_gap.saved_store(inventory)):
        return
    missing = []
    for name, found in facts_by_machine.items():
        if found.arch not in store.contents.architectures:
            missing.append(f"the files for {name}, which need --arch {software.ARCHITECTURES[found.arch]}")
    if missing:
        raise air_gap.Missing(store.path, *missing)
