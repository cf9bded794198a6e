"""The progress that the scripts print during a build. Run with scripts/ in PYTHONPATH."""

import io
import unittest
from unittest import mock

from build_progress import PARTS, SMALL_PARTS, estimate, read_messages


class Progress(unittest.TestCase):
    def test_only_finished_crates_count(self) -> None:
        messages = (
            '{"reason":"build-script-executed","package_id":"librocksdb-sys"}\n'
            "a line that a macro has printed\n"
            '{"reason":"compiler-artifact","target":{"name":"starling_node"}}\n'
            '{"reason":"build-finished","success":false}\n'
        )
        built: list[str] = []
        with mock.patch("sys.stdin", io.StringIO(messages)):
            read_messages(built)
        self.assertEqual(built, ["starling_node"])

    def test_the_small_crates_are_less_than_half_of_the_work(self) -> None:
        self.assertLess(estimate(0, ["small"] * 2 * SMALL_PARTS, 1), 50)

    def test_it_advances_while_a_large_crate_compiles(self) -> None:
        built = ["small"] * SMALL_PARTS + ["librocksdb_sys", "starling_protocol"]
        first = estimate(0, built, 20)
        self.assertGreater(estimate(first, built, 21), first)

    def test_it_never_falls_and_never_claims_the_end(self) -> None:
        built = ["small"] * SMALL_PARTS
        shown = [0.0]
        for crate in PARTS:
            built.append(crate)
            for _ in range(30):
                shown.append(estimate(shown[-1], built, len(shown)))
        self.assertEqual(shown, sorted(shown))
        self.assertEqual(shown[-1], 99)
