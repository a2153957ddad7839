"""Makes a proxy answer the reads of a pay run as a node would that is behind, but seems ready."""

import json
from typing import Any
from urllib.parse import parse_qs, urlsplit

import mbi
from tests.cluster.sdk.proxy import Incoming, Reply, Rule, problem


def stopping_now(client: mbi.Client) -> Rule:
    """Return a rule that hides all later blocks, unless a request's ``min_height`` demands one.

    Transactions are passed on, as when the node's link returns, and report their true block.
    """
    status = client.get("/v1/status")
    height, time_ms = status["height"], status["time_ms"]

    def hide_keys(answer: Any) -> None:
        later = [entry for entry in answer["used"] if entry["time_ms"] > time_ms]
        answer["used"] = [entry for entry in answer["used"] if entry not in later]
        answer["unused"] += [entry["idempotency_key"] for entry in later]

    def hide_lines(page: Any) -> None:
        page["items"] = [line for line in page["items"] if line["height"] <= height]
        page["to_height"] = height

    def rule(request: Incoming) -> Reply:
        reply = request.forward()
        (min_height,) = parse_qs(urlsplit(request.target).query).get("min_height", ["0"])
        is_submission = request.path.startswith("/v1/transactions")
        if is_submission or int(min_height) > height:
            return reply
        if reply.status == 200:
            if request.path == "/v1/idempotency-keys":
                reply = reply.edited(hide_keys)
            elif request.path.endswith("/statement"):
                reply = reply.edited(hide_lines)
            elif "/anchors/" in request.path and json.loads(reply.body)["height"] > height:
                reply = problem(404, "not_found")
        reply.headers["MBI-Height"] = str(height)
        return reply

    return rule
