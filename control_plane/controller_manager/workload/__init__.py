"""Workload controllers: ReplicaSet, Deployment, DaemonSet, StatefulSet, Job and CronJob.

The controller for the ResourceClaims of pods is here too.
"""
