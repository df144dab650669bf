"""Generated messages of the DRA plugin API."""
