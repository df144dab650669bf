"""Pod sources, and the workers that run each pod."""
