"""What all operators of a cluster share: its state, which lies on the control plane, and one lock."""
