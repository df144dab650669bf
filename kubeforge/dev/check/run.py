"""Runs a manifest check. The API server starts while the files are being read."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from kubeforge import errors
from kubeforge.dev import launch
from kubeforge.dev.check import documents, findings, ingresses, server, sources
from kubeforge.dev.check.model import Finding, Report

#: The exit code for manifests with errors; see `errors`.
FAULTS = 11


def check(paths: Sequence[Path]) -> Report:
    """Check all manifests in `paths`.

    Raises: errors.DevError if a path does not exist, no manifest is found, or the server does not start.
    """
    began = time.monotonic()
    sources.require_paths(paths)
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
        starting = pool.submit(launch.start, launch.Options(nodes=0))
        stack.callback(_stop, starting)
        manifests, found = _read(paths)
        kubeconfig = starting.result().kubeconfig
        answers = asyncio.run(server.submit(kubeconfig, manifests)) if manifests else []
    for manifest, answer in zip(manifests, answers, strict=True):
        found += findings.of(manifest, answer)
    found += ingresses.findings(
        [one for one, answer in zip(manifests, answers, strict=True) if not answer.error]
    )
    order = {path: index for index, path in enumerate(dict.fromkeys(one.path for one in found))}
    return Report(
        objects=tuple((manifest.path, manifest.shown) for manifest in manifests),
        findings=tuple(sorted(found, key=lambda one: (order[one.path], one.line))),
        seconds=time.monotonic() - began,
    )


def _stop(starting: Future[launch.Running]) -> None:
    if starting.exception() is None:
        starting.result().stop()


def _read(paths: Sequence[Path]) -> tuple[list[documents.Manifest], list[Finding]]:
    manifests: list[documents.Manifest] = []
    found: list[Finding] = []
    seen: set[str] = set()
    for source in sources.find(paths):
        if source.path in seen:  # given both directly and through its directory
            continue
        seen.add(source.path)
        for one in [source] if isinstance(source, Finding) else documents.read(source):
            if isinstance(one, Finding):
                found.append(one)
            else:
                manifests.append(one)
    if not manifests and not found:
        raise errors.DevError(
            f"no manifests found in {', '.join(map(str, paths))}",
            hint="manifests are .yaml, .yml and .json files",
        )
    return manifests, found
