"""Builds the cluster of a size once for each checkout, and runs commands on a copy of it."""

import contextlib
import json
import os
import pickle
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from command_timing import objects
from tests.interruptions import machines, operations, sites, volumes

_RELEASE = "1.0.0+cccccccc"
_START_UP = """
import gc, importlib, re, sys, time
from kubeforge.cli import entry
gc.set_threshold(20_000, 20, 100)
if hasattr(entry, "lazy_imports"):
    entry.lazy_imports.enable()
for name in sys.argv[1:]:
    importlib.import_module(name)
import ansible.inventory.manager
print([time.process_time(), int(re.findall(r"VmRSS:\\s*(\\d+)", open("/proc/self/status").read())[0]) / 1024])
"""


class Checkout:
    """Runs the commands of the code in `source` for a `Site`. `directory` keeps its clusters."""

    def __init__(self, name: str, source: Path, directory: Path) -> None:
        self.name, self.directory, self.cache = name, directory, directory / "cache"
        self.cache.mkdir(parents=True, exist_ok=True)
        self.laps: list[dict[str, Any]] = []
        """What the meter has written about the last command."""
        self._start_ups: dict[str, tuple[float, float]] = {}
        environment = os.environ | {"PYTHONWARNINGS": "ignore"}
        environment |= {"PYTHONPATH": f"{source}:{source}/playbooks/collections"}
        environment["PATH"] = f"{_wrap_helm(directory / 'bin')}:{environment['PATH']}"
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        self._options: dict[str, Any] = {"cwd": source, "env": environment}
        meter = [sys.executable, "-P", Path(__file__).with_name("meter.py")]
        self._meter = subprocess.Popen(meter, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **self._options)

    def run(self, output: Path, log: Path, pending: None, site: tuple) -> int:
        laps = log.with_name("laps")
        laps.write_text("")
        pickle.dump((output, laps, machines.ADDRESSES, site), self._meter.stdin)
        self._meter.stdin.flush()
        code = int(self._meter.stdout.readline())
        self.laps = [json.loads(line) for line in laps.read_text().splitlines()]
        return code

    def start_up(self, row: str, modules: list[str]) -> tuple[float, float]:
        """Return the CPU seconds and MiB of a new process that imports the modules which a row has used."""
        if row not in self._start_ups:
            output = subprocess.check_output([sys.executable, "-c", _START_UP, *modules], **self._options)
            self._start_ups[row] = tuple(json.loads(output))
        return self._start_ups[row]

    def close(self) -> None:
        with self._meter:
            self._meter.kill()  # Forked clusters can hold its input open.


def _wrap_helm(directory: Path) -> Path:
    """Write a `helm` that connects to the development cluster instead of the kubeconfig's address."""
    if not (helm := shutil.which("helm")):
        sys.exit("the add-ons need helm on the PATH")
    directory.mkdir(exist_ok=True)
    variables = f"HELM_KUBEAPISERVER=$SIMULATED_API HELM_KUBETLS_SERVER_NAME={machines.ADDRESSES['cp1']}"
    (directory / "helm").write_text(f'#!/bin/sh\n{variables} exec {shlex.quote(helm)} "$@"\n')
    (directory / "helm").chmod(0o755)
    return directory


def _open(checkout: Checkout, size: objects.Size, directory: Path) -> sites.Site:
    settings = operations.WITH_VOLUMES.settings | {"addons": objects.write_addons(directory / "same", size)}
    operation = operations.Operation(settings=settings, release=_RELEASE, workers=size.workers)
    return sites.Site(directory, checkout.cache, operation, checkout, objects.Server)


def _install(site: sites.Site, size: objects.Size) -> None:
    volumes.create_key(site.state)
    for _ in range(2):  # The second run removes the bootstrap kubeconfigs.
        assert site.run("up --yes").code == 0, site.output()


def _load(site: sites.Site, size: objects.Size) -> None:
    volumes.write_files(site.machines["w2"], "the first rows")
    for volume, node in size.volumes.items():
        site.machines[node].write(f"{volumes.DIRECTORY}/{volume}/rows", volume)
    site.cluster.request("load", *size)
    site.settle()


@contextlib.contextmanager
def _copy_of(origin: Path | None, checkout: Checkout, size: objects.Size) -> Iterator[sites.Site]:
    """Without an `origin`, the machines are empty. A directory is left behind after a failure."""
    directory = checkout.directory / f"running-{size.shape}-{size.scale:g}"
    shutil.rmtree(directory, ignore_errors=True)
    if origin:
        subprocess.run(["cp", "-a", origin, directory], check=True)
    else:
        (directory / "tmp").mkdir(parents=True)
        for machine in machines.all_machines(directory).values():
            machine.create()
    with contextlib.closing(_open(checkout, size, directory)) as site:
        site.settle()
        yield site


@contextlib.contextmanager
def running(checkout: Checkout, size: objects.Size) -> Iterator[sites.Site]:
    """Yield a copy of the checkout's cluster, which is built first if it does not exist."""
    machines.ADDRESSES.clear()
    for number, name in enumerate(("cp1", *size.workers), 1):
        machines.ADDRESSES[name] = f"10.112.0.{number}"
    origin = None
    for name, build in (("installed", _install), (size.shape, _load)):
        if not (built := checkout.directory / f"{name}-{size.scale:g}").exists():
            print(f"building {built}", file=sys.stderr)
            with _copy_of(origin, checkout, size) as site:
                build(site, size)
            site.directory.rename(built)
        origin = built
    with _copy_of(origin, checkout, size) as site:
        yield site
    shutil.rmtree(site.directory)
