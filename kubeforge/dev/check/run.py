"""Runs a manifest check. The API server starts while the files are being read."""

import asyncio
import contextlib
import time
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from control_plane.api.meta import Object
from kubeforge import errors
from kubeforge.dev import launch
from kubeforge.dev.check import built_in_features, documents, findings, ingresses, server, services, sources
from kubeforge.dev.check.model import Finding, Report

#: The exit code for manifests with errors; see `errors`.
FINDINGS_EXIT_CODE = 11


def check(
    paths: Sequence[Path], arguments: Sequence[str] = (), built_in_crds: Sequence[Object] = ()
) -> Report:
    """Check all manifests in `paths`. `arguments` are flags for the temporary cluster.

    `built_in_crds` are used for the API groups of which the manifests have objects, but no CRD.

    Raises: errors.DevError if a path does not exist, no manifest is found, or the server does not start.
    """
    started_at = time.monotonic()
    sources.require_paths(paths)
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as stack:
        cluster_future = pool.submit(launch.start, launch.Options(nodes=0, arguments=tuple(arguments)))
        stack.callback(_stop_cluster, cluster_future)
        manifests, all_findings = _read_manifests(paths)
        kubeconfig = cluster_future.result().kubeconfig
        submitted = [*manifests, *_missing_crds(manifests, built_in_crds)]
        responses = asyncio.run(server.submit_manifests(kubeconfig, submitted)) if manifests else []
    del responses[len(manifests) :]
    for manifest, response in zip(manifests, responses, strict=True):
        all_findings += findings.findings_for(manifest, response)
    valid = [item for item, result in zip(manifests, responses, strict=True) if not result.error]
    all_findings += (*ingresses.ingress_findings(valid), *services.service_findings(valid))
    known = [
        item
        for item, result in zip(manifests, responses, strict=True)
        if not (result.error or result.unknown)
    ]
    all_findings += built_in_features.feature_findings(known)
    path_order = {
        path: index for index, path in enumerate(dict.fromkeys(finding.path for finding in all_findings))
    }
    return Report(
        objects=tuple((manifest.path, manifest.display_name) for manifest in manifests),
        findings=tuple(sorted(all_findings, key=lambda finding: (path_order[finding.path], finding.line))),
        seconds=time.monotonic() - started_at,
    )


def _missing_crds(
    manifests: Sequence[documents.Manifest], crds: Sequence[Object]
) -> list[documents.Manifest]:
    groups = {str(item.object["apiVersion"]).rpartition("/")[0] for item in manifests}
    groups -= {item.name.partition(".")[2] for item in manifests if item.kind == "CustomResourceDefinition"}
    source = sources.ManifestText(path="", data=b"")
    return [documents.Manifest(source, "", 0, crd) for crd in crds if crd["spec"]["group"] in groups]


def _stop_cluster(cluster_future: Future[launch.RunningCluster]) -> None:
    if cluster_future.exception() is None:
        cluster_future.result().stop()


def _read_manifests(paths: Sequence[Path]) -> tuple[list[documents.Manifest], list[Finding]]:
    manifests: list[documents.Manifest] = []
    all_findings: list[Finding] = []
    seen: set[str] = set()
    for source in sources.find_manifests(paths):
        if source.path in seen:  # given both directly and through its directory
            continue
        seen.add(source.path)
        for item in [source] if isinstance(source, Finding) else documents.read(source):
            if isinstance(item, Finding):
                all_findings.append(item)
            else:
                manifests.append(item)
    if not manifests and not all_findings:
        raise errors.DevError(
            f"no manifests found in {', '.join(map(str, paths))}",
            hint="manifests are .yaml, .yml and .json files",
        )
    return manifests, all_findings
