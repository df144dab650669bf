"""Inspects every machine over SSH before any change. `facts` collects, and `checks` evaluates."""
