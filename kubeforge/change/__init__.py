"""The mechanism of every change to a cluster: a `step`, the `plan`, and the `executor`.

Uses: converge, destruction, effects, inventory, remote_state, state.
"""
