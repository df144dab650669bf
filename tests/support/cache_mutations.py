"""Fails a test in which a cached pod is changed. Pods share their parts, so that would change others too."""

import contextlib
import copy
from collections.abc import Iterator
from typing import Any

import pytest

from control_plane.client.informer import Informer
from control_plane.client.pod_sharing import PodSharing


@contextlib.contextmanager
def forbid() -> Iterator[None]:
    """Makes all informers share the parts of pods, and checks at the end that no pod has changed."""
    cached: list[tuple[Any, Any]] = []
    construct, share = Informer.__init__, PodSharing.share

    def construct_with_sharing(*arguments: Any, **options: Any) -> None:
        construct(*arguments, **options | {"share_pod_parts": True})

    def share_and_record(sharing: PodSharing, pod: Any) -> Any:
        # With a fake API server, the test still holds the original, and may change it.
        shared = share(sharing, copy.deepcopy(pod))
        cached.append((shared, copy.deepcopy(pod)))
        return shared

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Informer, "__init__", construct_with_sharing)
        patch.setattr(PodSharing, "share", share_and_record)
        yield
    for pod, original in cached:
        assert pod == original, f"a cached pod was changed from {original} to {pod}"
