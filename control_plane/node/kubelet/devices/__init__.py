"""Devices of the machine that plug-ins offer to pods, such as GPUs.

``registration`` takes plug-ins in → ``plugin`` asks one → ``manager`` gives devices to pods and remembers
whose they are (``book``) → ``pod_resources`` tells monitoring agents.
"""
