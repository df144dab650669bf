"""The sizes in bytes up to which the client reads responses. docs/limits.md lists them.

Each is far above what a user can store, or one large object would stop every client that watches its kind.
"""

from typing import Final

#: One object, watch event or error. JSON needs up to six bytes for each byte of a 3 MiB request.
OBJECT_RESPONSE_BYTES: Final = 64 << 20
#: Other documents, such as metrics, OpenAPI schemas and the responses of scheduler extenders.
DOCUMENT_RESPONSE_BYTES: Final = 512 << 20
#: One list, or one page of it.
LIST_RESPONSE_BYTES: Final = 4 << 30
