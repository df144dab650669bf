"""Finds the kubelet's eviction thresholds that this machine has already crossed.

Evictions cannot be reverted, so a rollout checks new thresholds before it restarts the kubelet.
"""

from __future__ import annotations

import os
import re

from ansible_collections.kubeforge.machine.plugins.remote import command

CONFIG = "/var/lib/kubelet/config.yaml"
DISKS = {"nodefs": "/var/lib/kubelet", "imagefs": "/var/lib/containerd"}
_SUFFIXES = {
    "": 1,
    **{letter: 1000**power for power, letter in enumerate("kMGTPE", 1)},
    **{f"{letter}i": 1024**power for power, letter in enumerate("KMGTPE", 1)},
}


def thresholds(config: str, kubelet: command.Command) -> list[tuple[str, str]]:
    """Return the signals with their hard and soft thresholds. A flag replaces its field in `config`."""
    pairs: list[tuple[str, str]] = []
    for flag, field in (("eviction-hard", "evictionHard"), ("eviction-soft", "evictionSoft")):
        if kubelet.flag(flag):
            pairs += re.findall(r"([\w.]+)<([^,]+)", kubelet.flag(flag))
        elif block := re.search(rf"^{field}:\n((?: .*\n)+)", config, re.MULTILINE):
            pairs += re.findall(r"([\w.]+): *['\"]?([^'\"\s]+)", block[1])
    return pairs


def observe_signals() -> dict[str, tuple[int, int]]:
    """Return the available amount and the capacity of each signal."""
    with open("/proc/meminfo") as file:
        memory = {line.split(":")[0]: 1024 * int(line.split()[1]) for line in file}
    signals = {"memory.available": (memory["MemAvailable"], memory["MemTotal"])}
    for name, path in DISKS.items():
        if os.path.isdir(path):
            disk = os.statvfs(path)
            signals[f"{name}.available"] = (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize)
            signals[f"{name}.inodesFree"] = (disk.f_ffree, disk.f_files)
    return signals


def describe_crossed_thresholds(
    pairs: list[tuple[str, str]], signals: dict[str, tuple[int, int]]
) -> dict[str, str]:
    """Describe by signal the thresholds that are crossed. The threshold 100% turns a signal off."""
    descriptions = {}
    for signal, threshold in pairs:
        free_amount, capacity = signals.get(signal, (0, 0))
        amount = re.fullmatch(r"([\d.]+)(%|[kKMGTPE]i?|)", threshold)
        if not (capacity and amount) or threshold == "100%":
            continue
        if free_amount < float(amount[1]) * (
            capacity / 100 if amount[2] == "%" else _SUFFIXES.get(amount[2], 0)
        ):
            free_text = str(free_amount) if signal.endswith("inodesFree") else f"{free_amount // 2**20}Mi"
            descriptions[signal] = (
                f"{signal} is {free_text} ({100 * free_amount // capacity}%), below the threshold {threshold}"
            )
    return descriptions
