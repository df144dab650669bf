"""Sends failures of backups and of certificate renewal, and their recoveries, to a webhook.

A timer starts a run on each control-plane machine. ``failures`` finds what is failing, ``run`` compares that
with what has been reported, and ``webhook`` sends the difference. Workers never get the URL.
"""
