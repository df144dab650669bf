"""The base tree: Python and the network tools that machines get instead of their distribution's."""
