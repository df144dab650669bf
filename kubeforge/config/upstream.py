"""The `upstream` setting: which components run upstream's Go binary instead of our Python service."""

from typing import Annotated, Literal, get_args

import msgspec

Component = Literal["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy"]
COMPONENTS: tuple[str, ...] = get_args(Component)
CONTROL_PLANE = COMPONENTS[:3]
Selection = tuple[Literal["all", Component], ...]
OLDEST_VERSION = (1, 33)
"""The oldest Kubernetes version whose binaries can be installed."""
OLDEST_REPLACED_VERSION = (1, 34)
"""The oldest version of a cluster whose components `adopt` replaces with ours."""


class UpstreamSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the components that run upstream's binaries, and where those come from."""

    version: Annotated[
        str, msgspec.Meta(pattern=r"^(v?1\.[0-9]+\.[0-9]+)?$", description="a full version like 1.37.0")
    ] = ""
    """The Kubernetes version of [upstream's binaries](upstream.md), 1.33 or newer."""
    path: str = ""
    """The directory that has them. Without it, the release archive is downloaded."""
    components: Selection = ()
    """The components that run upstream's binary."""
    machines: dict[str, Selection] = {}
    """The same list for single machines, by name. It replaces `components`."""
