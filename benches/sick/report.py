"""The tables of sick_nodes.py."""

from collections import Counter
from collections.abc import Sequence

from .load import Sample

# A store has this long to notice a fault. The percentiles count only later requests.
ONSET_SECONDS = 2
COLUMNS = ["sent", "failed", "worst at first", "median", "p99", "p99.9", "p99 / healthy", "errors"]


def percentile(values: Sequence[float], one_in: int) -> float | None:
    """The value that one in so many exceeds. None if there are too few values to tell."""
    return sorted(values)[-1 - len(values) // one_in] if len(values) >= one_in else None


def settled_ms(samples: Sequence[Sample]) -> list[float]:
    return [it.ms for it in samples if it.second >= ONSET_SECONDS]


def figure(number: float | None) -> str:
    return "-" if number is None else f"{number:.1f}"


def cells(samples: Sequence[Sample], healthy: Sequence[Sample]) -> list[str]:
    errors = Counter(it.error for it in samples if it.error)
    worst = max(it.ms for it in samples if it.second < ONSET_SECONDS)
    median, p99, p999 = (percentile(settled_ms(samples), one_in) for one_in in (2, 100, 1000))
    healthy_p99 = percentile(settled_ms(healthy), 100)
    ratio = p99 / healthy_p99 if p99 and healthy_p99 else None
    named = ", ".join(f"{error}: {count}" for error, count in errors.most_common())
    return [str(len(samples)), str(errors.total()), *map(figure, [worst, median, p99, p999, ratio]), named]


def print_table(title: str, rows: Sequence[Sequence[str]]) -> None:
    """Each row has a name, and its `cells`."""
    lines = [[title, *COLUMNS], *rows]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    print()
    for name, *figures, errors in lines:
        aligned = [name.ljust(widths[0]), *map(str.rjust, figures, widths[1:-1], strict=True), errors]
        print("  ".join(aligned).rstrip(), flush=True)


def print_kinds(title: str, kinds: Sequence[str], samples: list[Sample], healthy: list[Sample]) -> None:
    def of_kind(kind: str, among: list[Sample]) -> list[Sample]:
        return [it for it in among if it.kind == kind]

    rows = [[kind, *cells(of_kind(kind, samples), of_kind(kind, healthy))] for kind in kinds]
    print_table(title, [*rows, ["all", *cells(samples, healthy)]])
    print(f"The p99 of this program's own delay: {figure(percentile([it.late_ms for it in samples], 100))}")
