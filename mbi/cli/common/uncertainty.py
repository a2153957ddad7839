"""The errors of a command that may have changed something, but cannot report whether it has.

Such an error names its subject, then the cause, and then the advice. The cause may quote a node, so
it never comes last, where a user would paste it together with the suggested command.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from mbi.cli.common.output import node_text
from mbi.errors import ApiProblem, MbiError, OutcomeUnknown


def unknown_outcome(subject: str, cause: Exception | str, advice: str) -> OutcomeUnknown:
    """Return the error for an unknown outcome. It begins as the SDK's error does.

    Args:
        subject: What may have taken effect, such as ``transaction ID``.
        cause: What went wrong. It is escaped and cut.
        advice: What the user can safely do next, with any suggested command at its end.
    """
    # The SDK's own message would name the subject, and say that it is uncertain, a second time.
    if isinstance(cause, OutcomeUnknown) and cause.__cause__ is not None:
        cause = str(cause.__cause__)
    return OutcomeUnknown(f"the outcome of {subject} is unknown: {node_text(cause)}; {advice}")


@contextmanager
def brief_node_errors() -> Iterator[None]:
    """Escape and cut the errors of requests that follow a summary. Any of them may quote a node."""
    try:
        yield
    except MbiError as error:
        error.args = (node_text(error),)
        raise


@contextmanager
def reporting_outcome(subject: str, advice: str) -> Iterator[None]:
    """Raise :func:`unknown_outcome` if the block cannot look up or print an outcome.

    A node's refusal and a failed write would otherwise exit with code 1, which tells a script that
    the transaction has failed.
    """
    try:
        yield
    except ApiProblem as error:
        raise unknown_outcome(subject, error, advice) from error
    except OSError as error:
        cause = f"the output could not be written ({error.strerror})"
        raise unknown_outcome(subject, cause, advice) from error
