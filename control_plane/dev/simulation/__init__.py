"""Simulated nodes that use the API like our kubelet. One process can run hundreds.

``nodes`` describes the nodes and ``behaviour`` their pods. ``pod`` computes a pod's state with the kubelet's
own functions, and ``fleet`` writes it to the API. ``stages`` implements kwok's rules. The clock is injected
so that it can be advanced.
"""
