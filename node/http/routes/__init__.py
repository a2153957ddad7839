"""The routes of the HTTP API, one module per resource. ``node.http.server`` imports them all.

A route's docstring is published in the OpenAPI document. Its first paragraph is the summary, and
the following paragraphs are the description. Its ``Args:`` section describes the parameters that a
client sends, so it leaves out ``node``, ``page`` and ``request``. The function's name is the
``operationId``, from which generated clients derive their method names.
"""
