"""The HTTP API of a node.

``server.serve`` is the entry point. A request passes through these modules:

1. ``connection`` limits the number of connections and closes idle or stalled ones.
2. ``middleware`` checks the Host and Origin headers, and turns exceptions into the error responses
   that ``problems`` defines.
3. ``routing`` parses the parameters, calls a function in ``routes``, and serializes its result.

``openapi`` and ``wire_schema`` generate machine-readable descriptions from the same functions and
types. The docstrings of routes, response models and problems are therefore published: they are
written for application developers.

Requests run on the same event loop as consensus, so every route must bound the work that it does
between two ``await`` points.
"""
