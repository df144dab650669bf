"""The copy of the state on the control plane, and the lock that all administrators share."""
