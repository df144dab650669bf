"""A cluster's data as it lies on disks and in backups, read without a server."""
