"""A real S3 server with one bucket."""

import contextlib
import secrets
import shutil
import ssl
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from tests.ports import free_port
from tests.support import waiting

BUCKET = "backups"


@contextlib.contextmanager
def serve(
    directory: Path, host: str = "127.0.0.1", certificates: Path | None = None
) -> Iterator[dict[str, str]]:
    """Yields the setting `backup.s3`. For TLS, `certificates` has public.crt and private.key."""
    program = shutil.which("minio") or shutil.which(Path(__file__).parents[2] / ".cache/bin/minio")
    assert program, "MinIO's server is missing; run: make need-minio"
    (directory / "data" / BUCKET).mkdir(parents=True)
    address, secret = f"{host}:{free_port()}", secrets.token_hex(16)
    environment = {"HOME": str(directory), "MINIO_ROOT_USER": "backups", "MINIO_ROOT_PASSWORD": secret}
    environment |= {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    command = [program, "server", "--address", address, str(directory / "data")]
    command += ["--certs-dir", str(certificates)] if certificates else []
    endpoint = f"{'https' if certificates else 'http'}://{address}"
    unverified = urllib.request.HTTPSHandler(context=ssl._create_unverified_context())
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}), unverified)
    with (
        (directory / "minio.log").open("wb") as log,
        subprocess.Popen(command, env=environment, stdout=log, stderr=log) as process,
    ):
        try:
            ready = f"{endpoint}/minio/health/cluster"
            waiting.eventually(
                lambda: direct.open(ready, timeout=5).close() or True, "MinIO", passing=(OSError,)
            )
            yield {"endpoint": endpoint, "access_key": "backups", "secret_key": secret}
        finally:
            process.kill()
