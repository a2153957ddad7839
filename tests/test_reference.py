"""The commands, routes, metrics, files, constants and settings that documents name all exist."""

import importlib
import re
import shlex
from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path

import click
import pytest

import node.http.server  # noqa: F401 - registers the routes
from mbi.cli import cli
from mbi.sdk.streams import GIVER_FIELDS
from node.home.config import NodeConfig
from node.http.routing import ROUTES
from tests.support.node import metrics_page

DOCS = Path(__file__).parent.parent / "docs"
ROOT = DOCS.parent
SUFFIXES = {".py", ".js", ".yml", ".yaml"}
PAGES = sorted([*DOCS.rglob("*.md"), *ROOT.glob("*.md")])
FOLDERS = ("ledger", "consensus", "storage", "p2p", "mbi", "node", "deploy")
SOURCES = [
    *(ROOT / name for name in ("Dockerfile", "Makefile", "docker-compose.yml")),
    ROOT / "tools/environment.py",
    *(file for name in FOLDERS for file in (ROOT / name).rglob("*.*") if file.suffix in SUFFIXES),
]
WORDS = {word for file in SOURCES for word in re.findall(r"\w+", file.read_text())}


def _name(file: Path) -> str:
    return file.relative_to(ROOT).as_posix()


def _text(file: Path) -> str:
    """Return a file's text without the example operation, which exists only in test_recipe.py."""
    return re.sub(r"### Try it\n.*?### Merge it\n", "", file.read_text(), flags=re.DOTALL)


def _commands(command: click.Command, name: str) -> Iterator[tuple[str, click.Command]]:
    """Yield this command or group, and all those below it, with their full names."""
    yield name, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            found = command.get_command(context, word)
            assert found is not None
            yield from _commands(found, f"{name} {word}")


def _long_options(command: click.Command) -> frozenset[str]:
    options = (option for option in command.params if isinstance(option, click.Option))
    names = (name for option in options for name in (*option.opts, *option.secondary_opts))
    return frozenset(name for name in names if name.startswith("--"))


COMMANDS = {
    name: _long_options(command)
    for name, command in _commands(cli, "mbi")
    if not isinstance(command, click.Group)
}


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_methods_of_routes_in_documents_exist(page: Path) -> None:
    named = re.findall(r"`(GET|POST) (/[^`?]*)", page.read_text())
    assert {*named} <= {(route.method, route.path) for route in ROUTES}


def _examples(page: Path) -> Iterator[list[str]]:
    """Yield the words after `mbi` of each command line in the code blocks of a page."""
    text = re.sub(r"\\\n\s*", " ", _text(page))
    for line in text.splitlines():
        found = re.match(r"\s*(?:\.venv/bin/|docker compose run --rm (?:-T )?)?(mbi [a-z].*)", line)
        if found and (line.startswith(("    ", ".venv", "docker")) or line == found[1]):
            for part in re.split(r"\s(?:&&|\|)\s", found[1]):
                words = shlex.split(part, comments=True)
                if words[0].endswith("mbi"):
                    yield words[1:]


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_command_lines_in_documents_exist(page: Path) -> None:
    for words in _examples(page):
        names = [name for n in range(1, 4) if (name := " ".join(["mbi", *words[:n]])) in COMMANDS]
        assert names, f"no such command: mbi {' '.join(words)}"
        unknown = {word for word in words if word.startswith("--")} - COMMANDS[names[0]]
        assert not unknown, f"mbi {' '.join(words)}: no option {unknown}"
        if "--timeout" in words:
            assert float(words[words.index("--timeout") + 1]) > 0


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_metrics_in_documents_exist(page: Path) -> None:
    exposed = set(re.findall(r"^# TYPE (\w+)", metrics_page(), re.MULTILINE))
    families = "chain|consensus|mempool|p2p|http|node"
    named = re.findall(rf"`(mbi_(?:{families})_\w*[a-z])`", page.read_text())
    assert set(named) <= exposed


def test_files_and_decision_records_named_in_documents_and_code_exist() -> None:
    folders = "|".join((*FOLDERS, "clients", "docs", "native", "tests", "tools"))
    path = re.compile(rf"(?<![\w/.-])(?:{folders})/[\w./-]*\w\.(?:py|md|rs|js|ya?ml)\b")
    decisions = {int(file.name[:4]) for file in (DOCS / "adr").glob("0*.md")}
    for file in (*PAGES, *SOURCES):
        text = _text(file)
        assert [name for name in path.findall(text) if not (ROOT / name).exists()] == [], file
        assert {int(number) for number in re.findall(r"\bADR (\d+)", text)} <= decisions, file


def test_reading_list_names_definitions_that_are_in_their_files() -> None:
    section = (DOCS / "architecture.md").read_text().partition("## The node in a day")[2]
    rows = re.findall(r"\(\.\./(\S+\.py)\).*? \| (.*) \|", section.partition("\n## ")[0])
    assert rows
    for file, cell in rows:
        module = importlib.import_module(file.removesuffix(".py").replace("/", "."))
        for name in re.findall(r"`([\w.]+)`", cell):
            assert attrgetter(name)(module).__module__ == module.__name__, name


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_constants_and_routes_in_documents_exist(page: Path) -> None:
    text = page.read_text()
    unknown = set(re.findall(r"`([A-Z]+(?:_[A-Z]+)+)`", text)) - WORDS
    unknown = {name for name in unknown if not name.startswith("UV_")}  # These belong to uv.
    if page.name in ("CONTRIBUTING.md", "changing-the-ledger.md"):  # They name constants of tests.
        for file in (ROOT / "tests" / "unit").rglob("*.py"):
            unknown -= set(re.findall(r"^\w+", file.read_text(), re.MULTILINE))
    assert not unknown
    routes = [re.sub(r"{[^}]*}", "[^/]+", route.path) for route in ROUTES]
    named = re.findall(r"(?:`|NODE|:26101)(/(?:v1|dev)/[\w/{}$-]+)", text)
    assert [path for path in named if not any(re.fullmatch(route, path) for route in routes)] == []


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_tasks_in_documents_exist(page: Path) -> None:
    tasks = re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert set(re.findall(r"(?:`|^    )make ([a-z-]+)", page.read_text(), re.MULTILINE)) <= {*tasks}


def test_operating_guide_lists_exactly_the_settings_that_exist() -> None:
    page = (DOCS / "operating" / "configuration.md").read_text()
    rows = re.findall(r"^\| (`\w+\.\w+`.*?) \|", page, re.MULTILINE)
    sections = ((name, type(getattr(NodeConfig(), name))) for name in NodeConfig.__struct_fields__)
    settings = {f"{name}.{key}" for name, kind in sections for key in kind.__struct_fields__}
    assert set(re.findall(r"`([\w.]+)`", " ".join(rows))) == settings


def test_guide_receives_payments_by_the_rule_of_the_sdk() -> None:
    guide = (DOCS / "payments.md").read_text()
    section = guide.partition("## Receiving payments\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `(\w+)` \| (?:`(\w+)` )?\|", section, re.MULTILINE)
    assert {event: payer or None for event, payer in rows} == GIVER_FIELDS


def _shell_blocks() -> Iterator[tuple[str, str]]:
    """Yield each help text, and each shell or indented block of a page, with its source's name."""
    for name, command in _commands(cli, "mbi"):
        yield name, f"{command.help}\n{command.epilog}"
    fenced = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
    for page in (*PAGES, *ROOT.glob("examples/*.md"), *ROOT.glob("tools/**/*.md")):
        text = page.read_text()
        blocks = [block for language, block in fenced.findall(text) if language.endswith("sh")]
        blocks += re.findall(r"(?:^    .*\n)+", fenced.sub("", text), re.MULTILINE)
        for block in blocks:
            yield _name(page), block


def test_second_paste_neither_extends_nor_submits_an_existing_draft() -> None:
    """The command with ``--out`` refuses the existing file, and ``&&`` then skips the others."""
    for name, block in _shell_blocks():
        for draft in re.findall(r"--add-to (\S+\.json)", block):
            lines = re.sub(r"(\\|&&)\n", "", block).splitlines()
            assert all(f"--out {draft}" in line for line in lines if draft in line), name


def test_commands_have_no_comments_unless_their_guide_prepares_zsh() -> None:
    """By default, an interactive zsh passes ``#`` and the following words to the command."""
    blocks = list(_shell_blocks())
    for name in ("docs/guide/README.md", "docs/operating/README.md"):
        assert (name, "    setopt interactivecomments\n") in blocks
    for name, block in blocks:
        for comment in re.findall(r"(?:^| )#.*", block, re.MULTILINE):
            names_error = name.startswith("docs/guide/") and comment.startswith(" # fails with: ")
            is_operating = name.startswith("docs/operating/")
            names_member = is_operating and re.fullmatch(r" ?# [a-z, -]+:", comment)
            assert names_error or names_member, f"{name}: {comment}"
