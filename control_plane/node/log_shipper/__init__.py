"""Sends the node's container logs to a central store, and on request the audit log and the units' journal.

`lines` → `streams` (one for each container) → `spool` (all of them, and what is on the disk) → `batches` →
`stores`. What a store has not taken is held on the disk by hard links, whatever the kubelet rotates, packs or
deletes meanwhile; positions move on only with the store's word.
"""
