"""Opens a download's URL, or its path in a mirror directory."""

from __future__ import annotations

import urllib.request
from pathlib import Path
from typing import BinaryIO, cast

from control_plane.lib.tls import trust as tls_trust


def open_location(location: str, timeout: float) -> BinaryIO:
    """Raises: OSError, ValueError, http.client.HTTPException."""
    if "://" not in location:
        return Path(location).open("rb")
    opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=tls_trust.client_context()))
    request = urllib.request.Request(location, headers={"User-Agent": "kubeforge"})
    return cast(BinaryIO, opener.open(request, timeout=timeout))
