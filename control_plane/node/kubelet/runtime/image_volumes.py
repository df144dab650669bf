"""Images as volumes: the kubelet has them pulled, and the runtime mounts them into the container.

Source: kubernetes pkg/kubelet/kuberuntime/kuberuntime_manager.go (getImageVolumes), KEP-4639.
"""

import os
from collections.abc import Iterable, Mapping
from typing import Final

from control_plane.api import meta, v1
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.runtime import cri_translation, image_pulls
from control_plane.node.kubelet.volumes.manager import MountedVolume

_MIN_RUNTIME_VERSIONS: Final = (
    {"containerd": (2, 1), "cri-o": (1, 31)},
    {"containerd": (2, 2), "cri-o": (1, 33)},
)
"""The first runtime versions with image volumes, and with their subPath. Older ones ignore the fields."""


async def pull_image_volumes(
    manager: image_pulls.ImageManager,
    pod: v1.Pod,
    container: v1.Container,
    volumes: Mapping[str, MountedVolume],
    secrets: Iterable[meta.Object],
    sandbox: cri.PodSandboxConfig,
    handler: str,
    record: image_pulls.Record,
) -> dict[str, cri.ImageSpec]:
    """Pulls a container's image volumes and returns their images by volume name.

    Raises: ImageError.
    """
    by_volume = {}
    for name in {mount["name"] for mount in container.get("volumeMounts") or ()}:
        source = volumes[name].image if name in volumes else None
        if source is None:
            continue
        reference = source.get("reference") or ""
        pull_spec: v1.Container = {"image": reference, "imagePullPolicy": source.get("pullPolicy", "")}
        image = await manager.ensure(pod, pull_spec, secrets, sandbox, record)
        by_volume[name] = cri.ImageSpec(
            image=image.id,
            user_specified_image=reference,
            runtime_handler=handler,
            annotations=dict(meta.annotations_of(pod)),
        )
    return by_volume


def build_mount(volume_mount: v1.VolumeMount, image: cri.ImageSpec, sub_path: str, runtime: str) -> cri.Mount:
    """Builds an image volume's mount. ``runtime`` is the node's containerRuntimeVersion.

    Raises: ContainerConfigError if the runtime is too old.
    """
    feature = "subPath of image volumes is" if sub_path else "image volumes are"
    cri_translation.require_runtime_version(runtime, _MIN_RUNTIME_VERSIONS[1 if sub_path else 0], feature)
    return cri.Mount(
        container_path=os.path.join("/", volume_mount["mountPath"]),
        image=image,
        image_sub_path=sub_path,
        readonly=True,
    )
