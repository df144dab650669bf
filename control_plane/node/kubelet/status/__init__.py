"""The pod's status: computed from the runtime's state (``generate``), sent to the API (``manager``)."""
