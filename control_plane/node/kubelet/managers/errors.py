"""Admission and startup errors of the resource managers.

Source: kubernetes pkg/kubelet/cm/admission.
"""


class AllocationError(Exception):
    """An allocation failed. The ``reason`` and message appear in the pod's status."""

    def __init__(self, message: str, reason: str = "UnexpectedAdmissionError") -> None:
        if reason == "UnexpectedAdmissionError":
            message = f"Allocate failed due to {message}, which is unexpected"
        super().__init__(message)
        self.reason = reason


class StateMismatch(Exception):
    """A checkpoint does not match the machine or the configuration."""
