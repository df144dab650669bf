"""Does whatever can fail on the admin host before a provider creates machines, which may cost money."""

import datetime
import shutil
from collections.abc import Callable

from kubeforge import errors, fan_out
from kubeforge.converge import ansible, backups, programs
from kubeforge.inventory import members, model
from kubeforge.pki import issuing
from kubeforge.providers import interface, provisioning
from kubeforge.providers.local import host, image
from kubeforge.software import selection
from kubeforge.software.bundle import bundles as bundle
from kubeforge.software.bundle import cpython, scheduler_plugins
from kubeforge.state import encryption, volume_keys
from kubeforge.state import local as states


def has_new_machines(inventory: model.Inventory, state: states.ClusterState) -> bool:
    """Return whether a provider has to create machines that have never been in the cluster."""
    recorded_members = members.read(state)
    return inventory.settings.provider != "none" and any(
        machine.name not in recorded_members for machine in inventory.machines
    )


def prepare_admin_host(
    inventory: model.Inventory,
    state: states.ClusterState,
    now: datetime.datetime,
    progress: Callable[[str], None],
) -> None:
    """Check the admin host's programs and files, and fill the cache with what the machines will need.

    Raises: errors.KubeforgeError, as the later stages would.
    """
    settings = inventory.settings
    if settings.provider == "local":
        host.require_linux_root()  # Missing programs are installed below.
    elif shutil.which("ssh") is None:
        raise errors.MachineError(
            ["ssh is not installed on this computer"], hint="install the package openssh-client"
        )
    ansible.create_ssh_control_directory(state)
    if settings.backup.schedule:
        encryption.read_passphrase()
        backups.require_usable_storage(inventory, state)
    if settings.backup.volumes:
        volume_keys.require_passphrase(state)
    issuing.check_cas(inventory, state, now)
    scheduler_plugins.run(settings.scheduler, inventory.path.parent, state, progress)
    selection.prefetch_packages(inventory, progress)
    if settings.provider != "local":
        fill_cache(inventory, state, progress)
        return

    def report(_machine: str, text: str) -> None:
        progress(text)

    # The machine image takes longest, and leaves a core free. Both use apt, so packages are installed first.
    try:
        host.prepare(report, settings.local.release)
        spec = image.image_spec(settings.local.image, settings.local.release)
        with fan_out.background(lambda: fill_cache(inventory, state, progress)) as filling:
            image.ensure_image(spec, report, state.root / "machines/image.log")
    except interface.ProvisionError as error:
        raise provisioning.to_provision_failure(error) from error
    filling.result()


def fill_cache(
    inventory: model.Inventory, state: states.ClusterState, progress: Callable[[str], None]
) -> None:
    """Build what new machines will need, without installing anything on this computer."""
    settings, architectures = inventory.settings, sorted(selection.expected_architectures(inventory))
    pythons = cpython.choose_locks(settings.software, state, architectures).values()
    mirror, extras = settings.software.conda_mirror, inventory.node_extras
    bundles = bundle.run(pythons, settings.images, state, progress, extras=extras, conda_mirror=mirror)
    if settings.provider == "local":
        has_workers = len(inventory.cluster) > len(inventory.control_plane)
        for built in bundles.values():
            programs.prebuild_archives(built.folder, for_workers=has_workers)
