"""Runs moto's server one request at a time, as its response tables grow while they are read.

Takes `moto.server`'s arguments.
"""

import atexit
import gc
import threading
from typing import Any

from moto import server

_one = threading.Lock()


class SerializedApplication(server.DomainDispatcherApplication):
    def __call__(self, environ: Any, start_response: Any) -> Any:
        with _one:
            return super().__call__(environ, start_response)


if __name__ == "__main__":
    # Nearly all that it makes are tables which stay.
    gc.set_threshold(100_000, 20, 100)
    atexit.register(gc.freeze)
    server.DomainDispatcherApplication = SerializedApplication
    server.main()
