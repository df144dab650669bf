"""Nodes that cost nearly nothing and behave towards the API as our kubelet does: hundreds in one process.

``nodes`` says what they are, ``behaviour`` what their pods do, ``pod`` (pure) decides with the kubelet's own
functions what is so now, ``fleet`` writes it to the API. ``stages`` understands kwok's rules. Time is an
argument, so that it can be moved.
"""
