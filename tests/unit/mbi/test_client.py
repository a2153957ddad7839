"""How the commands report failures of the connection to a node, tested against a fake node."""

import json
import socket
from contextlib import closing

import pytest

from mbi.errors import ExitCode, MbiError, RefusedByProxy
from mbi.sdk.transport.responses import SERVER_ERROR_CODES
from node.http.problems import problem_kinds
from tests.unit.mbi.commands import mbi, mbi_json
from tests.unit.mbi.fake_node import (
    ID,
    LOOKUP,
    NO_RESPONSE,
    NOT_READY,
    SIMULATE,
    SUBMIT,
    TRUNCATED_RESPONSE,
    FakeNode,
    http_response,
    problem,
)

STATUS = "status"
SEND = "tx send --from alice --to alice --asset issuer/MYR --amount 1"
AUTHORISE = "tx op authorise_holder --from alice --holder alice --is-authorised yes"
REPEAT_IS_UNSAFE = "repeating this command can make it happen twice"


def html(status: int) -> bytes:
    return http_response(status, "text/html", b"<h1>A proxy</h1>")


def json_response(status: int, document: object, content_type: str = "application/json") -> bytes:
    return http_response(status, content_type, json.dumps(document).encode())


GATEWAY_RESULTS = [
    {"message": "maintenance"},
    {"id": "request-7", "status": "failed"},
    {"ready": True, "height": 99, "outcome": {"status": "failed"}},
    {"chain_id": "another-product"},
    ["maintenance"],
]
UNKNOWN_PATH = {"type": "/problems/unknown_path", "code": "unknown_path", "status": 404}
INVALID_PARAMETER = {"type": "/problems/invalid_parameter", "code": "invalid_parameter"}


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize(
    ("path", "response", "command", "exit_code", "message"),
    [
        ("/v1/status", NOT_READY, STATUS, ExitCode.UNREACHABLE, "is not ready: peers: 1"),
        ("/v1/status", html(200), STATUS, ExitCode.UNREACHABLE, "not a node"),
        (SUBMIT, problem(409, "account_unknown"), SEND, ExitCode.FAILED, "the test (request r-1)"),
        # Queries and simulations change nothing, so their outcome is never unknown.
        ("/v1/status", NO_RESPONSE, STATUS, ExitCode.UNREACHABLE, "closed the connection"),
        (SIMULATE, NO_RESPONSE, f"{SEND} --dry-run", ExitCode.UNREACHABLE, "closed the connection"),
        # A submission may have arrived although the response was lost.
        (SUBMIT, NO_RESPONSE, SEND, ExitCode.UNKNOWN, REPEAT_IS_UNSAFE),
        (SUBMIT, TRUNCATED_RESPONSE, SEND, ExitCode.UNKNOWN, REPEAT_IS_UNSAFE),
        (SUBMIT, html(502), SEND, ExitCode.UNKNOWN, REPEAT_IS_UNSAFE),
        (SUBMIT, html(413), SEND, ExitCode.UNREACHABLE, "too large for the proxy"),
        (SUBMIT, html(401), SEND, ExitCode.UNREACHABLE, "check the credentials"),
        (SUBMIT, html(407), SEND, ExitCode.UNREACHABLE, "not a node"),
        ("/v1/status", html(404), SEND, ExitCode.UNREACHABLE, "not a node"),
    ],
)
def test_failed_request_has_the_matching_exit_code(
    node: FakeNode, path: str, response: bytes, command: str, exit_code: int, message: str
) -> None:
    node.documents[path] = response
    assert message in mbi(command, exit_code).err


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize(
    "response",
    [
        *(html(status) for status in (200, 302, 403, 404, 405, 429)),
        *(json_response(200, document) for document in GATEWAY_RESULTS),
        json_response(400, {"code": "expired"}, "application/problem+json"),
        json_response(503, {"code": "maintenance"}, "application/problem+json"),
        json_response(502, {"type": "/problems/outage", "code": "outage", "status": 502}),
        json_response(503, {"type": "/problems/outage", "code": "outage", "status": 503}),
        # The proxy has asked another node for its outage page.
        problem(405, "method_not_allowed"),
        json_response(404, UNKNOWN_PATH, "application/problem+json"),
        json_response(403, INVALID_PARAMETER | {"status": 400}, "application/problem+json"),
    ],
)
def test_proxys_answer_to_a_submission_is_an_unknown_outcome(
    node: FakeNode, response: bytes
) -> None:
    node.documents[SUBMIT] = response
    error = mbi(SEND, ExitCode.UNKNOWN).err
    assert f"HTTP {response.split()[1].decode()}" in error
    assert "proxy" in error
    assert REPEAT_IS_UNSAFE in error


def test_client_knows_every_server_error_of_a_node() -> None:
    codes = [kind.code for kind in problem_kinds().values() if kind.status >= 500]
    assert codes == list(SERVER_ERROR_CODES)


@pytest.mark.usefixtures("keys")
def test_nodes_rejection_is_recognized_without_its_headers(node: FakeNode) -> None:
    node.documents[SUBMIT] = json_response(400, INVALID_PARAMETER, "text/plain")
    assert mbi_json(SEND, ExitCode.FAILED)["error"]["reason"] == "invalid_parameter"


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize("document", GATEWAY_RESULTS)
@pytest.mark.parametrize(
    ("path", "command", "exit_code"),
    [
        (LOOKUP, f"tx wait {ID}", ExitCode.UNREACHABLE),
        ("/dev/faucet", "account new mary", ExitCode.UNKNOWN),
        ("/readyz", "wait --timeout 0.1", ExitCode.UNREACHABLE),
        ("/v1/status", STATUS, ExitCode.UNREACHABLE),
        ("/v1/status", SEND, ExitCode.UNREACHABLE),
        ("/v1/peers", STATUS, ExitCode.OK),
        ("/v1/status", "wait --height 1 --timeout 0.1", ExitCode.UNREACHABLE),
        ("/v1/consensus", "wait --can-stop gov-1 --timeout 0.1", ExitCode.UNREACHABLE),
    ],
)
def test_gateways_json_is_not_taken_for_a_nodes_result(
    node: FakeNode, document: object, path: str, command: str, exit_code: ExitCode
) -> None:
    node.documents[path] = json_response(200, document)
    mbi(command, exit_code)


@pytest.mark.parametrize("command", ["wait", "status"])
def test_outcome_of_another_transaction_is_no_answer_to_a_lookup(
    node: FakeNode, command: str
) -> None:
    node.documents[LOOKUP] = {"id": "cd" * 32, "status": "finalized"}
    assert "proxy" in mbi(f"tx {command} {ID}", ExitCode.UNREACHABLE).err


@pytest.mark.parametrize(
    ("document", "is_ready", "advice"),
    [
        ({"status": "unknown"}, True, "Sign it again, with the same idempotency key"),
        ({"status": "unknown"}, True, "only the old chain knows an earlier transaction"),
        ({"status": "unknown"}, True, "this chain began at 2001-09-09"),
        ({"status": "unknown"}, False, "Unless the expiry is earlier, ask another node"),
        ({"status": "unknown", "first_height": 5}, True, "cannot rule out that it succeeded"),
        ({"status": "pending"}, False, "ask another node"),
    ],
)
def test_advice_after_a_wait_ends(
    node: FakeNode, document: dict[str, object], is_ready: bool, advice: str
) -> None:
    node.documents[LOOKUP] = document | {"id": ID, "first_time_ms": 10**12}
    node.status["ready"] = is_ready
    error = mbi_json(f"tx wait {ID} --timeout 0.01", ExitCode.UNKNOWN)["error"]
    assert advice in error["detail"]
    assert "tx wait" not in error["detail"]
    assert error["transaction_id"] == ID


@pytest.mark.parametrize("status", ["pending", "unknown"])
def test_undecided_registration_is_not_called_a_failure(node: FakeNode, status: str) -> None:
    node.documents["/dev/faucet"] = {"outcome": {"id": ID, "status": status}}
    assert mbi_json("account new mary", ExitCode.UNKNOWN)["error"]["transaction_id"] == ID


def test_oversized_response_is_named(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mbi.sdk.transport.connections.RESPONSE_BYTES_MAX", 10)
    assert mbi(STATUS, ExitCode.UNREACHABLE).err.endswith("GET /v1/status exceeds 64 MiB\n")


def test_rate_limited_request_is_repeated(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    def recover(_seconds: float) -> None:
        node.documents["/v1/status"] = node.status

    node.documents["/v1/status"] = problem(429, "rate_limited")
    monkeypatch.setattr("mbi.sdk.client.time.sleep", recover)
    mbi(STATUS)


@pytest.mark.usefixtures("user")
@pytest.mark.parametrize(
    ("listens", "message"), [(True, "did not respond to GET /v1/status"), (False, "mbi dev")]
)
def test_silent_or_absent_node_is_unreachable(listens: bool, message: str) -> None:
    with closing(socket.socket()) as server:
        server.bind(("127.0.0.1", 0))
        if listens:
            server.listen()
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        assert message in mbi(f"{STATUS} --node {url} --timeout 0.2", ExitCode.UNREACHABLE).err


@pytest.mark.usefixtures("user")
@pytest.mark.parametrize(
    "command",
    [
        "status --node URL",
        "status --json --node URL:x",
        "status URL",
        "status --node URL --node URL",
        "wait --timeout 0.01 --node URL",
        "audit verify URL",
    ],
)
def test_commands_never_print_credentials(command: str) -> None:
    result = mbi(command.replace("URL", "http://app:hunter2@127.0.0.1:1"), None)
    assert "hunter2" not in result.out + result.err


def test_every_error_has_an_exit_code_and_a_unique_code() -> None:
    def subclasses(kind: type[MbiError]) -> list[type[MbiError]]:
        return [kind, *(item for child in kind.__subclasses__() for item in subclasses(child))]

    kinds = subclasses(MbiError)
    kinds.remove(RefusedByProxy)  # Programs know this case by the code of `Unreachable`.
    assert len({kind.code for kind in kinds}) == len(kinds)
    assert {int(kind.exit_code) for kind in kinds} == {1, 2, 3, 4, 5}


@pytest.mark.usefixtures("node", "keys")
@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("tx send --from alice --to bank-two --asset issuer/MYR --amount 1", "expected an address"),
        ("account show 'Bank Two'", "expected an address"),
        (f"{SEND} --sender bank-two", "expected an address"),
        (f"{AUTHORISE} --asset issuer/myr", "expected an asset id"),
    ],
)
def test_malformed_name_is_reported_with_the_expected_form(command: str, message: str) -> None:
    assert message in mbi(command, ExitCode.USAGE).err
