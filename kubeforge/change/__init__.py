"""The mechanism of every change to a cluster: a `step`, the `plan`, the `executor`, and the `saved_plan`.

Uses: converge, destruction, effects, inventory, remote_state, state.
"""
