#!/usr/bin/env python3
"""Draws the README's chart. Reads the table of benches/table.sh from stdin, and writes SVG to stdout."""

import re
import sys

BARS = {"Starling, ordinary bucket": "#1f6fb2", "Starling, exact bucket": "#6aa7d8", "etcd": "#9aa0a6"}
LEFT, WIDEST, ROW = 180, 360, 22


def main() -> None:
    rows = re.findall(r"^\| \| 64 \|.*", sys.stdin.read(), re.MULTILINE)[:2]
    # The first rate of a row is that of the bare HTTP hop.
    groups = [[int(rate.replace(",", "")) for rate in re.findall(r"([\d,]+) \(", row)[1:]] for row in rows]
    if [len(rates) for rates in groups] != [len(BARS)] * 2:
        sys.exit("the input lacks the writes and reads of benches/table.sh with 64 connections")
    scale, y = WIDEST / max(map(max, groups)), 0
    print('<svg xmlns="http://www.w3.org/2000/svg" width="610" height="205">')
    print('<rect width="100%" height="100%" fill="white"/><g font-family="sans-serif" font-size="13">')
    for title, rates in zip(("Writes", "Reads"), groups, strict=True):
        y += ROW + 6
        print(f'<text x="10" y="{y}" font-weight="bold">{title} a second</text>')
        for (name, colour), rate in zip(BARS.items(), rates, strict=True):
            y, width = y + ROW, round(rate * scale)
            print(f'<text x="10" y="{y}">{name}</text><text x="{LEFT + width + 6}" y="{y}">{rate:,}</text>')
            print(f'<rect x="{LEFT}" y="{y - 13}" width="{width}" height="17" fill="{colour}"/>')
    print("</g></svg>")


if __name__ == "__main__":
    main()
