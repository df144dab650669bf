"""Restores one namespace, or some of its objects, through the API while the cluster keeps running.

`finding` and `reading` get the objects out of a backup, and `observing` reads the cluster. `decision` and
the modules that it uses are pure. `writing` carries it out, and `record` lets the next run continue.
"""
