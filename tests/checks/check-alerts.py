"""Checks the files for Prometheus and Grafana: rules, their tests and pages, and the dashboard.

Takes a scrape of a node, and one of `starling backup follow`. Needs `promtool`.
"""

import itertools
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from prometheus_client.parser import text_string_to_metric_families
from ruamel.yaml import YAML

ROOT = Path(__file__).resolve().parents[2]
PROMETHEUS = ROOT / "deploy/prometheus"
RULES, TESTS = PROMETHEUS / "alerts.yaml", PROMETHEUS / "alerts.test.yaml"
PAGE, METRICS_PAGE = "docs/alerts.md", "docs/monitoring.md"
BOARD = ROOT / "deploy/grafana/starling.json"
METRICS_IN = (
    "src/node/buckets/quotas.rs",
    "src/node/sites/status.rs",
    "src/server/census.rs",
    "src/server/samples.rs",
    "src/telemetry/audit/mod.rs",
    "src/telemetry/limited.rs",
    "src/telemetry/metrics.rs",
    "src/telemetry/traces/outbox.rs",
    "src/telemetry/usage/mod.rs",
)

METRIC = re.compile(r"\b(?:starling|process)_[a-z0-9_]+\b")
# Panel types that Grafana has removed or deprecated.
OLD_PANELS = {"graph", "singlestat", "table-old", "heatmap-old", "dashlist-old"}
GRID_COLUMNS = 24


def load(path: Path) -> Any:
    return YAML(typ="safe").load(path)


def alerts() -> dict[str, dict[str, Any]]:
    rules = [rule for group in load(RULES)["groups"] for rule in group["rules"]]
    named = {rule["alert"]: rule for rule in rules}
    assert len(named) == len(rules), "two alerts have the same name"
    return named


def check_alerts(named: dict[str, dict[str, Any]]) -> Iterator[str]:
    """Each alert says how urgent it is, what is wrong and what to do, and has its part of the page."""
    headings = set(re.findall(r"^## (Starling\w+)$", (ROOT / PAGE).read_text("utf-8"), re.MULTILINE))
    yield from (f"{PAGE} has no heading for {name}" for name in named.keys() - headings)
    yield from (f"{PAGE} describes {name}, which is no alert" for name in headings - named.keys())
    for name, rule in named.items():
        if rule["labels"]["severity"] not in ("page", "ticket"):
            yield f"{name}: severity has to be page or ticket"
        texts = rule["annotations"]
        if texts.keys() != {"summary", "description", "runbook_url"}:
            yield f"{name}: it has to have a summary, a description and a runbook_url, and nothing else"
        elif texts["runbook_url"] != f"{PAGE}#{name.lower()}":
            yield f"{name}: runbook_url leads elsewhere"


def check_tested(named: dict[str, dict[str, Any]]) -> Iterator[str]:
    """Each alert has a test in which it fires. The healthy cluster shows that it does not always fire."""
    checks = [check for test in load(TESTS)["tests"] for check in test.get("alert_rule_test", [])]
    fired = {check["alertname"] for check in checks if check["exp_alerts"]}
    yield from (f"{TESTS.name}: nothing makes {name} fire" for name in named.keys() - fired)


def check_layout(panels: list[dict[str, Any]]) -> Iterator[str]:
    for panel in panels:
        place = panel["gridPos"]
        if panel["type"] in OLD_PANELS:
            yield f"{panel['title']}: Grafana no longer has panels of the type {panel['type']}"
        if place["x"] + place["w"] > GRID_COLUMNS:
            yield f"{panel['title']}: it is beyond the right edge"
    for one, other in itertools.combinations(panels, 2):
        a, b = one["gridPos"], other["gridPos"]
        if one["id"] == other["id"]:
            yield f"{one['title']} and {other['title']} have the same id"
        if all(a[at] < b[at] + b[size] and b[at] < a[at] + a[size] for at, size in (("x", "w"), ("y", "h"))):
            yield f"{one['title']} and {other['title']} overlap"


def check_board(board: dict[str, Any], queries: list[str]) -> Iterator[str]:
    yield from check_layout(board["panels"])
    known = {variable["name"] for variable in board["templating"]["list"]} | {"__rate_interval"}
    used = set(re.findall(r"\$\{?(\w+)", json.dumps(board["panels"])))
    yield from (f"the board has no variable {name}" for name in used - known)
    # Wrap the queries as rules, so that promtool parses them.
    rules = [
        {"record": f"query:{number}", "expr": query.replace("$__rate_interval", "1m")}
        for number, query in enumerate(queries)
    ]
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump({"groups": [{"name": "board", "rules": rules}]}, file)
        file.flush()
        yield from promtool("check", "rules", file.name)


def check_names(texts: list[str], scrape: str) -> Iterator[str]:
    """Rules, dashboard and pages name only metrics that nodes or followers have."""
    exported: set[str] = set()
    for family in text_string_to_metric_families(scrape):
        ends = {"counter": ["_total"], "histogram": ["_bucket", "_sum", "_count"]}.get(family.type, [""])
        exported |= {family.name + end for end in ends}
    used = {name for text in texts for name in METRIC.findall(text)}
    # Some metrics appear only after their first event, so also look in the source.
    source = "".join((ROOT / path).read_text("utf-8") for path in METRICS_IN)
    for name in sorted(used - exported):
        stem = re.sub(r"_(total|bucket|sum|count)$", "", name.removeprefix("starling_"))
        if f'"{stem}"' not in source:
            yield f"no node or follower has the metric {name}"


def promtool(*arguments: str) -> Iterator[str]:
    done = subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        yield f"promtool {' '.join(arguments)}:\n{done.stdout}{done.stderr}"


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(f"usage: {sys.argv[0]} NODE_SCRAPE FOLLOWER_SCRAPE")
    scrape = "\n".join(Path(path).read_text("utf-8") for path in sys.argv[1:])
    named = alerts()
    board = json.loads(BOARD.read_text("utf-8"))
    queries = [target["expr"] for panel in board["panels"] for target in panel.get("targets", [])]
    pages = [(ROOT / page).read_text("utf-8") for page in (PAGE, METRICS_PAGE)]
    expressions = [rule["expr"] for rule in named.values()]
    wrong = [
        *check_alerts(named),
        *check_tested(named),
        *check_names([json.dumps(board), *expressions, *pages], scrape),
        *check_board(board, queries),
        *promtool("check", "config", str(PROMETHEUS / "prometheus.yaml")),
        *promtool("test", "rules", str(TESTS)),
    ]
    for line in wrong:
        print(line, file=sys.stderr)
    print(f"{len(named)} alerts, {len(queries)} queries of the board")
    sys.exit(1 if wrong else 0)


if __name__ == "__main__":
    main()
