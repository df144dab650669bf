"""Lets add-ons be read without a network: from saved charts, and with the saved Helm and kubectl."""

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import yaml

from control_plane.api import yaml_merges
from kubeforge.inventory import model
from kubeforge.software import client_tools
from kubeforge.software.bundle import air_gap, cache, installer

HELM = "bin/helm"
"""Helm's name in the air gap file."""
_KUSTOMIZATIONS = ("kustomization.yaml", "kustomization.yml", "Kustomization")
_RESOURCE_LISTS = ("resources", "bases", "components", "crds", "generators", "transformers")


@contextlib.contextmanager
def saved_programs(inventory: model.Inventory, store: cache.Cache) -> Iterator[None]:
    """Put the file's Helm and kubectl on the PATH, after the user's own.

    Helm stays there for the later stages. kubectl does not, because `up` looks whether the user has one.
    """
    if not isinstance(store, air_gap.SavedStore) or store.contents.admin_host != installer.this_platform():
        yield
        return
    path = os.environ.get("PATH", os.defpath)
    if (helm_directory := str((store.files / HELM).parent)) not in path.split(os.pathsep):
        path = os.pathsep.join([path, helm_directory])
    release = client_tools.admin_host_release(inventory, store.contents.admin_host)

    def copy_kubectl(directory: Path) -> None:
        shutil.copyfile(
            client_tools.fetch(release, inventory, lambda text: None, store)[0], directory / "kubectl"
        )
        (directory / "kubectl").chmod(0o755)

    directories = [path]
    if not shutil.which("kubectl") and any(
        addon.source_type != "chart" for addon in inventory.settings.addons
    ):
        directories.append(str(store.get_or_build("kubectl", release.checksum_key, copy_kubectl)))
    os.environ["PATH"] = os.pathsep.join(directories)
    try:
        yield
    finally:
        os.environ["PATH"] = path


def remote_resources(directory: Path, seen: set[Path] | None = None) -> Iterator[str]:
    """Yield the resources of a kustomization and its bases that are not on this computer."""
    seen = set() if seen is None else seen
    file = next((directory / name for name in _KUSTOMIZATIONS if (directory / name).is_file()), None)
    if file is None or file.resolve() in seen:
        return
    seen.add(file.resolve())
    try:
        document = yaml_merges.safe_load(file.read_bytes())
    except OSError, yaml.YAMLError:
        return  # Kustomize reports it.
    for key in _RESOURCE_LISTS if isinstance(document, dict) else ():
        for resource in document[key] if isinstance(document.get(key), list) else ():
            if not isinstance(resource, str) or "\n" in resource:
                continue  # an inline generator or transformer
            if os.path.exists(directory / resource):
                yield from remote_resources(directory / resource, seen)
            else:
                yield f"{file} names {resource}, which is not a local file"
