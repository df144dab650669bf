"""Changes a running cluster one wave of machines at a time.

`waves` sets the order, and `health_gate` decides whether to continue. `changes` rolls out settings and
certificates, and `upgrade` and `rollback` change the release.
"""
