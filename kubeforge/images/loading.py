"""Loads the `images.archives` and the pushed images on every node that lacks them."""

import contextlib
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path

import paramiko

from kubeforge import errors
from kubeforge.images import archives, cri, nodes, push, pushed
from kubeforge.inventory import model
from kubeforge.paths import expand_home
from kubeforge.software.bundle import air_gap
from kubeforge.state import local as states

PULLED = "images/pulled"
"""The directory in an air gap file with the images from registries."""
_PUSHED_HINT = "push it again, or run: kubeforge images forget IMAGE"


def has_pushed_images(inventory: model.Inventory, state: states.ClusterState) -> bool:
    """Return whether images are kept for new nodes, and the runtime can import them."""
    return state.pushed_images_file.exists() and not cri.other_runtime_endpoint(inventory.settings)


def archive_paths(inventory: model.Inventory) -> tuple[Path, ...]:
    """Return the archives' paths, resolved from the inventory's directory.

    An air gap file adds the images that it has pulled, and stands in for the archives that do not exist.

    Raises: errors.ConfigError or errors.BundleError if one is missing.
    """
    paths = {name: inventory.path.parent / expand_home(name) for name in inventory.settings.images.archives}
    resolved_paths = list(paths.values())
    if store := air_gap.saved_store(inventory):
        saved = {name: store.files / member for name, member in store.contents.image_archives.items()}
        paths = {name: path if path.is_file() else saved.get(name, path) for name, path in paths.items()}
        if missing_names := [name for name, path in paths.items() if not path.is_file()]:
            raise air_gap.Missing(store.path, *(f"the image archive {name}" for name in missing_names))
        return (*sorted((store.files / PULLED).glob("*.tar")), *paths.values())
    if missing_paths := [path for path in resolved_paths if not path.is_file()]:
        raise errors.ConfigError(
            [f"{inventory.path}: images.archives: the file {path} does not exist" for path in missing_paths],
            hint="create it with: kubeforge images save FILE",
        )
    return tuple(resolved_paths)


@contextlib.contextmanager
def _open_sources(inventory: model.Inventory) -> Iterator[list[push.Source]]:
    with contextlib.ExitStack() as stack:
        open_archives = [
            stack.enter_context(archives.open_archive(path)) for path in archive_paths(inventory)
        ]
        yield [(archive, image) for archive in open_archives for image in archive.images]


def run(
    inventory: model.Inventory, state: states.ClusterState, progress: push.Progress
) -> tuple[push.PushResult, ...]:
    """Send each node the images that it lacks.

    Raises: errors.ConfigError, errors.BundleError, errors.MachineError.
    """
    with _open_sources(inventory) as sources:
        return push.run(sources, inventory.cluster, state, progress)


def run_on_working_nodes(
    inventory: model.Inventory, state: states.ClusterState, progress: push.Progress, names: Collection[str]
) -> tuple[push.PushResult, ...]:
    """Like `run`, but only for those of the named nodes whose containerd responds."""
    machines = [machine for machine in inventory.cluster if machine.name in names]
    if not (machines := nodes.with_working_containerd(machines, state)):
        return ()
    with _open_sources(inventory) as sources:
        return push.run(sources, machines, state, progress)


def send_pushed_images(
    inventory: model.Inventory,
    state: states.ClusterState,
    progress: push.Progress,
    warn: Callable[[str], None],
    names: Collection[str] | None = None,
) -> tuple[push.PushResult, ...]:
    """Send the pushed images to the nodes that lack them, or only to those of `names` that respond.

    The inventory does not ask for these images, so a failure only warns, and the next run tries again.
    """
    if not has_pushed_images(inventory, state):
        return ()
    store, results, problems = pushed.Store(state), list[push.PushResult](), list[str]()

    def send(client: paramiko.SSHClient, machine: model.Machine) -> None:
        contents = nodes.read_containerd_contents(client, machine)
        selection = pushed.select(store, machine.name, contents.architecture, contents.images)
        problems.extend(f"{problem}; {_PUSHED_HINT}" for problem in selection.problems)
        if selection.entries:
            sources = [(store, entry.image) for entry in selection.entries]
            pin = [entry.image.name for entry in selection.entries if entry.pin]
            results.append(push.to_node(client, machine, sources, contents, progress, pin))

    machines = [machine for machine in inventory.cluster if names is None or machine.name in names]
    if names is not None:
        machines = nodes.with_working_containerd(machines, state)
    try:
        nodes.run_on_machines(machines, state, send, at_once=push.MAX_CONCURRENT_UPLOADS)
    except errors.MachineError as error:
        problems += [f"pushed images were not sent to {problem}" for problem in error.problems]
    except errors.BundleError as error:
        problems.append(f"pushed images were not sent: {error.message}; {error.hint or _PUSHED_HINT}")
    for problem in sorted(problems):
        warn(problem)
    return tuple(results)


def missing_images(inventory: model.Inventory, state: states.ClusterState) -> Mapping[str, tuple[str, ...]]:
    """Return the images that each node lacks, which are all of them if its containerd does not run yet.

    Raises: as `run`.
    """
    with _open_sources(inventory) as sources:
        working_nodes = nodes.with_working_containerd(inventory.cluster, state)
        contents_by_node = nodes.run_on_machines(working_nodes, state, nodes.read_containerd_contents)
        push.require_architectures(sources, contents_by_node)
        all_images = tuple(dict.fromkeys(image.name for _, image in sources))
        missing = {machine.name: all_images for machine in inventory.cluster} | {
            name: push.plan_upload(sources, contents).names for name, contents in contents_by_node.items()
        }
    if has_pushed_images(inventory, state):
        for name, images in missing.items():
            found = contents_by_node.get(name)
            architecture, present = (found.architecture, found.images) if found else ("", {})
            with contextlib.suppress(errors.BundleError):  # `up` warns about a damaged index.
                entries = pushed.select(pushed.Store(state), name, architecture, present).entries
                missing[name] = tuple(dict.fromkeys((*images, *(entry.image.name for entry in entries))))
    return missing
