"""The HTTP API of a node.

``server.serve`` is the entry point. A request passes through these modules:

1. ``limits`` accepts the connection, and runs the request within the client's share of the node's
   CPU time and memory.
2. ``middleware`` checks the Host and Origin headers, and turns exceptions into the error responses
   that ``problems`` defines. A route that streams its response starts it with ``start_stream``.
3. ``routing`` parses the parameters, calls a function in ``routes``, and serializes its result.

``python -m tools.generate`` writes ``openapi.json`` and ``schema.json`` from the same functions and
types. The docstrings of routes, response models and problems are therefore published: they are
written for application developers.

Requests run on the same event loop as consensus. The budget can delay a request at any ``await``,
but cannot interrupt it. A route must therefore bound the work that it does between two ``await``
points, call ``asyncio.sleep(0)`` in long loops, and hold no lock while it awaits.
"""
