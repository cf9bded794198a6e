"""The licence notices of the packages. Run with scripts/ in PYTHONPATH."""

import tempfile
import unittest
from pathlib import Path

from notices import Component, NoticeError, crate_components, render


def texts_of(name: str, licence: str, files: dict[str, str]) -> list[str]:
    with tempfile.TemporaryDirectory() as folder:
        for path, text in files.items():
            Path(folder, path).parent.mkdir(parents=True, exist_ok=True)
            Path(folder, path).write_text(text)
        crate = {
            "name": name,
            "version": "1.0.0",
            "license": licence,
            "license_file": None,
            "manifest_path": f"{folder}/Cargo.toml",
        }
        return [text for component in crate_components(crate, "Apache") for text in component.texts]


class Notices(unittest.TestCase):
    def test_notices_in_subfolders_are_found(self) -> None:
        files = {"LICENSE-MIT": "own", "vendor/COPYING": "bundled", "src/license.rs": "code"}
        self.assertEqual(texts_of("some", "MIT", files), ["own", "bundled"])

    def test_a_crate_without_a_notice_gets_the_apache_text_if_it_offers_that(self) -> None:
        for licence in ("Apache-2.0", "Apache-2.0/MIT", "MIT OR Apache-2.0"):
            self.assertEqual(texts_of("some", licence, {}), ["Apache"])

    def test_any_other_crate_without_its_own_notice_is_an_error(self) -> None:
        for licence in ("MIT", "Apache-2.0 AND ISC", "MIT OR Apache-2.0 AND ISC"):
            with self.assertRaisesRegex(NoticeError, "the crate some 1.0.0"):
                texts_of("some", licence, {"vendor/COPYING": "bundled"})

    def test_a_bundled_library_without_its_notice_is_an_error(self) -> None:
        with self.assertRaisesRegex(NoticeError, "jemalloc/COPYING"):
            texts_of("tikv-jemalloc-sys", "MIT", {"LICENSE": "own"})

    def test_equal_texts_are_printed_once(self) -> None:
        page = render([Component("a", ["same words"]), Component("b", ["other", " same\nwords\n"])])
        self.assertIn("\na: 1\nb: 1, 2\n", page)
        self.assertEqual(page.count("same"), 1)
