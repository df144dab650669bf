"""Restores a backup, and checks what a client that was watching the API sees afterwards."""

import json

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"


def restore_and_expire_watches(cluster, file):
    def revision():
        return int(json.loads(cluster.kubectl("get", "--raw", CONFIG_MAPS))["metadata"]["resourceVersion"])

    seen = revision()
    assert "stale caches" not in cluster.kubeforge("restore", str(file), "--yes", seconds=600).stdout
    # Writes after the restore could also pass `seen`, but not by this much.
    assert revision() > seen + 10_000
    watch = f"{CONFIG_MAPS}?watch=true&timeoutSeconds=2&resourceVersion={seen}"
    assert json.loads(cluster.kubectl("get", "--raw", watch))["object"]["code"] == 410
