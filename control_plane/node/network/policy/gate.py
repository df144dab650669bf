"""Keeps a pod from starting while it would be isolated only because this process cannot install its rules.

While any NetworkPolicy exists, a file lists the UIDs of the node's pods that the enforcer knows. The enforcer
holds a lock on it for as long as it works, which the kernel releases when the process dies. A script in front
of the IPAM plugin checks both before a sandbox gets its address. If it fails, any kubelet records its message
in an Event and tries again. The CNI configuration stays in place, so the Node stays ready.

The script is not a chained plugin, because after a rollback an earlier release would keep that one in the
configuration, whereas it replaces the IPAM plugin. Copies of the configuration, such as that of Multus, still
call the script then, so it holds no pod back once the original no longer names it.

Source: CNI specification 1.0.0 (delegated plugins, error codes).
"""

import contextlib
import fcntl
import glob
import logging
import os
import re
import shlex
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from control_plane.lib.files import atomic_write
from control_plane.node.network.cni_configuration import CNI_VERSION, IPAM

log = logging.getLogger(__name__)

PLUGIN: Final = "kubeforge-ipam"
PODS_FILE: Final = "/run/kube-network/known-pods"
RUNTIME_CONFIGS: Final = (
    *("/etc/containerd/config.toml", "/etc/containerd/conf.d/*.toml"),
    *("/etc/crio/crio.conf", "/etc/crio/crio.conf.d/*"),
)
_PLUGIN_DIRS_SETTING: Final = re.compile(r"^[ \t]*(?:bin_dirs?|plugin_dirs?) *= *(\[[^]]*|.*)", re.MULTILINE)

# The delays add up to ten seconds, which outlasts a restart. Code 11 means "try again later".
_SCRIPT: Final = """#!/bin/sh
# Written by kube-network. Runs {ipam} once the node can apply NetworkPolicies to the pod.
pods={pods_file} config={config_file}
if [ "$CNI_COMMAND" = ADD ] && [ -e "$pods" ]; then
  PATH=$PATH:/usr/bin:/bin
  uid=
  case $CNI_ARGS in *K8S_POD_UID=*) uid=${{CNI_ARGS##*K8S_POD_UID=}} uid=${{uid%%;*}} ;; esac
  for delay in 0.05 0.15 0.3 0.5 1 1 1 2 2 2 ''; do
    if [ ! -e "$pods" ]; then
      break
    elif flock -n -s 9 9<"$pods"; then
      problem='is not running on this node, or has not loaded the NetworkPolicies'
    elif [ -n "$uid" ] && ! grep -qxF -e "$uid" "$pods"; then
      problem='has not received this pod from the API server'
    else
      break
    fi
    if [ "$(grep -cs {plugin} "$config")" = 0 ]; then
      break
    elif [ -z "$delay" ]; then
      printf '{{"cniVersion": "{version}", "code": 11, "msg": "kube-network %s, so %s; see %s"}}\\n' \\
        "$problem" 'the pod would have no network' 'kubeforge logs -u kube-network'
      exit 1
    fi
    sleep "$delay"
  done
fi
exec "${{0%/*}}/{ipam}"
"""


def _find_config_without(bin_dir: Path, patterns: Iterable[str]) -> str:
    """Returns a runtime's configuration file that names only other directories for CNI plugins, if any."""
    for path in (path for pattern in patterns for path in glob.glob(pattern)):
        with contextlib.suppress(OSError):
            values = " ".join(_PLUGIN_DIRS_SETTING.findall(Path(path).read_text(errors="replace")))
            directories = set(map(Path, re.findall(r"""["'](/[^"']*)""", values)))
            if directories and bin_dir not in directories:
                return path
    return ""


class Gate:
    """Maintains the script in ``bin_dir`` and its ``pods_file``. ``config_file`` is the CNI configuration.

    ``runtime_configs`` has glob patterns for the container runtime's configuration files.
    Errors are only logged, because the policies must still be enforced.
    """

    def __init__(
        self, pods_file: Path, bin_dir: Path, config_file: Path, runtime_configs: Sequence[str] = ()
    ) -> None:
        self._runtime_configs = runtime_configs
        self._script = _SCRIPT.format(
            plugin=PLUGIN,
            ipam=IPAM,
            version=CNI_VERSION,
            pods_file=shlex.quote(str(pods_file)),
            config_file=shlex.quote(str(config_file)),
        ).encode()
        self._reported_paths: set[Path] = set()
        self._pods_file = pods_file
        self._plugin_path = bin_dir / PLUGIN
        self._locked_descriptor: int | None = None
        self._written_uids: frozenset[str] = frozenset()

    def install_plugin(self) -> str:
        """Writes the script if it differs, and returns the IPAM plugin for the CNI configuration."""
        bin_dir = self._plugin_path.parent
        # A runtime that does not find the script could neither start nor stop any pod.
        if path := _find_config_without(bin_dir, self._runtime_configs):
            self._warn_once(Path(path), f"add {bin_dir} to the directories of CNI plugins in {path}")
            return IPAM
        try:
            if not os.access(self._plugin_path, os.X_OK) or self._plugin_path.read_bytes() != self._script:
                atomic_write.write(self._plugin_path, self._script, mode=0o755)
        except OSError as error:
            self._warn_once(self._plugin_path, error)
            return IPAM
        return PLUGIN

    def require(self) -> None:
        """Makes new pods wait for ``admit``, unless that is already the case."""
        if not self._pods_file.exists():
            self._write(frozenset())
            self.release()

    def admit(self, uids: Iterable[str]) -> None:
        """Lets exactly these pods start, until ``release`` is called or this process exits."""
        wanted_uids = frozenset(uids)
        if self._locked_descriptor is None or wanted_uids != self._written_uids:
            self._write(wanted_uids)

    def release(self) -> None:
        """Withdraws what ``admit`` has allowed."""
        descriptor, self._locked_descriptor = self._locked_descriptor, None
        if descriptor is not None:
            os.close(descriptor)

    def remove(self) -> None:
        """Lets all pods start, also while this process is not running."""
        with contextlib.suppress(OSError):
            self._pods_file.unlink()
        self.release()

    def _warn_once(self, path: Path, reason: OSError | str) -> None:
        if path not in self._reported_paths:
            self._reported_paths.add(path)
            log.warning("pods that start while kube-network is down may be isolated: %s", reason)

    def _write(self, uids: frozenset[str]) -> None:
        """Replaces the file with one that is already locked."""
        try:
            with contextlib.ExitStack() as on_error:
                self._pods_file.parent.mkdir(parents=True, exist_ok=True)
                with atomic_write.open_for_writing(self._pods_file) as file:
                    file.write("".join(f"{uid}\n" for uid in sorted(uids)).encode())
                    descriptor = os.dup(file.fileno())
                    on_error.callback(os.close, descriptor)
                    fcntl.flock(descriptor, fcntl.LOCK_EX)
                on_error.pop_all()
        except OSError as error:
            # A stale list would keep new pods from starting although their rules can be installed.
            self._warn_once(self._pods_file, error)
            self.remove()
            return
        self.release()
        self._locked_descriptor, self._written_uids = descriptor, uids
