"""`kubeforge dev --check`: validates manifests against a temporary API server.

`sources` finds and renders files, `documents` parses them with line numbers, `server` submits the objects,
`findings` maps the responses to lines, and `reports` formats the result.
"""
