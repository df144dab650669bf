"""The consent to lose data: the only copy of a PersistentVolume, a backup, or a key that a backup needs."""

FLAG = "--allow-data-loss"
FLAG_HELP = "Continue although the only copy of a volume or a backup is destroyed. --yes does not imply this."
