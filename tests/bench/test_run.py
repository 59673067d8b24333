"""Tests which comparisons run, and which runs may change the page."""

import contextlib
import io
import re
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path
from unittest import mock

import run
from comparisons import COMPARISONS, SelectionError, select
from plots import PAGE

STANDARD = run.Config(Path("target/release/causeway"), PAGE, quick=False, flags=[], environment={}, runs=3)
(LOSSES,) = select("losses")
(GATEWAY,) = select("local-gateway")
BLOCK = "local-gateway"
OLD_PAGE = "<!-- begin local-gateway -->\nold\n\n<!-- end local-gateway -->\n"
TABLE = "| requests to nginx | Causeway |\n| --- | --: |\n| memory | 1 |"


def names(only: str) -> list[str]:
    return [comparison.name for comparison in select(only)]


class SelectionTest(unittest.TestCase):
    def test_default_is_kv(self) -> None:
        self.assertEqual(names(""), ["kv"])

    def test_names_run_once_in_the_given_order(self) -> None:
        self.assertEqual(names("wan, kv,wan"), ["wan", "kv"])

    def test_all_selects_every_comparison(self) -> None:
        self.assertEqual(select("all"), list(COMPARISONS))

    def test_unknown_name_is_an_error_that_lists_the_names(self) -> None:
        with self.assertRaisesRegex(SelectionError, "unknown comparison snapshot: use overview, kv, snapshots"):
            select("kv,snapshot")


class DeviationTest(unittest.TestCase):
    def test_more_runs_and_default_values_are_standard(self) -> None:
        config = replace(STANDARD, runs=5, environment={"REPETITIONS": "1", "ROUNDS": "", "KEYS": "1"})
        self.assertEqual(config.deviations(LOSSES), [])

    def test_shortened_and_unoptimised_runs_deviate(self) -> None:
        for config in (
            replace(STANDARD, quick=True),
            replace(STANDARD, runs=2),
            replace(STANDARD, flags=["--seconds=1"]),
            replace(STANDARD, environment={"REPETITIONS": "2"}),
            replace(STANDARD, environment={"BENCH_QUICK": "1"}),
            replace(STANDARD, binary=Path("target/debug/causeway")),
        ):
            with self.subTest(config):
                self.assertEqual(len(config.deviations(LOSSES)), 1)

    def test_comparisons_list_the_settings_of_their_scripts(self) -> None:
        for comparison in COMPARISONS:
            for step in comparison.steps:
                read = re.findall(r'os\.environ\.get\("(\w+)"', (run.SCRIPTS / step.script).read_text(encoding="utf-8"))
                self.assertLessEqual(set(read), set(comparison.settings), step.script)


class PublicationTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.page = self.directory / "page.md"
        self.page.write_text(OLD_PAGE)
        self.enterContext(mock.patch.multiple(run, PAGE=self.page, RESULTS=self.directory, PUBLISHED=[BLOCK]))
        self.enterContext(mock.patch.object(run, "build", return_value="build 1234abcd"))
        self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.config = replace(STANDARD, page=self.page)

    def run_script(self, config: run.Config, status: int = 0) -> None:
        def execute(_command: object, _environment: object, log: Path) -> int:
            log.write_text(TABLE)
            return status

        with mock.patch.object(run, "execute", execute):
            run.run(GATEWAY, config)

    def test_standard_run_writes_the_command_and_the_table(self) -> None:
        self.run_script(self.config)
        self.assertIn("`make bench ONLY=local-gateway RUNS=3`", self.page.read_text())
        self.assertIn(TABLE, self.page.read_text())

    def test_table_that_is_not_published_is_only_saved(self) -> None:
        with mock.patch.object(run, "PUBLISHED", []):
            self.run_script(self.config)
        self.assertEqual(self.page.read_text(), OLD_PAGE)
        self.assertIn(TABLE, next(self.directory.glob("*/tables.md")).read_text())

    def test_failed_run_does_not_change_the_page(self) -> None:
        with self.assertRaises(run.StepError):
            self.run_script(self.config, status=1)
        self.assertEqual(self.page.read_text(), OLD_PAGE)

    def test_quick_run_changes_only_a_copy(self) -> None:
        copy = self.directory / "copy.md"
        self.run_script(replace(self.config, quick=True))
        self.run_script(replace(self.config, quick=True, page=copy))
        self.assertEqual(self.page.read_text(), OLD_PAGE)
        self.assertIn("not a standard run", copy.read_text())
