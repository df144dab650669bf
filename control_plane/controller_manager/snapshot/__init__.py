"""The volume snapshot controller, for clusters that have the snapshot CRDs.

``controller`` starts and stops it, ``snapshots`` and ``groups`` reconcile, and ``rules`` and ``group_rules``
hold the decisions.
"""
