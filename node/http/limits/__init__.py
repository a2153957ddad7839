"""The limits that keep HTTP clients from starving consensus or each other (ADR 0038).

``listener`` accepts connections, and ``connection`` bounds their number and their memory, with
``send_queue`` for the part that the kernel holds. ``clients`` determines which client a connection
or a request belongs to. ``per_request`` runs each request within that client's CPU budget, which
``budget`` keeps. ``cycles`` makes sure that a failed request leaves no memory behind.
"""
