"""Puts the Python services' tree in place and switches to it."""

from __future__ import annotations

import glob
import gzip
import json
import os
import shutil
import subprocess
import tempfile
import zlib
from typing import Any

from ansible_collections.kubeforge.machine.plugins.remote import atomic_write, releases
from ansible_collections.kubeforge.machine.plugins.remote.failure import Failure

CA_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
)
"""Where distributions keep their CAs."""
CONTENTS = ".contents.json"
"""The size and CRC of each file that was unpacked into a tree. Trees of earlier releases have none."""


def _checksum(path: str) -> int:
    total = 0
    with open(path, "rb") as file:
        while chunk := file.read(1 << 20):
            total = zlib.crc32(chunk, total)
    return total


def _record_contents(directory: str) -> None:
    paths = [f"{parent}/{name}" for parent, _, names in os.walk(directory) for name in names]
    contents = {path[len(directory) + 1 :]: (os.path.getsize(path), _checksum(path)) for path in paths}
    with open(f"{directory}/{CONTENTS}", "w") as file:
        json.dump(contents, file)


def find_damaged_file(directory: str, *, sizes_only: bool = False) -> str:
    """Return a file of a tree that is missing or has changed, or an empty string."""
    path = f"{directory}/{CONTENTS}"
    if not os.path.exists(path):
        return ""
    try:
        with open(path) as file:
            contents = json.load(file)
        for name, (size, checksum) in contents.items():
            path = f"{directory}/{name}"
            if os.path.getsize(path) != size or (not sizes_only and _checksum(path) != checksum):
                return path
    except (OSError, ValueError):
        return path
    return ""


def extract(archive: str, folder: str) -> str:
    """Extract an archive and return any error.

    Python's gzip feeds the tar program, because each is twice as fast as its counterpart.
    """
    with tempfile.TemporaryFile("w+", dir=folder) as errors:
        command = ["tar", "--extract", "--file=-", f"--directory={folder}"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=errors, bufsize=0) as tar:
            assert tar.stdin is not None
            try:
                with gzip.open(archive) as content:
                    shutil.copyfileobj(content, tar.stdin)
            except BrokenPipeError:
                pass  # tar reports the cause
            except (EOFError, gzip.BadGzipFile, zlib.error) as error:
                return str(error)
        errors.seek(0)
        return (errors.read().strip() or f"tar exited with code {tar.returncode}") if tar.returncode else ""


def unpack(archive: str, target: str) -> None:
    """Unpack an archive into a directory that replaces `target` only when complete."""
    parent = os.path.dirname(target)
    os.makedirs(parent, mode=0o755, exist_ok=True)
    partial_path = tempfile.mkdtemp(dir=parent, prefix=".partial-")
    try:
        if error := extract(archive, partial_path):
            raise Failure(f"the services cannot be unpacked in {parent}: {error[-400:]}")
        _record_contents(partial_path)
        os.chmod(partial_path, 0o755)
        # One call for thousands of files. Without it a power cut leaves empty ones under the final name.
        if subprocess.run(["sync", "--file-system", partial_path], check=False).returncode:
            raise Failure(f"the services cannot be written to the disk in {parent}")
        if os.path.isdir(target):
            os.rename(target, tempfile.mkdtemp(dir=parent, prefix=".damaged-"))  # It is pruned later.
        atomic_write.replace(partial_path, target)
    except BaseException:
        shutil.rmtree(partial_path, ignore_errors=True)
        raise


def activate_virtualenv(root: str, services: str, packages: str, python: str, home: str) -> None:
    """Turn the services tree into a virtual environment that uses `packages`, and activate it."""
    os.makedirs(f"{services}/bin", exist_ok=True)
    interpreter = f"{services}/bin/python3"
    if not os.path.lexists(interpreter):
        os.symlink(f"{home}/python{python}", interpreter)
    atomic_write.sync(f"{services}/bin")
    os.makedirs(f"{services}/ssl", exist_ok=True)
    for link, target in _system_links(services).items():
        atomic_write.symlink(target, link)
    atomic_write.write(_packages_pth_path(services, python), f"{packages}\n".encode(), mode=0o644)
    atomic_write.write(f"{services}/pyvenv.cfg", _virtualenv_settings(python, home).encode(), mode=0o644)
    activate_services_tree(root, services)


def _system_links(services: str) -> dict[str, str]:
    """Our Python looks for CAs and time zones in the virtual environment. These lead to the machine's."""
    bundle = next(filter(os.path.isfile, CA_BUNDLES), CA_BUNDLES[0])
    return {
        f"{services}/ssl/cert.pem": bundle,
        f"{services}/ssl/certs": "/etc/ssl/certs",
        f"{services}/share": "/usr/share",
    }


def _keep_modules_reachable(previous: str, services: str) -> None:
    """Until they restart, services on another Python version still import through the `venv` link."""
    for directory in glob.glob(f"{glob.escape(previous)}/lib/python3.*"):
        link = f"{services}/lib/{os.path.basename(directory)}"
        if not os.path.islink(directory) and (os.path.islink(link) or not os.path.exists(link)):
            atomic_write.symlink(directory, link)


def _virtualenv_settings(python: str, home: str) -> str:
    return f"home = {home}\ninclude-system-site-packages = false\nversion = {python}\n"


def _read_text(path: str) -> str:
    try:
        with open(path, errors="replace") as file:
            return file.read()
    except FileNotFoundError:
        return ""


def activate_services_tree(root: str, services: str) -> None:
    """Make a tree the one in use."""
    # A newer modification time shows that running services use an outdated tree.
    os.utime(f"{services}/pyvenv.cfg")
    atomic_write.symlink(services, f"{root}/venv")


def _packages_pth_path(services: str, python: str) -> str:
    return f"{services}/lib/python{python}/site-packages/packages.pth"


def find_unreadable_paths(root: str, services: str, python: str) -> dict[str, int]:
    """Return the paths that a strict umask has closed to the services' users, with the modes they need."""
    modes = dict.fromkeys(
        (root, f"{root}/services", f"{root}/packages", f"{services}/bin", f"{services}/ssl"), 0o755
    )
    modes |= dict.fromkeys((f"{services}/pyvenv.cfg", _packages_pth_path(services, python)), 0o644)
    return {
        path: mode
        for path, mode in modes.items()
        if os.path.exists(path) and os.stat(path).st_mode & mode != mode
    }


def prune_unused_trees(folder: str, keep: set[str]) -> None:
    """Remove trees no longer used, and what an interrupted run left."""
    real_paths = {os.path.realpath(path) for path in keep}  # /opt may be a symlink.
    for name in os.listdir(folder):
        if os.path.realpath(os.path.join(folder, name)) not in real_paths:
            shutil.rmtree(os.path.join(folder, name), ignore_errors=True)


def packages_tree_of(services: str, python: str) -> str:
    """Return the packages a tree of services uses."""
    # A tree that is kept for a rollback can be for another version of Python.
    paths = [_packages_pth_path(services, python), *glob.glob(_packages_pth_path(glob.escape(services), "*"))]
    return next(filter(None, (_read_text(path).strip() for path in paths)), "")


def _interpreter_tree_of(services: str) -> str:
    return os.path.dirname(os.path.dirname(os.path.realpath(f"{services}/bin/python3")))


def run(params: dict[str, Any], check: bool) -> dict[str, Any]:
    """Report the missing or damaged parts. If their archives were uploaded, unpack them and switch."""
    root, python = params["root"], params["python"]
    desired_paths = {layer: f"{root}/{layer}/{params[layer]}" for layer in ("packages", "services")}
    desired_paths["interpreter"] = f"{root}/packages/python-{params['interpreter']}"
    home = f"{desired_paths['interpreter']}/bin"
    sizes_only = params.get("sizes_only", False)
    damaged = {layer: find_damaged_file(path, sizes_only=sizes_only) for layer, path in desired_paths.items()}
    missing_layers = [
        layer for layer, path in desired_paths.items() if damaged[layer] or not os.path.isdir(path)
    ]
    current_venv = os.path.realpath(f"{root}/venv")
    packages_path = packages_tree_of(desired_paths["services"], python)
    has_changed = (
        bool(missing_layers)
        or current_venv != os.path.realpath(desired_paths["services"])
        or packages_path != desired_paths["packages"]
        or _read_text(f"{current_venv}/pyvenv.cfg") != _virtualenv_settings(python, home)
        or not os.path.lexists(f"{current_venv}/bin/python3")
        or any(
            os.path.realpath(link) != os.path.realpath(to) for link, to in _system_links(current_venv).items()
        )
    )
    if has_changed and not check and all(params.get(f"{layer}_archive") for layer in missing_layers):
        for layer in missing_layers:
            unpack(params[f"{layer}_archive"], desired_paths[layer])
        _keep_modules_reachable(current_venv, desired_paths["services"])
        activate_virtualenv(root, desired_paths["services"], desired_paths["packages"], python, home)
        venv_dirs = {desired_paths["services"], current_venv} | releases.referenced_service_directories(root)
        prune_unused_trees(f"{root}/services", venv_dirs)
        in_use = {packages_tree_of(tree, python) for tree in venv_dirs}
        prune_unused_trees(f"{root}/packages", in_use | set(map(_interpreter_tree_of, venv_dirs)))
    for path, mode in find_unreadable_paths(root, desired_paths["services"], python).items():
        has_changed = True
        if not check:
            os.chmod(path, mode)
    causes = "".join(f"{path}: damaged, and replaced\n" for path in damaged.values() if path)
    diff = {"prepared": f"{causes}{root}/venv: services {params['services']}\n"} if has_changed else {}
    return {"changed": has_changed, "lacks": missing_layers, "diff": diff}
