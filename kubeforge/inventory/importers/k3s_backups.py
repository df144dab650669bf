"""Imports the etcd snapshot options of k3s and RKE2 as `backup` settings; pure."""

from kubeforge.inventory.importers.k3s_roles import Options
from kubeforge.inventory.importers.result import Imported

DEFAULT_SCHEDULE = "0 */12 * * *"
DELETED_DIRECTORIES = ("/etc/rancher/", "/var/lib/rancher/")
"""What the uninstall scripts delete. They have to run before `up`."""


def import_snapshot_options(options: Options, result: Imported) -> None:
    schedule = options["etcd-snapshot-schedule-cron"]
    result.set_setting("backup.schedule", schedule.read_text().removeprefix("@every "), schedule)
    retention = options["etcd-snapshot-retention"]
    if str(retention.value).isdecimal() and int(str(retention.value)):
        result.set_setting("backup.keep", int(retention.read_text()), retention)
    bucket, directory = options["etcd-s3-bucket"], options["etcd-snapshot-dir"]
    if bucket and options["etcd-s3"].read_boolean():
        folder = options["etcd-s3-folder"].read_text().strip("/")
        result.set_setting("backup.target", f"s3://{bucket.read_text()}/{folder}".rstrip("/"), bucket)
        result.copy_scalar_setting("backup.s3.region", options["etcd-s3-region"])
        endpoint = options["etcd-s3-endpoint"]
        scheme = "http://" if options["etcd-s3-insecure"].read_boolean() else "https://"
        if (address := endpoint.read_text()) not in ("", "s3.amazonaws.com"):
            url = address if "://" in address else scheme + address
            result.set_setting("backup.s3.endpoint", url, endpoint)
    elif str(directory.value).startswith(DELETED_DIRECTORIES):
        directory.reject("the uninstall script deletes it, so backups go to the default backup.target")
    else:
        result.copy_scalar_setting("backup.target", directory)
