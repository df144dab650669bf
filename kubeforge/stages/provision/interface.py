"""What a provider of machines promises to the pipeline's first stage.

A provider makes machines exist and says how to reach them; it installs nothing of Kubernetes.
`kubeforge.stages.provision` picks one by name (`provider_for`).  Bare metal needs none: the inventory's addresses
are the machines.

Invariants every provider keeps:

* `ensure` is idempotent: machines that already run as specified are left alone, stopped ones are started,
  missing ones are made.  It returns when every machine answers over SSH.  It deletes none: that is for
  `retire`, once their nodes are empty and new ones do the work.
* `destroy` removes everything `ensure` made, also half-made things, and succeeds when nothing is there.
* All calls block; the pipeline runs them in a thread when it needs its event loop.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal, Protocol

import msgspec

from kubeforge import errors
from kubeforge.config import cloud, libvirt

Progress = Callable[[str, str], None]
"""Called as `progress(machine, step)`; machine is "" for what concerns all of them.  May be called from any
thread.
"""


class MachineSpec(msgspec.Struct, frozen=True, kw_only=True):
    """One machine that shall exist, as the inventory asks for it.

    `memory` and `disk` are bytes, `cpus` whole or part cores; None leaves it to the provider.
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
    """The local provider's own settings (`provider: {local: ...}` in the cluster settings).

    `network` is the subnet the machines share with this computer; its first address is the computer's own.
    `network_second` is a second one, "" for none.
    `image` is "full" (service packages inside, so that converging is quick) or "bare".
    """

    network: str = "10.77.0.0/24"
    network_second: str = ""
    image: str = "full"
    release: str = "bookworm"


class ProvisionSettings(msgspec.Struct, frozen=True, kw_only=True):
    """What `provider_for` needs to know.

    `provider` is "none" or a provider's name; `state_dir` is the cluster's state folder
    (`.kubeforge/<cluster>`), in which the provider keeps its SSH key and nothing else that it could not
    find out again.
    """

    cluster_name: str
    state_dir: Path
    provider: str = "none"
    local: LocalSettings = LocalSettings()
    cloud: cloud.CloudSettings = cloud.CloudSettings()
    libvirt: libvirt.LibvirtSettings = libvirt.LibvirtSettings()
    cache_dir: Path | None = None
    """Where downloads are kept for all clusters."""
    backup_target: str = ""
    """An `s3://` URL that the control plane's IAM role needs access to; only for AWS."""


class Provider(Protocol):
    """Makes machines exist; see the module's invariants."""

    def ensure(self, specs: Sequence[MachineSpec], progress: Progress) -> tuple[Machine, ...]:
        """Make `specs` exist, running and reachable; return them in the order given.

        Raises: ProvisionError.
        """
        ...

    def exists(self) -> bool:
        """Tell whether any machine of this cluster exists, running or not."""
        ...

    def describe(self) -> tuple[MachineState, ...]:
        """Return the machines that exist now, by name; changes nothing."""
        ...

    def preview(self, specs: Sequence[MachineSpec], progress: Progress) -> tuple[Change, ...]:
        """Return what `ensure` would do to what is there now; changes nothing.

        Raises: ProvisionError.
        """
        ...

    def retire(self, progress: Progress, names: Sequence[str] = ()) -> None:
        """Delete the machines that are `leaving`, and `names` where the inventory names machines; none is
        success.

        Raises: ProvisionError.
        """
        ...

    def destroy(self, progress: Progress) -> None:
        """Remove the cluster's machines, network and files; nothing there is success."""
        ...

    def power_off(self, name: str) -> None:
        """Cut the machine's power: no shutdown, disks stay."""
        ...

    def power_on(self, name: str) -> None:
        """Start a stopped machine and wait until it answers over SSH; a running one is left alone."""
        ...


class MachineState(msgspec.Struct, frozen=True, kw_only=True):
    """A machine as it is found; `leaving`: `retire` would delete it, because it is no longer asked for, or
    otherwise. `identity` is another one for another machine of the same name, empty where there is none."""

    name: str
    address: str
    running: bool
    leaving: bool = False
    identity: str = ""


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """One resource that would be made, changed, made anew or deleted; `machine` if it is one, `why` in a few
    words where that is not plain."""

    action: Literal["create", "update", "replace", "delete"]
    kind: str
    name: str
    machine: str = ""
    why: str = ""


class ProvisionError(errors.ProvisionFailed):
    """Machines could not be made or reached: which `machine`, and the `output` of the program that failed."""

    def __init__(self, problem: str, *, machine: str = "", hint: str = "", output: str = "") -> None:
        super().__init__(f"{machine}: {problem}" if machine else problem, hint=hint)
        self.problem = problem
        self.machine = machine
        self.output = output
