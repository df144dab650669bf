"""Why a pod cannot be had, and why a kubelet cannot start. Source: kubernetes pkg/kubelet/cm/admission."""

from __future__ import annotations


class Refused(Exception):
    """A container cannot have what it asks for; ``reason`` and message are the pod's."""

    def __init__(self, message: str, reason: str = "UnexpectedAdmissionError") -> None:
        if reason == "UnexpectedAdmissionError":
            message = f"Allocate failed due to {message}, which is unexpected"
        super().__init__(message)
        self.reason = reason


class StateMismatch(Exception):
    """What is written down of earlier containers does not go with the machine or the configuration."""
