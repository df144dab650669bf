"""The copy of the state on the control plane, and the lock that all administrators share.

Uses: converge, inventory, pki, providers, ssh, state.
"""
