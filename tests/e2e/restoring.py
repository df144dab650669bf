"""Restores a backup, and checks what a client that was watching the API sees afterwards."""

import json

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"


def restore_and_expire_watches(cluster, file):
    def revision():
        return int(json.loads(cluster.kubectl("get", "--raw", CONFIG_MAPS))["metadata"]["resourceVersion"])

    old_revision = revision()
    output = cluster.kubeforge("restore", str(file), "--yes", seconds=600).stdout
    # Writes after the restore could also pass `old_revision`, but not by this much.
    assert revision() > old_revision + 10_000
    watch = f"{CONFIG_MAPS}?watch=true&timeoutSeconds=2&resourceVersion={old_revision}"
    assert json.loads(cluster.kubectl("get", "--raw", watch))["object"]["code"] == 410
    return output
