"""Messages generated from the proto files beside them (``generate``)."""
