"""Keys and certificates of a cluster: what shall be (`desired`), how it is made (`certificates`), the stage
(`stage`)."""
