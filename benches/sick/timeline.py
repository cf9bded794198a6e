"""The README's chart: latency over time, while one node gets a slow disk and then dies."""

import math
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor

from .load import Sample, run_load
from .store import SICKNESSES, Store

SICKNESS = "slow-sync"
SICK_SECOND, DEAD_SECOND, LAST_SECOND = 6, 16, 26
POINTS_PER_SECOND = 2

WIDTH, HEIGHT = 720, 330
LEFT, RIGHT, TOP, BOTTOM = 58, 708, 56, 252
TICKS_MS = {1: "1 ms", 10: "10 ms", 100: "100 ms", 1000: "1 s", 10_000: "10 s"}
COLOURS = ["#1f6fb2", "#d9730d", "#8a9096"]


def play(store: Store, role: str, rate: int) -> list[Sample]:
    faulty, workload, ports = store.warmed_up(role, rate)
    with ThreadPoolExecutor(1) as thread:
        load = thread.submit(run_load, workload, ports, rate, LAST_SECOND)
        time.sleep(SICK_SECOND)
        with store.with_fault(SICKNESS, faulty):
            time.sleep(DEAD_SECOND - SICK_SECOND)
            with store.with_fault("kill", faulty):
                return load.result()


def x_of(second: float) -> float:
    return round(LEFT + (RIGHT - LEFT) * second / LAST_SECOND, 1)


def y_of(ms: float) -> float:
    share = math.log(max(ms, 1), max(TICKS_MS))
    return round(BOTTOM - (BOTTOM - TOP) * share, 1)


def text(x: float, y: float, words: str, attributes: str = "") -> str:
    return f'<text x="{x}" y="{y}" {attributes}>{words}</text>'


def frame() -> Iterator[str]:
    yield text(
        10, 20, "The slowest request of each half second, through the healthy nodes", 'font-weight="bold"'
    )
    phases = [
        (0, SICK_SECOND, "all nodes are healthy", "#ffffff"),
        (SICK_SECOND, DEAD_SECOND, f"one node's fsync takes {SICKNESSES[SICKNESS][1]} ms", "#fdf6e3"),
        (DEAD_SECOND, LAST_SECOND, "that node is dead", "#fbeaea"),
    ]
    for begin, end, name, colour in phases:
        yield f'<path d="M{x_of(begin)} {TOP - 22}H{x_of(end)}V{BOTTOM}H{x_of(begin)}z" fill="{colour}"/>'
        yield text(x_of((begin + end) / 2), TOP - 7, name, 'text-anchor="middle"')
    for ms, name in TICKS_MS.items():
        yield f'<path d="M{LEFT} {y_of(ms)}H{RIGHT}" stroke="#dddddd"/>'
        yield text(LEFT - 6, y_of(ms) + 4, name, 'text-anchor="end"')
    for second in range(0, LAST_SECOND, 5):
        yield text(x_of(second), BOTTOM + 16, f"{second} s", 'text-anchor="middle"')


def line(samples: Sequence[Sample], colour: str) -> Iterator[str]:
    """Draws the slowest requests, with a dot wherever a request has failed."""
    intervals: dict[int, list[Sample]] = {}
    for sample in samples:
        intervals.setdefault(int(sample.second * POINTS_PER_SECOND), []).append(sample)
    points = []
    for number, interval in intervals.items():
        x = x_of((number + 0.5) / POINTS_PER_SECOND)
        y = y_of(max(sample.ms for sample in interval))
        points.append(f"{x},{y}")
        if any(sample.error for sample in interval):
            yield f'<circle cx="{x}" cy="{y}" r="4" fill="{colour}"/>'
    yield f'<polyline points="{" ".join(points)}" fill="none" stroke="{colour}" stroke-width="2"/>'


def outcome(samples: Sequence[Sample]) -> str:
    failed = sum(sample.error is not None for sample in samples)
    return f"{failed} of {len(samples):,} requests failed"


def draw(runs: Mapping[str, Sequence[Sample]]) -> str:
    """Returns an SVG with a line for each role."""
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}">',
        '<rect width="100%" height="100%" fill="white"/><g font-family="sans-serif" font-size="13">',
        *frame(),
    ]
    # The first line is drawn last, so that it lies on top.
    for number, (role, samples) in reversed(list(enumerate(runs.items()))):
        colour = COLOURS[number]
        x = LEFT + number * (RIGHT - LEFT) // len(COLOURS)
        parts += line(samples, colour)
        parts.append(f'<path d="M{x} {HEIGHT - 38}h18" stroke="{colour}" stroke-width="3"/>')
        parts.append(text(x + 24, HEIGHT - 34, role, 'font-weight="bold"'))
        parts.append(text(x + 24, HEIGHT - 16, outcome(samples)))
    return "\n".join([*parts, "</g></svg>\n"])
