"""Loads images from archives into the nodes' containerd, sending only missing images and layers."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import msgspec
import paramiko

from kubeforge import errors
from kubeforge.inventory import model
from kubeforge.operations.images import archives, layout, nodes, references
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

Progress = Callable[[str, str], None]
AT_ONCE = 8
"""The number of parallel uploads, which share the admin host's bandwidth."""
Source = tuple[archives.Archive, archives.Image]


class PushResult(msgspec.Struct, frozen=True, kw_only=True):
    """The image names and bytes sent to a node. `ignores_pins` means its containerd is too old to pin."""

    machine: str
    images: tuple[str, ...] = ()
    size: int = 0
    ignores_pins: bool = False


class Upload(msgspec.Struct, frozen=True, kw_only=True):
    """The upload for one node: an index, and each blob with its source archive."""

    names: tuple[str, ...] = ()
    index: tuple[layout.Descriptor, ...] = ()
    blobs: Mapping[archives.Blob, archives.Archive] = {}

    @property
    def size(self) -> int:
        return sum(blob.size for blob in self.blobs)


def architecture_problems(sources: Sequence[Source], architectures: Mapping[str, str]) -> Iterator[str]:
    """Yield an error for each image that lacks the architecture of some machines."""
    offered: dict[str, set[str]] = {}
    for _, image in sources:
        offered.setdefault(image.name, set()).update(image.variants)
    for name, variants in offered.items():
        for architecture in sorted(set(architectures.values()) - variants):
            machines = [one for one, its in architectures.items() if its == architecture]
            has = f"is for {' and '.join(sorted(variants))}" if variants else "is incomplete"
            yield f"{name} {has}, and {_several(machines)} {architecture}"


def _several(machines: Sequence[str]) -> str:
    shown = ", ".join(machines[:5]) + (f" and {len(machines) - 5} more" if len(machines) > 5 else "")
    return f"{shown} {'is' if len(machines) == 1 else 'are'}"


def plan_upload(sources: Sequence[Source], contents: nodes.Contents) -> Upload:
    """Decide what to send to a node. If several images have the same name, the last wins."""
    own = contents.architecture
    chosen = {image.name: (archive, image) for archive, image in sources if own in image.variants}
    names: list[str] = []
    index: list[layout.Descriptor] = []
    blobs: dict[archives.Blob, archives.Archive] = {}
    for name, (archive, image) in chosen.items():
        variant, digest = image.variants[own], str(image.descriptor["digest"])
        held = contents.images.get(name)
        if held and (held.digest == digest or held.config == variant.config):
            continue
        names.append(name)
        # Pods may name it by its digest too.
        also = dict.fromkeys((name, references.by_digest(name, digest)))
        index += [layout.named(image.descriptor, one) for one in also]
        blobs |= {blob: archive for blob in variant.blobs if blob.digest not in contents.blobs}
    return Upload(names=tuple(names), index=tuple(index), blobs=blobs)


def stream(sent: Upload, tell: Callable[[int], None]) -> Iterator[bytes]:
    """Yield the upload as an archive, calling `tell` with the number of blob bytes sent so far."""
    done = 0

    def told(chunks: Iterable[bytes]) -> Iterator[bytes]:
        nonlocal done
        for chunk in chunks:
            yield chunk
            done += len(chunk)
            tell(done)

    yield from layout.head(sent.index)
    for blob, archive in sent.blobs.items():
        yield from layout.blob(blob.digest, blob.size, told(archive.chunks(blob.digest)))
    yield layout.END


def run(
    sources: Sequence[Source],
    machines: Sequence[model.Machine],
    state: states.ClusterState,
    progress: Progress,
    *,
    pin: bool = False,
) -> tuple[PushResult, ...]:
    """Send the images to all machines.

    Raises: errors.BundleError, before any upload, if an image lacks an architecture; errors.MachineError
    naming the machines that failed, after the others have finished.
    """
    looked = nodes.each(machines, state, nodes.read_contents)
    if problems := tuple(
        architecture_problems(sources, {name: one.architecture for name, one in looked.items()})
    ):
        raise errors.BundleError(
            "\n".join(problems),
            hint=(
                "nothing was sent; select the matching machines with -m, or build the image for all "
                "architectures"
            ),
        )

    def send(client: paramiko.SSHClient, machine: model.Machine) -> PushResult:
        contents = looked[machine.name]
        sent = plan_upload(sources, contents)
        try:
            _import(client, machine, sent, progress)
        except ssh.Unreachable:
            # The node may have lost layers in the meantime, when an image was deleted.
            whole = plan_upload(sources, msgspec.structs.replace(contents, blobs=frozenset()))
            if whole.blobs == sent.blobs:
                raise
            sent = whole
            _import(client, machine, sent, progress)
        pinned = {references.full_if_valid(name) for name in contents.images if contents.images[name].pinned}
        if pin and (unpinned := [image.name for _, image in sources if image.name not in pinned]):
            _pin(client, machine, unpinned)
        return PushResult(
            machine=machine.name, images=sent.names, size=sent.size, ignores_pins=pin and not contents.pins
        )

    return tuple(nodes.each(machines, state, send, at_once=AT_ONCE).values())


def _import(client: paramiko.SSHClient, machine: model.Machine, sent: Upload, progress: Progress) -> None:
    if not sent.names:
        progress(machine.name, "up to date")
        return
    what = sent.names[0] if len(sent.names) == 1 else f"{len(sent.names)} images"
    shown = -1

    def tell(done: int) -> None:
        nonlocal shown
        percent = done * 100 // max(sent.size, 1)
        if percent // 10 != shown // 10:  # plain output prints a line for each update
            shown = percent
            step = (
                f"receiving {what}, {percent} % of {size(sent.size)}"
                if percent < 100
                else f"unpacking {what}"
            )
            progress(machine.name, step)

    nodes.write(client, machine, f"{nodes.CTR} images import -", stream(sent, tell))
    progress(machine.name, f"imported {what}")


def _pin(client: paramiko.SSHClient, machine: model.Machine, names: Sequence[str]) -> None:
    """Pin images, so that the kubelet's garbage collection keeps them.

    Source: containerd's pkg/cri/labels.
    """
    script = "set -e\n" + "\n".join(
        f"{nodes.CTR} images label {shlex.quote(name)} {nodes.PINNED}=pinned" for name in dict.fromkeys(names)
    )
    b"".join(nodes.read(client, machine, script))


def size(number: float) -> str:
    """Format a byte count with a binary unit."""
    for unit in ("B", "KiB", "MiB"):
        if number < 1000:
            return f"{number:.0f} {unit}" if number >= 10 or unit == "B" else f"{number:.1f} {unit}"
        number /= 1024
    return f"{number:.1f} GiB"
