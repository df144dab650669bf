"""The kubelet's limits on what pods and their authors can make it read. Listed in docs/limits.md.

The limits of its HTTP ports are those of every small server, in ``control_plane.lib.http.server``.
"""

from __future__ import annotations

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
