"""The API server's limits on what clients send. Sizes are in bytes and times in seconds.

Every limit is listed with its value in docs/limits.md, and a test compares the two. The
cost limits of CEL are upstream's and are in `cel/limits.py`.
"""

from typing import Final

KIB: Final = 1 << 10
MIB: Final = 1 << 20

# -- connections

HANDSHAKE_SECONDS: Final = 32
PENDING_HANDSHAKES: Final = 4096
HEADER_SECONDS: Final = 32
IDLE_SECONDS: Final = 180
#: How long a client may leave a response or a watch unread.
UNREAD_SECONDS: Final = 60
#: Requests of one HTTP/1.1 connection that arrived before the first one got its response.
PIPELINED_REQUESTS: Final = 1024
#: Responses that wait to be read: of all users together, of one user, and of all anonymous clients.
UNSENT_BYTES: Final = 256 * MIB
USER_UNSENT_BYTES: Final = 64 * MIB
ANONYMOUS_UNSENT_BYTES: Final = 32 * MIB
#: How long a user who is over that share may read nothing of a response.
STALLED_READER_SECONDS: Final = 5

# -- request line and headers

HEADER_BYTES: Final = 1 * MIB
HEADER_LINES: Final = 2048
#: Connections that may be in the middle of sending more than LARGE_HEADER_BYTES of headers.
LARGE_HEADERS: Final = 64
LARGE_HEADER_BYTES: Final = 32 * KIB
URL_BYTES: Final = 256 * KIB
#: How much of Accept, Accept-Encoding, User-Agent and X-Forwarded-For is parsed.
PARSED_HEADER_BYTES: Final = 8 * KIB

# -- HTTP/2, for each connection

HTTP2_FRAME_BYTES: Final = 256 * KIB
#: The headers of one request, compressed or decoded. They are decoded in Python, so this is below HTTP/1.1's.
HTTP2_HEADER_BYTES: Final = 256 * KIB
#: The HEADERS and CONTINUATION frames of one header block.
HTTP2_HEADER_FRAMES: Final = 256
#: The headers of all requests in progress. The first HTTP2_FREE_HEADER_BYTES of each request do not count.
HTTP2_OPEN_HEADER_BYTES: Final = 1 * MIB
HTTP2_FREE_HEADER_BYTES: Final = 16 * KIB
#: The flow-control window of a request until its handler reads the body, which is after authorization.
HTTP2_EARLY_BODY_BYTES: Final = 64 * KIB
HTTP2_SETTINGS: Final = 100
#: Control frames, empty frames and streams reset before their response, in one second. One more is allowed
#: for each stream that may be open.
HTTP2_OVERHEAD_FRAMES: Final = 2000
#: Handlers that may still run after their streams were reset, as a multiple of the streams that may be open.
HTTP2_HANDLERS_PER_STREAM: Final = 4
#: Frames that need a reply while the client reads nothing, and the output that may wait for it.
HTTP2_UNREAD_REPLIES: Final = 1000
HTTP2_UNREAD_BYTES: Final = 4 * MIB

# -- bodies

BODY_BYTES: Final = 3 * MIB
#: Levels of objects and arrays. A CRD uses two levels for each level of its schema.
NESTING_DEPTH: Final = 256
#: Objects and arrays in one body. Managed fields are the densest real data: about 65,000 in 1.5 MiB.
CONTAINERS: Final = 100_000
#: Bytes that all aliases of a YAML document expand to.
YAML_ALIAS_BYTES: Final = 3 * MIB
JSON_PATCH_OPERATIONS: Final = 10_000
JSON_PATCH_COPIED_BYTES: Final = 3 * MIB

# -- work for one request or one user

#: Large bodies of one user that are processed at the same time. A body counts for at most half of this.
USER_BODY_BYTES: Final = 2 * MIB
#: Memory for the field errors of one object. Validation stops there.
VALIDATION_ERROR_BYTES: Final = 16 * MIB
#: Steps of the check that the author of a role or binding holds the permissions that it grants.
RBAC_COVER_STEPS: Final = 2_000_000
#: Groups of the user in a SubjectAccessReview. The authorizers look up each of them.
REVIEW_GROUPS: Final = 10_000

# -- responses

#: Field errors, unknown fields, conflicts or missing permissions that one error message lists.
REPORTED_ERRORS: Final = 1000
#: Indentation of one object in YAML or pretty JSON. An object that needs more is written on one line.
INDENTATION_BYTES: Final = 16 * MIB
WATCH_BACKLOG_EVENTS: Final = 10_000

# -- other servers

#: Response headers of a kubelet, an aggregated API server or the target of a `proxy` request.
PROXIED_HEADER_BYTES: Final = 1 * MIB
PROXIED_HEADER_LINES: Final = 2048
WEBHOOK_RESPONSE_BYTES: Final = 16 * MIB
WEBSOCKET_MESSAGE_BYTES: Final = 16 * MIB
SPDY_FRAME_BYTES: Final = 16 * MIB
#: Decompressed. Container streams have a few short headers, such as the stream type and port.
SPDY_HEADER_BYTES: Final = 16 * KIB
