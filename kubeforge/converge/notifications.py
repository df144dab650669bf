"""The variables of the notifier; pure."""

from typing import Any
from urllib.parse import urlsplit

from control_plane.lib.s3 import bucket
from kubeforge.converge import http_proxy
from kubeforge.inventory import model


def notifier_variables(inventory: model.Inventory) -> dict[str, Any]:
    """Return nothing without a webhook. Only the control plane's role writes these to a machine."""
    if not (url := inventory.settings.notifications.webhook_url):
        return {}
    parts, backup = urlsplit(url), inventory.settings.backup
    return {
        "kubeforge_notifier": {
            "url": url,
            "proxy": http_proxy.proxy_for(inventory, parts.scheme, parts.netloc.rpartition("@")[2]),
            "sources": {
                "backups": bool(backup.schedule),
                "volumes": backup.volumes,
                "is_shared": backup.machine_target.startswith(bucket.SCHEME),
            },
        }
    }
