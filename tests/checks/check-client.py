"""Generates a client from a node's OpenAPI description, and stores, reads and replaces a value with it."""

import argparse
import importlib
import io
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

NAME = "starling_client"
BUCKET = "generated-client"


def generate(node: str, folder: Path) -> None:
    """Fails on warnings too: what the generator can't read is missing in the client."""
    config = folder.with_suffix(".yaml")
    config.write_text("post_hooks: []\n")
    command = [str(Path(sys.executable).with_name("openapi-python-client")), "generate", "--fail-on-warning"]
    command += ["--url", f"{node}/openapi.json", "--meta", "none"]
    command += ["--output-path", str(folder), "--config", str(config)]
    generated = subprocess.run(command, capture_output=True, text=True)
    if generated.returncode != 0:
        sys.exit(f"no client can be generated:\n{generated.stdout}{generated.stderr}")


def check(outcome: Any, status: int) -> Any:
    if outcome.status_code != status:
        sys.exit(f"{outcome.status_code} in place of {status}: {outcome.content!r}")
    return outcome


def check_edit(client: Any) -> None:
    check(client.get_httpx_client().put(f"/v1/buckets/{BUCKET}-documents", json={"documents": True}), 200)
    edit = importlib.import_module(f"{NAME}.api.keys.edit_kv").sync_detailed
    models = importlib.import_module(f"{NAME}.models")
    body = models.Edit.from_dict({"increment": {"/n": 2}, "add": {"/tags": [1, "a"]}})
    edited = check(edit(f"{BUCKET}-documents", "key", client=client, body=body), 200)
    if edited.parsed.counters["/n"] != 2:
        sys.exit(f"another number came back: {edited.content!r}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("node", metavar="URL", help="where a node takes clients")
    node = parser.parse_args().node
    with tempfile.TemporaryDirectory() as parent:
        generate(node, Path(parent, NAME))
        sys.path.insert(0, parent)
        client = importlib.import_module(NAME).Client(base_url=node)
        file = importlib.import_module(f"{NAME}.types").File
        get = importlib.import_module(f"{NAME}.api.keys.get_kv").sync_detailed
        put = importlib.import_module(f"{NAME}.api.keys.put_kv").sync_detailed

        def store(value: bytes, **conditions: str) -> Any:
            return put(BUCKET, "key", client=client, body=file(payload=io.BytesIO(value)), **conditions)

        check(store(b"first"), 204)
        read = check(get(BUCKET, "key", client=client), 200)
        if read.parsed.payload.read() != b"first":
            sys.exit(f"another value came back: {read.content!r}")
        tag = read.headers["ETag"]
        check(store(b"second", if_match=tag), 204)
        check(store(b"third", if_match=tag), 412)
        if check(get(BUCKET, "key", client=client), 200).content != b"second":
            sys.exit("a write was done though its condition did not hold")
        check_edit(client)
    print("a generated client stores, reads, replaces and edits a value")


if __name__ == "__main__":
    main()
