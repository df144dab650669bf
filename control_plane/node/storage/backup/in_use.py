"""Backs up one moment of a volume that is in use, without a second copy of it on the disk.

1. The copier outlines the volume, and restic reads it while the pods run. That snapshot is the *base*.
2. The placeholders of files that have changed meanwhile are dropped. restic makes a snapshot of the others,
   for which it takes the contents from the base, because their names, sizes and mtimes match.
3. The copier sets the changed files aside, in the outline. It finishes while the pods are frozen.
4. restic reads the outline again. It skips the placeholders, whose inodes and ctimes it knows from step 2.

If the changed files do not fit on the disk, restic reads them from the volume while the pods are frozen.
Either way the result is an ordinary snapshot.
"""

import contextlib
import errno
import logging
import os
import time
from collections.abc import Iterator

from control_plane.lib.files import safe_remove
from control_plane.node.storage import changes, copier, pausing
from control_plane.node.storage.backup import disk as disks
from control_plane.node.storage.backup import reading

log = logging.getLogger(__name__)


def back_up(
    disk: disks.Disk, reader: reading.Reader, pause: pausing.Pause, parent: str
) -> tuple[reading.Summary, str]:
    """Returns the snapshot, and the one that the next backup can build on, if any.

    The caller removes the volume's clone. Raises: VolumeError, OSError.
    """
    outline = disk.clone(os.path.basename(pause.path))
    safe_remove.remove_tree(outline)
    os.mkdir(outline, 0o700)
    time.sleep(changes.SETTLE_SECONDS)  # Otherwise what was written just now would count as changing.
    with contextlib.closing(copier.Copier(pause.path, outline, disk.free_bytes())) as files:
        has_outline = False
        with _unless_disk_is_full():
            files.outline()
            has_outline = True
        live = reader.read_volume(parent, may_miss_files=True).snapshot_id
        base = live if changes.touch_newer(pause.path, files.cutoff) else ""
        if has_outline:
            with _unless_disk_is_full():
                files.max_bytes = files.used_bytes + disk.free_bytes()
                if summary := _set_aside(reader, pause, files, outline, live):
                    return summary, base
    safe_remove.remove_tree(outline)
    log.info("restic reads the changes of %s during the pause", os.path.basename(pause.path))
    return pause.run(lambda deadline: reader.read_volume(base, deadline=deadline)), base


def _set_aside(
    reader: reading.Reader, pause: pausing.Pause, files: copier.Copier, outline: str, live: str
) -> reading.Summary | None:
    """Returns None if restic has read a placeholder, which has only zeros."""
    settled_at = time.monotonic() + changes.SETTLE_SECONDS
    files.drop_changed()
    unchanged = reader.read_stand_in(outline, live, "--ignore-inode")
    if unchanged is None or unchanged.files_new:
        return None
    time.sleep(max(0.0, settled_at - time.monotonic()))
    files.copy_tree()
    pause.run(files.finish)
    summary = reader.read_stand_in(outline, unchanged.snapshot_id)
    return summary if summary and summary.files_unmodified == files.count_placeholders() else None


@contextlib.contextmanager
def _unless_disk_is_full() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
