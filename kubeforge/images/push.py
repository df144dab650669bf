"""Loads images from archives into the nodes' containerd, sending only missing images and layers."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Protocol

import msgspec
import paramiko

from kubeforge import errors
from kubeforge.images import archives, layout, nodes, references
from kubeforge.inventory import model
from kubeforge.ssh import client as ssh
from kubeforge.ssh import shell
from kubeforge.state import local as states

type Progress = Callable[[str, str], None]
MAX_CONCURRENT_UPLOADS = 8
"""The number of parallel uploads, which share the admin host's bandwidth."""


class Blobs(Protocol):
    """An archive, or the images that were pushed earlier."""

    def blob_chunks(self, digest: str) -> Iterator[bytes]: ...


type Source = tuple[Blobs, archives.Image]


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
    blobs: Mapping[archives.Blob, Blobs] = {}

    @property
    def size_bytes(self) -> int:
        return sum(blob.size for blob in self.blobs)


def architecture_problems(sources: Sequence[Source], architectures: Mapping[str, str]) -> Iterator[str]:
    """Yield an error for each image that lacks the architecture of some machines."""
    available_architectures: dict[str, set[str]] = {}
    for _, image in sources:
        available_architectures.setdefault(image.name, set()).update(image.variants)
    for name, variants in available_architectures.items():
        for architecture in sorted(set(architectures.values()) - variants):
            machines = [
                machine_name
                for machine_name, machine_arch in architectures.items()
                if machine_arch == architecture
            ]
            detail = (
                f"is for {' and '.join(sorted(variants))}" if variants else "is incomplete or not for Linux"
            )
            yield f"{name} {detail}, and {_format_machines_with_verb(machines)} {architecture}"


def require_architectures(sources: Sequence[Source], contents_by_node: Mapping[str, nodes.Contents]) -> None:
    """Raise errors.BundleError if an image lacks the architecture of one of the nodes."""
    if problems := tuple(
        architecture_problems(
            sources, {name: node_contents.architecture for name, node_contents in contents_by_node.items()}
        )
    ):
        raise errors.BundleError(
            "\n".join(problems),
            hint=(
                "nothing was sent; build the image for all architectures, or send it to the matching "
                "machines with: kubeforge images push FILE -m MACHINE"
            ),
        )


def _format_machines_with_verb(machines: Sequence[str]) -> str:
    names_text = ", ".join(machines[:5]) + (f" and {len(machines) - 5} more" if len(machines) > 5 else "")
    return f"{names_text} {'is' if len(machines) == 1 else 'are'}"


def plan_upload(sources: Sequence[Source], contents: nodes.Contents) -> Upload:
    """Decide what to send to a node. If several images have the same name, the last wins."""
    architecture = contents.architecture
    selected_images = {
        image.name: (archive, image) for archive, image in sources if architecture in image.variants
    }
    names: list[str] = []
    index: list[layout.Descriptor] = []
    blobs: dict[archives.Blob, Blobs] = {}
    for name, (archive, image) in selected_images.items():
        variant, digest = image.variants[architecture], str(image.descriptor["digest"])
        node_image = contents.images.get(name)
        if node_image and (node_image.digest == digest or node_image.config == variant.config):
            continue
        names.append(name)
        # Pods may name it by its digest too.
        aliases = dict.fromkeys((name, references.with_digest(name, digest)))
        index += [layout.with_image_name(image.descriptor, alias) for alias in aliases]
        blobs |= {blob: archive for blob in variant.blobs if blob.digest not in contents.blobs}
    return Upload(names=tuple(names), index=tuple(index), blobs=blobs)


def stream_archive(upload: Upload, on_progress: Callable[[int], None]) -> Iterator[bytes]:
    """Yield the upload as an archive, calling `on_progress` with the number of blob bytes sent so far."""
    sent_bytes = 0

    def with_progress(chunks: Iterable[bytes]) -> Iterator[bytes]:
        nonlocal sent_bytes
        for chunk in chunks:
            yield chunk
            sent_bytes += len(chunk)
            on_progress(sent_bytes)

    yield from layout.oci_metadata_tar_entries(upload.index)
    for blob, archive in upload.blobs.items():
        yield from layout.blob_tar_entry(
            blob.digest, blob.size, with_progress(archive.blob_chunks(blob.digest))
        )
    yield layout.END_OF_ARCHIVE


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
    contents_by_node = nodes.run_on_machines(machines, state, nodes.read_containerd_contents)
    require_architectures(sources, contents_by_node)

    pinned_names = [image.name for _, image in sources] if pin else []

    def push(client: paramiko.SSHClient, machine: model.Machine) -> PushResult:
        return to_node(client, machine, sources, contents_by_node[machine.name], progress, pinned_names)

    return tuple(nodes.run_on_machines(machines, state, push, at_once=MAX_CONCURRENT_UPLOADS).values())


def to_node(
    client: paramiko.SSHClient,
    machine: model.Machine,
    sources: Sequence[Source],
    contents: nodes.Contents,
    progress: Progress,
    pin: Sequence[str],
) -> PushResult:
    """Send the images to one node, and pin those that `pin` names.

    Raises: ssh.Unreachable.
    """
    upload = plan_upload(sources, contents)
    try:
        _import_images(client, machine, upload, progress)
    except ssh.Unreachable:
        # The node may have lost layers in the meantime, when an image was deleted.
        full_upload = plan_upload(sources, msgspec.structs.replace(contents, blobs=frozenset()))
        if full_upload.blobs == upload.blobs:
            raise
        upload = full_upload
        _import_images(client, machine, upload, progress)
    pinned_names = {
        references.qualify_image_name_if_valid(name)
        for name in contents.images
        if contents.images[name].pinned
    }
    # An import may replace the labels of an image with the same name.
    if unpinned_names := [name for name in pin if name not in pinned_names or name in upload.names]:
        _pin_images(client, machine, unpinned_names)
    return PushResult(
        machine=machine.name,
        images=upload.names,
        size=upload.size_bytes,
        ignores_pins=bool(pin) and not contents.pins,
    )


def _import_images(
    client: paramiko.SSHClient, machine: model.Machine, upload: Upload, progress: Progress
) -> None:
    if not upload.names:
        progress(machine.name, "up to date")
        return
    description = upload.names[0] if len(upload.names) == 1 else f"{len(upload.names)} images"
    last_percent = -1

    def report_progress(sent_bytes: int) -> None:
        nonlocal last_percent
        percent = sent_bytes * 100 // max(upload.size_bytes, 1)
        if percent // 10 != last_percent // 10:  # plain output prints a line for each update
            last_percent = percent
            step = (
                f"receiving {description}, {percent} % of {format_size(upload.size_bytes)}"
                if percent < 100
                else f"unpacking {description}"
            )
            progress(machine.name, step)

    nodes.run_script_with_input(
        client, machine, t"{nodes.CTR} images import -", stream_archive(upload, report_progress)
    )
    progress(machine.name, f"imported {description}")


def _pin_images(client: paramiko.SSHClient, machine: model.Machine, names: Sequence[str]) -> None:
    """Pin images, so that the kubelet's garbage collection keeps them.

    Source: containerd's pkg/cri/labels.
    """
    script = t"set -e\n" + shell.lines(
        t"{nodes.CTR} images label {name} {nodes.PINNED_LABEL}=pinned" for name in dict.fromkeys(names)
    )
    b"".join(nodes.stream_script_output(client, machine, script))


def format_size(number: float) -> str:
    """Format a byte count with a binary unit."""
    for unit in ("B", "KiB", "MiB"):
        if number < 1000:
            return f"{number:.0f} {unit}" if number >= 10 or unit == "B" else f"{number:.1f} {unit}"
        number /= 1024
    return f"{number:.1f} GiB"
