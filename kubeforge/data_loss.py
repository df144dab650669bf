"""The consent to lose data: the only copy of a PersistentVolume, a backup, or a key that a backup needs."""

from kubeforge import errors

FLAG = "--allow-data-loss"
FLAG_HELP = "Continue although the only copy of a volume or a backup is destroyed. --yes does not imply this."


class Refused(errors.MachineError):
    """A change would lose data, and the administrator has not agreed to that."""
