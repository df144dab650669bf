"""Carries what is running into the data of a restore. No I/O.

The backup says what is wanted, and the data that it replaces says what exists: pods, their addresses, volumes
and the status of controllers. The controllers then get from one to the other as after any other change.
"""
