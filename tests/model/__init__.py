"""An exhaustive model of the voting rules, written from the specification and not from the code.

``python -m tests.model`` explores everything. Each abstraction allows more than can happen, so what
is safe here is safe there:

* Traitors have cast every vote for everything, from the start.
* A certificate exists as soon as its votes do, and every validator may act on it at any time, or
  not at all: loss, delay and crashes are ways of not acting.
* Any acceptable block may be proposed in any view, and an honest validator may vote in every view
  that has begun anywhere. The node is stricter (EN1, A1, one leader).

Two reductions lose no violation. Only two values per view get votes: a vote for a value that is
never certified enables no other, and the first violation needs at most two certified values in its
view. And runs are sorted by view (``explorer``).
"""
