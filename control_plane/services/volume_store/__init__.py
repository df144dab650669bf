"""Stores the nodes' volume backups in the backup target, whose credentials stay on the control plane.

``server`` accepts as many ``connections`` as their limits allow, ``handler`` speaks restic's REST protocol,
``access`` decides what a node may do, ``repositories`` creates, records and prunes, ``cleanup`` verifies
what nodes have added, and ``storage`` is the target. ``handover`` moves repositories to another machine.
``proof`` reads the copies back each night.
"""
