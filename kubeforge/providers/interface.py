"""The interface between machine providers and the pipeline.

A provider creates machines and says how to reach them, but installs no Kubernetes. `provider_for` selects one
by name. Bare metal needs none. Every provider keeps these invariants:

- `ensure` is idempotent. It leaves matching machines alone, starts stopped ones, creates missing ones, and
  returns once all accept SSH. Only `retire` deletes machines, after they are drained and replaced.
- `preview` names each machine that `ensure` would recreate, with the action `replace`.
- `destroy` removes everything that `ensure` created, even partially, and succeeds if nothing exists.
- All calls block.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal, Protocol

import msgspec

from kubeforge import errors
from kubeforge.config.cloud import CloudSettings
from kubeforge.config.libvirt import LibvirtSettings

type Progress = Callable[[str, str], None]
"""Called from any thread as `progress(machine, step)`. An empty name means all machines."""


class MachineSpec(msgspec.Struct, frozen=True, kw_only=True):
    """A machine that the inventory asks for.

    `memory` and `disk` are bytes, and `cpus` may be fractional. None uses the provider's default.
    """

    name: str
    address: str | None = None
    groups: tuple[str, ...] = ()
    memory: int | None = None
    cpus: float | None = None
    disk: int | None = None


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """One machine that exists and how Ansible reaches it."""

    name: str
    address: str
    ssh_user: str = "root"
    ssh_port: int = 22
    ssh_key: Path | None = None
    known_hosts: Path | None = None


class LocalSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The local provider's settings.

    `network` is the subnet that the machines share with the host, which has its first address.
    `network_second` is an optional subnet of the other IP family. `image` is "full" (packages preinstalled,
    for speed) or "bare". `modules` are the optional kernel modules that the machines need from the host.
    """

    network: str = "10.77.0.0/24"
    network_second: str = ""
    image: str = "full"
    release: str = "bookworm"
    modules: tuple[str, ...] = ()


class ProvisionSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings from which `provider_for` builds a provider.

    `provider` is a provider's name or "none". In `state_dir` (`.kubeforge/<cluster>`), a provider keeps its
    SSH keys and, in a cloud, the Pulumi stack.
    """

    cluster_name: str
    state_dir: Path
    provider: str = "none"
    local: LocalSettings = LocalSettings()
    cloud: CloudSettings = CloudSettings()
    libvirt: LibvirtSettings = LibvirtSettings()
    cache_dir: Path | None = None
    """Where downloads are kept for all clusters."""
    backup_target: str = ""
    """An `s3://` URL that the control plane's IAM role needs access to; only for AWS."""


class Provider(Protocol):
    """What any code may ask of a provider. The module's docstring lists its invariants."""

    def exists(self) -> bool:
        """Return whether any machine of this cluster exists, running or not."""
        ...

    def describe(self) -> tuple[MachineState, ...]:
        """Return the machines that exist now, by name; changes nothing."""
        ...

    def preview(self, specs: Sequence[MachineSpec], progress: Progress) -> tuple[Change, ...]:
        """Return what `ensure` would do to what is there now; changes nothing.

        Raises: ProvisionError.
        """
        ...

    def power_off(self, name: str) -> None:
        """Cut the machine's power: no shutdown, disks stay."""
        ...

    def power_on(self, name: str) -> None:
        """Start a stopped machine and wait until it answers over SSH; a running one is left alone."""
        ...


class Destroyer(Provider, Protocol):
    """The calls that can destroy a disk. Only `kubeforge.destruction` makes them."""

    def ensure(self, specs: Sequence[MachineSpec], progress: Progress) -> tuple[Machine, ...]:
        """Create or start the machines, wait until they are reachable, and return them in order.

        Raises: ProvisionError.
        """
        ...

    def delete_machines(self, progress: Progress, names: Sequence[str] = ()) -> None:
        """Delete the `leaving` machines, or `names` if the inventory lists machines. There may be none.

        Raises: ProvisionError.
        """
        ...

    def destroy(self, progress: Progress) -> None:
        """Remove the cluster's machines, network and files, if they exist."""
        ...


class MachineState(msgspec.Struct, frozen=True, kw_only=True):
    """An existing machine, as its provider sees it.

    `leaving` means that `retire` would delete it as unwanted or outdated. `identity`, if the provider has
    one, distinguishes it from earlier machines of the same name. `recreated` means that the Node and the
    credentials of an earlier one may remain.
    """

    name: str
    address: str
    running: bool
    leaving: bool = False
    identity: str = ""
    recreated: bool = False


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """A planned change to a resource. `machine` is set for machines, and `why` is an optional reason."""

    action: Literal["create", "update", "replace", "delete"]
    kind: str
    name: str
    machine: str = ""
    why: str = ""


class ProvisionError(errors.ProvisionFailed):
    """Provisioning failed. It carries the `machine` and the failed program's `output`."""

    def __init__(self, problem: str, *, machine: str = "", hint: str = "", output: str = "") -> None:
        super().__init__(f"{machine}: {problem}" if machine else problem, hint=hint)
        self.problem = problem
        self.machine = machine
        self.output = output
