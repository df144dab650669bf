"""Changes a running cluster one wave of machines at a time: `waves` gives the order and `verdict` decides
whether to continue. `changes` rolls out settings and certificates, `upgrade` and `rollback` a release."""
