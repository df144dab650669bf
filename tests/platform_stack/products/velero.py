"""Velero backs up a namespace and its PVC's files to MinIO on this computer, and restores them."""

import os
import secrets
import shutil

from tests.e2e.cluster import Object, container, eventually, workload
from tests.platform_stack.products import support
from tests.platform_stack.products.support import SECONDS, resource
from tests.platform_stack.stack import Stack

API = "velero.io/v1"
NAMESPACE = "velero"
BUCKET = "backups"
ACCESS_KEY = "velero"
PLUGIN = "docker.io/velero/velero-plugin-for-aws:v1.14.0-rc.1"
WRITE = "mkdir /data/files && cd /data/files && head -c 1000000 /dev/urandom > random && ln -s random link"
DESCRIBE = "cd /data/files && sha256sum * && stat -c '%N %a %u %s' *"


def addons(stack: Stack) -> list[Object]:
    _minio(stack)
    secret_key = stack.memory.setdefault("velero-secret-key", secrets.token_hex(16))
    credentials = f"[default]\naws_access_key_id={ACCESS_KEY}\naws_secret_access_key={secret_key}\n"
    plugin = {"name": "aws", "image": PLUGIN, "volumeMounts": [{"name": "plugins", "mountPath": "/target"}]}
    chart = stack.chart("velero", repository="https://vmware-tanzu.github.io/helm-charts", version="12.1.0")
    chart["values"] = {
        "initContainers": [plugin],
        "credentials": {"secretContents": {"cloud": credentials}},
        "configuration": {"extraEnvVars": [{"name": "AWS_EC2_METADATA_DISABLED", "value": "true"}]},
        "deployNodeAgent": True,
        "snapshotsEnabled": False,
        # `use` adds the location, because MinIO can listen only once the machines' network exists.
        "backupsEnabled": False,
    }
    return [
        stack.namespace(NAMESPACE),
        {"name": "velero", "namespace": NAMESPACE, "chart": chart, "timeout": support.TIMEOUT},
    ]


def use(stack: Stack) -> None:
    cluster = stack.cluster
    if "velero" not in stack.memory:
        stack.memory["velero"] = {}
        cluster.apply(_location(_start_minio(stack)), namespace=NAMESPACE)
    for name in ("deployment/velero", "daemonset/node-agent"):
        cluster.kubectl(
            "-n", NAMESPACE, "rollout", "status", name, f"--timeout={SECONDS}s", seconds=SECONDS + 10
        )
    _wait_for_phase(stack, "backupstoragelocations.velero.io", "default", "Available")

    # Each backup has the name of the namespace that it contains.
    name = f"documents-{stack.round}"
    support.create_namespace(stack, name)
    cluster.apply(*_application(), namespace=name)
    _run_in_pod(stack, name, WRITE)
    backups: dict[str, Object] = stack.memory["velero"]
    backups[name] = _contents(stack, name)
    spec = {"includedNamespaces": [name], "defaultVolumesToFsBackup": True}
    _complete(stack, resource(API, "Backup", name, spec=spec))
    support.delete(stack, "namespace", name)

    listed = cluster.get("backups.velero.io", namespace=NAMESPACE)["items"]
    phases = {backup["metadata"]["name"]: backup["status"]["phase"] for backup in listed}
    assert phases == dict.fromkeys(backups, "Completed")

    # The previous round's backup was made before whatever has happened to the cluster since.
    restored = list(backups)[-2:]
    for backup in restored:
        _complete(
            stack, resource(API, "Restore", f"{backup}-round-{stack.round}", spec={"backupName": backup})
        )
        assert _contents(stack, backup) == backups[backup]
    support.delete(stack, "namespace", *restored)


def _minio(stack: Stack) -> str:
    directories = [str(stack.sources / "bin")] if stack.sources else []
    program = shutil.which("minio", path=os.pathsep.join([*directories, *os.get_exec_path()]))
    assert program, "Velero needs an S3 server. Install MinIO's server, and put `minio` on the PATH."
    return program


def _start_minio(stack: Stack) -> str:
    """Returns the URL of a server that has the bucket."""
    home, port = stack.directory / "minio", support.free_port(stack)
    (home / "data" / BUCKET).mkdir(parents=True)
    environment = {
        "HOME": str(home),
        "MINIO_ROOT_USER": ACCESS_KEY,
        "MINIO_ROOT_PASSWORD": stack.memory["velero-secret-key"],
        "MINIO_BROWSER": "off",
        "MINIO_UPDATE": "off",
    }
    address = f"{stack.host_address}:{port}"
    command = (_minio(stack), "server", "--address", address, str(home / "data"))
    support.start_server(stack, *command, port=port, environment=environment)
    return f"http://{address}"


def _location(url: str) -> Object:
    spec = {
        "provider": "aws",
        "default": True,
        "objectStorage": {"bucket": BUCKET},
        "config": {"region": "minio", "s3ForcePathStyle": "true", "s3Url": url},
    }
    return resource(API, "BackupStorageLocation", "default", spec=spec)


def _application() -> list[Object]:
    """A Secret, a PVC, and a Deployment that mounts the PVC and never writes to it."""
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}}
    mounts = [{"name": "data", "mountPath": "/data"}]
    spec = {
        "terminationGracePeriodSeconds": 1,
        "securityContext": {"fsGroup": support.RESTRICTED["runAsUser"]},
        "containers": [
            container("sleep", "infinity", volumeMounts=mounts, securityContext=support.RESTRICTED)
        ],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
    }
    return [
        resource("v1", "Secret", "token", stringData={"token": secrets.token_hex(16)}),
        resource("v1", "PersistentVolumeClaim", "data", spec=claim),
        workload("Deployment", "archive", spec, replicas=1),
    ]


def _run_in_pod(stack: Stack, namespace: str, script: str) -> str:
    stack.cluster.wait(
        "deployment/archive", condition="condition=Available", namespace=namespace, seconds=SECONDS
    )
    return stack.cluster.kubectl("-n", namespace, "exec", "deployment/archive", "--", "sh", "-c", script)


def _contents(stack: Stack, namespace: str) -> Object:
    return {
        "files": _run_in_pod(stack, namespace, DESCRIBE),
        "secret": stack.cluster.get("secret", "token", namespace=namespace)["data"],
    }


def _complete(stack: Stack, request: Object) -> None:
    """Creates a Backup or a Restore, which must complete without errors."""
    stack.cluster.apply(request, namespace=NAMESPACE)
    kind, name = f"{request['kind'].lower()}s.velero.io", request["metadata"]["name"]
    status = _wait_for_phase(stack, kind, name, "Completed", "PartiallyFailed", "Failed", "FailedValidation")
    if status["phase"] != "Completed":
        log = stack.cluster.kubectl("-n", NAMESPACE, "logs", "deployment/velero").splitlines()
        errors = "\n".join([line for line in log if "level=error" in line][-10:])
        raise AssertionError(f"{kind}/{name} has not completed: {status}\n{errors}")


def _wait_for_phase(stack: Stack, kind: str, name: str, *phases: str) -> Object:
    return eventually(
        lambda: support.status(stack, kind, name, namespace=NAMESPACE),
        lambda status: status.get("phase") in phases,
        seconds=SECONDS,
        what=f"the phase {phases[0]} of {kind}/{name}",
    )
