"""The released home of some helpers in `control_plane.lib.tasks`."""

from control_plane.lib.tasks import IsolatingTaskGroup, run_with_cancel_grace, run_with_restarts

__all__ = ["IsolatingTaskGroup", "run_with_cancel_grace", "run_with_restarts"]
