"""Compares docs/api.md and docs/limits.md with a running node, and the README with the pages that it quotes.

The node has to run with the default limits. For each limit, a request at the limit must be accepted, and one
just above it must be rejected.
"""

import argparse
import json
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from uuid import uuid4

ROOT = Path(__file__).resolve().parents[2]
type Headers = dict[str, str]
JSON = {"Content-Type": "application/json"}
UNITS = {"KiB": 1 << 10, "MiB": 1 << 20}
NUMBER = re.compile(r"(\d[\d,.]*\d|\d)(?: (KiB|MiB)\b)?")

wrong: list[str] = []


def expect(is_right: bool, what: str) -> None:
    if not is_right:
        wrong.append(what)


def same(page: str, what: str, found: set[Any], expected: set[Any]) -> None:
    for one in sorted(expected - found, key=str):
        wrong.append(f"{page}: {what} {one} is missing")
    for one in sorted(found - expected, key=str):
        wrong.append(f"{page}: there is no {what} {one}")


def read(page: str) -> str:
    return (ROOT / page).read_text()


def section(text: str, heading: str) -> str:
    """The text between a heading and the next one of the same level."""
    _, found, rest = text.partition(f"\n## {heading}\n")
    if not found:
        sys.exit(f"there is no section {heading}")
    return rest.split("\n## ")[0]


def rows(text: str) -> Iterator[list[str]]:
    """The cells of all table rows, except header rows."""
    for head, row in zip(text.splitlines(), text.splitlines()[1:], strict=False):
        if row.startswith("| ") and head.startswith("|"):
            yield [cell.strip() for cell in row.strip("|").split(" | ")]


def quoted(cell: str) -> list[str]:
    return re.findall(r"`([^`]+)`", cell)


class Node:
    """A client of the node under test."""

    def __init__(self, address: str) -> None:
        self.address = address.removeprefix("http://")

    def ask(self, method: str, path: str, body: str | None = None, headers: Headers | None = None) -> Any:
        """Returns the status, and the parsed body if it is JSON."""
        connection = HTTPConnection(self.address, timeout=30)
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        content = response.read()
        is_json = (response.getheader("Content-Type") or "").endswith("json")
        connection.close()
        return response.status, json.loads(content) if content and is_json else None


def check_routes(page: str, described: dict[str, Any]) -> None:
    methods = {(m.upper(), path) for path, item in described["paths"].items() for m in item if m != "head"}
    found: set[tuple[str, str]] = set()
    for cell, *_ in rows(section(page, "Routes")):
        named: list[str] = []
        for part in quoted(cell):
            method, _, path = part.partition(" ")
            named.append(method)
            if path:
                found.update((method, path) for method in named)
                named = []
    same("docs/api.md", "route", found, methods)


def check_parameters(page: str, described: dict[str, Any]) -> None:
    parameters = list(described["components"]["parameters"].values())
    for item in described["paths"].values():
        for operation in item.values():
            parameters += [one for one in operation["parameters"] if "name" in one]
    query = {one["name"] for one in parameters if one["in"] == "query"}
    header = {one["name"] for one in parameters if one["in"] == "header"}
    text = section(page, "Parameters")
    found = {name for cell, *_ in rows(text) for name in quoted(cell)}
    same("docs/api.md", "parameter", found, query)
    heads = {name for cell, *_ in rows(section(page, "Request headers")) for name in quoted(cell)}
    same("docs/api.md", "request header", header - heads - set(quoted(text)), set())
    found = {name for cell, *_ in rows(section(page, "Response headers")) for name in quoted(cell)}
    same("docs/api.md", "response header", found, {*described["components"]["headers"], "Last-Modified"})


def check_errors(page: str, described: dict[str, Any], node: Node) -> None:
    codes = described["components"]["schemas"]["Problem"]["properties"]["code"]["enum"]
    expected = {(str(node.ask("GET", f"/errors/{code}")[1]["status"]), code) for code in codes}
    found = {(status, code.strip("`")) for status, code, _ in rows(section(page, "Errors"))}
    same("docs/api.md", "error", found, expected)


def fields(schema: Any) -> Iterator[str]:
    if isinstance(schema, dict):
        properties = schema.get("properties", {})
        yield from properties
        for inner in (*properties.values(), *(v for k, v in schema.items() if k != "properties")):
            yield from fields(inner)
    elif isinstance(schema, list):
        for inner in schema:
            yield from fields(inner)


def check_bodies(page: str, described: dict[str, Any]) -> None:
    pages = page + read("docs/lists.md") + read("docs/batches.md") + read("docs/documents.md")
    named = set(re.findall(r"[\"`](\w+)[\"`]", pages))
    schemas = described["components"]["schemas"].values()
    expected = {name for schema in schemas for name in fields(schema)}
    same("docs/api.md", "JSON field", set(), expected - named)


def numbers(text: str) -> list[int]:
    """All numbers in a text, with sizes converted to bytes."""
    found = NUMBER.findall(text)
    return [int(number.replace(",", "")) * UNITS.get(unit, 1) for number, unit in found if "." not in number]


def check_limits(page: str, node: Node) -> None:
    """Tries each limit of the page that a request can reach."""
    key = "/v1/kv/limits/key"

    def get(path: str) -> Any:
        return node.ask("GET", path)[0]

    def put(headers: Headers, path: str = key) -> Any:
        return node.ask("PUT", path, "x", headers)[0]

    def announced(path: str, method: str, length: int) -> Any:
        """The response to a request that announces a body without sending it."""
        connection = HTTPConnection(node.address, timeout=30)
        connection.putrequest(method, path)
        for name, value in {**JSON, "Content-Length": str(length), "Expect": "100-continue"}.items():
            connection.putheader(name, value)
        connection.endheaders()
        # An interim response means that the node accepts the body.
        line = connection.sock.recv(64).split(b" ")
        connection.close()
        return int(line[1])

    def siblings(count: int) -> Any:
        path = f"/v1/kv/limits/{uuid4()}"
        return [put({"Starling-Context": "none", "Starling-Meta-n": str(n)}, path) for n in range(count)][-1]

    def batch(count: int) -> Any:
        one = {"method": "GET", "bucket": "limits", "key": "key"}
        return node.ask("POST", "/v1/batch", json.dumps({"operations": [one] * count}), JSON)[0]

    def target(length: int) -> Any:
        path = "/healthz?"
        return get(path + "x" * (length - len(path)))

    def headers(count: int) -> Any:
        # HTTPConnection sends two of its own: Host and Accept-Encoding.
        return node.ask("GET", "/healthz", None, {f"X-{n}": "" for n in range(count - 2)})[0]

    tried: dict[str, Callable[[int], Any]] = {
        "bucket name": lambda n: get(f"/v1/kv/{'b' * n}/key"),
        "key": lambda n: get(f"/v1/kv/limits/{'k' * n}"),
        "value": lambda n: announced(key, "PUT", n),
        "metadata of a value": lambda n: put({"Starling-Meta-n": "x" * (n - 1)}),
        "siblings of a key": siblings,
        "`ttl`": lambda n: put({"Starling-Ttl": f"{n}d"}),
        "`timeout`": lambda n: get(f"{key}?timeout={n}s"),
        "path and query": target,
        "headers": headers,
        "JSON body": lambda n: announced("/v1/buckets/limits", "PUT", n),
        "operations in a [batch](batches.md)": batch,
        "request or response of a batch": lambda n: announced("/v1/batch", "POST", n),
        "keys on a page of a [list](lists.md)": lambda n: get(f"/v1/keys/limits?limit={n}"),
        "`Idempotency-Key`": lambda n: put({"Idempotency-Key": "i" * n}),
    }
    limits = {name: numbers(limit) for name, limit, *_ in rows(page)}
    for name, attempt in tried.items():
        # Use the first number, or the upper bound of a range.
        limit = limits[name][1 if limits[name][0] == 1 and len(limits[name]) > 1 else 0]
        within, beyond = attempt(limit), attempt(limit + 1)
        is_right = within != beyond and beyond in (400, 409, 413, 414, 431)
        expect(is_right, f"docs/limits.md: {name}: {limit} gives {within}, and one more {beyond}")


def check_readme(limits: str) -> None:
    readme = read("README.md")
    known = set(numbers(limits))
    for number in numbers(section(readme, "Limits")):
        expect(number in known, f"README.md: docs/limits.md has no {number}")
    performance = read("docs/performance.md")
    for figure in re.findall(r"\d+,\d+", section(readme, "Speed")):
        expect(figure in performance, f"README.md: docs/performance.md has no {figure}")
    chart = subprocess.check_output([ROOT / "benches/chart.py"], input=performance, text=True)
    expect(chart == read("docs/pictures/speed.svg"), "speed.svg is not of the run in docs/performance.md")
    # The examples of the clients' pages are run by their tests.
    for name, language in re.findall(r"\(clients/(\w+)/README.md\):\s*```(\w+)", readme):
        client = {line.strip() for line in read(f"clients/{name}/README.md").splitlines()}
        code = readme.split(f"```{language}\n")[1].split("```")[0]
        for line in filter(None, map(str.strip, code.splitlines())):
            expect(line in client, f"README.md: clients/{name}/README.md does not have: {line}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("node", metavar="URL", help="where a node takes clients")
    node = Node(parser.parse_args().node)
    page, limits = read("docs/api.md"), read("docs/limits.md")
    described = node.ask("GET", "/openapi.json")[1]
    check_routes(page, described)
    check_parameters(page, described)
    check_errors(page, described, node)
    check_bodies(page, described)
    check_limits(limits, node)
    check_readme(limits)
    if wrong:
        sys.exit("\n".join(wrong))
    print("the API, its limits and the README are as their pages say")


if __name__ == "__main__":
    main()
