"""Entry point of ``python -m control_plane.services.cluster_autoscaler KUBECONFIG``."""

import asyncio
import logging
import sys

from control_plane.client.config import ConfigError
from control_plane.services.cluster_autoscaler.service import serve

if __name__ == "__main__":
    logging.basicConfig(stream=sys.stderr, level=logging.WARNING, format="%(message)s")
    try:
        asyncio.run(serve(sys.argv[1]))
    except ConfigError as error:
        sys.exit(str(error))
