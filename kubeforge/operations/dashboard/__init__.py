"""The page of `kubeforge dashboard`: a small server on this computer, and what it shows."""
