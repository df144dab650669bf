"""The kubelet's limits on what pods and their authors can make it read. Listed in docs/limits.md.

The limits of its HTTP ports are those of every small server, in ``control_plane.lib.http.server``.
"""

from typing import Final

TERMINATION_MESSAGE_BYTES: Final = 4096
POD_TERMINATION_MESSAGE_BYTES: Final = 12 << 10
ENV_FILE_BYTES: Final = 1 << 20
#: Applies to an HTTP response body or a command's output. The rest is discarded.
PROBE_OUTPUT_BYTES: Final = 10 * 1024
PROBE_REDIRECTS: Final = 10
#: Everything that a server sends in reply to one gRPC probe.
GRPC_PROBE_BYTES: Final = 1 << 16
#: Characters of a container's environment, and of a command line, once ``$(NAME)`` is expanded.
#: The kernel starts no process with more than 6 MiB of both together.
EXPANDED_LENGTH: Final = 8 << 20
IMAGE_REFERENCE_LENGTH: Final = 1024
#: The head of the runtime's response to an exec, attach or port-forward request, and a refusal's body.
STREAM_RESPONSE_BYTES: Final = 1 << 16
#: The devices of one DRA driver whose health is kept. Further ones stay Unknown.
DRA_HEALTH_DEVICES: Final = 16_384

# A pod that exceeds one of these is rejected at admission, unless it already runs.
POD_CONTAINERS: Final = 500
POD_VOLUMES: Final = 1_000
#: volumeMounts and volumeDevices of all containers together.
POD_MOUNTS: Final = 20_000
#: Each one is a mount in the node's own mount table.
POD_SUB_PATH_MOUNTS: Final = 2_000
POD_PROJECTED_SOURCES: Final = 1_000
#: Distinct ConfigMaps and Secrets. Each one needs a watch.
POD_REFERENCED_OBJECTS: Final = 1_000
#: Distinct names in all requests and limits.
POD_RESOURCE_NAMES: Final = 256
#: ``spec.resourceClaims`` and the containers' references to them.
POD_RESOURCE_CLAIMS: Final = 1_000
#: Of one inline iSCSI volume. Each one costs several processes and a login.
POD_ISCSI_PORTALS: Final = 32

#: They are added after admission, so the later ones are ignored instead.
POD_EPHEMERAL_CONTAINERS: Final = 500

#: In all configMap, secret, downwardAPI and projected volumes of a pod. Directories count as files.
POD_VOLUME_FILES: Final = 100_000
POD_VOLUME_BYTES: Final = 128 << 20
#: Directory levels of a file or mount point in such a volume, and of a subPath.
PATH_DEPTH: Final = 256
#: Characters of such a path. It is the kernel's PATH_MAX.
PATH_LENGTH: Final = 4096
#: Variables that ``env`` and ``envFrom`` set or skip for one container.
ENV_VARIABLES: Final = 100_000
#: All files behind one container's ``fileKeyRef`` entries. Each counts as at least 4 KiB.
ENV_FILES_BYTES: Final = 8 << 20
#: The data of all of a pod's image pull secrets, in base64.
PULL_SECRET_BYTES: Final = 2 << 20
