"""Audit logging, which is only loaded if a policy is configured.

``policy`` selects a request's level, and ``auditor`` emits an ``event`` for each stage. Events go to
``log_backend`` and ``webhook_backend``, directly or through ``buffered``.

Source: k8s.io/apiserver/pkg/audit, plugin/pkg/audit.
"""
