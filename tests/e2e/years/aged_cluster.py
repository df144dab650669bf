"""What the tests of this directory share: a cluster with a volume whose data must outlive all of them."""

import functools
import re
import shlex

import yaml

from tests.e2e.cluster import REPOSITORY, ROLLOUT_SECONDS, container, eventually, workload


def create_volume(cluster):
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Mi"}}}
    main = container("sleep", "infinity", volumeMounts=[{"name": "data", "mountPath": "/data"}])
    pod = {"terminationGracePeriodSeconds": 0, "containers": [main]}
    templates = [{"metadata": {"name": "data"}, "spec": claim}]
    cluster.apply(workload("StatefulSet", "data", pod, volumeClaimTemplates=templates), namespace="default")
    cluster.kubectl("rollout", "status", "statefulset/data", "--timeout=120s", seconds=130)
    cluster.kubectl("exec", "data-0", "--", "sh", "-c", "head -c 99999 /dev/urandom >/data/file; sync")


def read_volume(cluster):
    return cluster.try_kubectl("exec", "data-0", "--", "sha256sum", "/data/file").stdout


def control_plane(cluster):
    return list(yaml.safe_load(cluster.inventory.read_text())["all"]["children"]["control_plane"]["hosts"])


def wait_until_healthy(cluster, checksum):
    status = functools.partial(cluster.kubeforge, "status", seconds=180, expect=None)
    eventually(status, lambda result: result.returncode == 0, seconds=420, what="a healthy status")
    eventually(lambda: read_volume(cluster), checksum.__eq__, seconds=120, what="the volume's checksum")


def is_ha(cluster):
    return len(control_plane(cluster)) > 1


def reboot(cluster, *machines):
    for name in machines:
        cluster.power_off(name)
    for name in machines:
        cluster.power_on(name)


def wait_for_diagnosis(cluster, text):
    """Returns the output of `status` once it fails with this text."""
    status = functools.partial(cluster.kubeforge, "status", seconds=180, expect=None)
    result = eventually(status, lambda result: text in result.stdout, seconds=180, what=f"`status`: {text}")
    assert result.returncode == 8
    return result.stdout


def follow_manual(cluster, heading, **placeholders):
    """Runs the commands of a section of the recovery page, and returns their output."""
    section = (REPOSITORY / "docs/recovery.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    commands = re.findall(r"^    kubeforge (.*)", section, re.MULTILINE)
    assert commands
    output = ""
    for command in commands:
        verb, *words = (str(placeholders.get(word, word)) for word in shlex.split(command, comments=True))
        confirmation = ["--yes"] if verb in ("restore", "recover-etcd") else []
        output += cluster.kubeforge(verb, *words, *confirmation, seconds=ROLLOUT_SECONDS).stdout
    return output
