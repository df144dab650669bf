"""The credentials that administrators issue to users."""
