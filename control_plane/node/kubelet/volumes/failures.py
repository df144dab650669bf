"""The reasons and messages of the Events about volumes that cannot be set up.

Source: kubernetes pkg/volume/util/operationexecutor/operation_generator.go, pkg/kubelet/volumemanager.
"""

from control_plane.node.kubelet.volumes.csi.expansion import ExpansionFailed
from control_plane.node.kubelet.volumes.csi.volumes import AttachLimitExceeded, AttachTimeout, StageFailed
from control_plane.node.kubelet.volumes.payload import VolumeError


class UnusableClaim(VolumeError):
    """The pod's PVC or its PV is missing, unbound or of the wrong kind."""


class MountFailed(Exception):
    """A volume could not be set up. The text is that of the Event with the reason ``event_reason``.

    ``rejection_reason`` is the reason with which the pod fails, if waiting longer cannot help. ``device``
    marks a raw block volume.
    """

    def __init__(self, volume: str, reason: Exception | str, *, device: bool = False) -> None:
        self.rejection_reason, self.event_reason = "", "FailedMount"
        operation = getattr(reason, "operation", VolumeError.operation)
        if isinstance(reason, AttachTimeout | UnusableClaim):
            prefix = "Unable to attach or mount volumes:"
            if isinstance(reason, AttachLimitExceeded):
                prefix = "Node has reached its volume attachment limit, rejecting pod."
                self.rejection_reason = "VolumeAttachmentLimitExceeded"
            unattached, unprocessed = (volume, "") if isinstance(reason, AttachTimeout) else ("", volume)
            super().__init__(
                f"{prefix} unmounted volumes=[{volume}], "
                f"unattached volumes=[{unattached}], failed to process volumes=[{unprocessed}]: {reason}"
            )
            return
        if device:
            self.event_reason = "FailedMapVolume"
            steps = {StageFailed: "SetUpDevice", ExpansionFailed: "MarkVolumeAsMounted"}
            step = next((name for kind, name in steps.items() if isinstance(reason, kind)), "MapPodDevice")
            operation = f"MapVolume.{step}"
        circumstance = " while expanding volume" if isinstance(reason, ExpansionFailed) else ""
        super().__init__(f'{operation} failed{circumstance} for volume "{volume}" : {reason}')
