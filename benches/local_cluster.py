"""Three local nodes, for the benchmarks that have several parts."""

import argparse
import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

sys.path.append(str(Path(__file__).resolve().parents[1] / "scripts"))

from chaos.nodes import ClusterScript

ROOT = Path(__file__).resolve().parent.parent


@dataclass
class Cluster:
    """The nodes of scripts/cluster.sh, and a connection to the first."""

    binary: Path
    folder: str
    port: int

    def __post_init__(self) -> None:
        self.connection = HTTPConnection("127.0.0.1", self.port)

    def script(self, *arguments: str) -> None:
        """Runs scripts/cluster.sh."""
        ClusterScript(self.folder, self.port, CLUSTER_BINARY=str(self.binary)).run(*arguments)

    def ask(self, method: str, target: str, body: object = None) -> Any:
        """The JSON of a successful response."""
        if body is not None:
            # The node may have closed an idle connection.
            self.connection.close()
        text = None if body is None else json.dumps(body)
        self.connection.request(method, target, text, {"Content-Type": "application/json"})
        response = self.connection.getresponse()
        if response.status >= 300:
            sys.exit(f"{method} {target}: {response.read().decode()}")
        return json.load(response)

    def keys(self, path: str, **parameters: str) -> Iterator[Any]:
        """The keys of all pages of a list or a query."""
        cursor = ""
        while cursor is not None:
            page = self.ask("GET", f"{path}?{urlencode(parameters | {'limit': '1000', 'cursor': cursor})}")
            yield from page["keys"]
            cursor = page["next"]

    def bench(self, workload: str, bucket: str, options: str) -> subprocess.Popen[bytes]:
        """Starts `starling bench` with JSON values."""
        arguments = f"{workload} --node http://127.0.0.1:{self.port} --bucket {bucket} {options}"
        command = [str(self.binary), "bench", *arguments.split(), "--json-values", "--json"]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)

    def load(self, bucket: str, keys: int, value_bytes: int) -> None:
        """Fills a bucket with `keys` keys."""
        options = f"--keys {keys} --value-bytes {value_bytes} --connections 8 --warm-up 0 --count 1"
        self.bench("read", bucket, options).communicate()


def parser_of_parts(description: str | None, parts: list[str]) -> argparse.ArgumentParser:
    """The arguments that all these benchmarks have."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path, help="a release build")
    parser.add_argument("--only", choices=parts, help="one part")
    parser.add_argument("--base-port", type=int, default=18070)
    return parser


@contextmanager
def started(arguments: argparse.Namespace, *options: str) -> Iterator[Cluster]:
    """A new cluster. The options go to `scripts/cluster.sh up`."""
    with tempfile.TemporaryDirectory() as folder:
        cluster = Cluster(arguments.binary.resolve(), f"{folder}/cluster", arguments.base_port)
        try:
            cluster.script("up", "3", *options)
            yield cluster
        finally:
            cluster.script("down")


def run_parts(description: str | None, *functions: Callable[[Cluster], None]) -> None:
    """Runs the parts that the command line chooses, each on a new cluster."""
    parts = {part.__name__: part for part in functions}
    arguments = parser_of_parts(description, list(parts)).parse_args()
    for name in [arguments.only] if arguments.only else parts:
        with started(arguments) as cluster:
            parts[name](cluster)
