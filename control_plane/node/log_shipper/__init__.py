"""Ships a node's container logs, and optionally its audit log and journal, to a log backend.

Data flows through `lines`, `streams` (one per container), `spool` and `shipping` to `backends`. Hard links
keep undelivered files on disk even if the kubelet rotates, compresses or deletes them. Positions advance only
after the backend acknowledges a batch.
"""
