"""A pytest plugin that provides a Kubernetes API for tests.

`plugin` has the fixtures and imports nothing until one is used. After each test, its namespace is deleted,
cluster-scoped objects are restored (`journal`), and injected faults are cancelled (`fault_injection`).

Uses: dev, software.
"""
