"""Tests the tables and the page writer."""

import re
import tempfile
import unittest
from pathlib import Path

from comparisons import COMPARISONS, PUBLISHED, SELF_CONTAINED
from page import BlockError, replace_blocks, write_blocks
from plots import PAGE, PLOTS, README, headlines
from spread import merge
from tables import Measurements, MissingResultError, PrintedTable, Table

TEXT = "before\n<!-- begin a -->\nold\n\n<!-- end a -->\nbetween\n<!-- begin b -->\nother\n\n<!-- end b -->\n"


def measurements(metrics: dict[str, float]) -> Measurements:
    return Measurements({"s": {name: {"value": value, "unit": "ms"} for name, value in metrics.items()}})


class BlockTest(unittest.TestCase):
    def test_only_the_named_block_changes(self) -> None:
        self.assertEqual(replace_blocks(TEXT, {"a": r"new \1"}), TEXT.replace("old", r"new \1"))

    def test_missing_repeated_reversed_and_nested_comments_are_errors(self) -> None:
        begin, end = "<!-- begin a -->\n", "<!-- end a -->\n"
        for page in ("", begin, end, end + begin, TEXT + TEXT, begin + "<!-- begin b -->\n" + end):
            with self.subTest(page), self.assertRaises(BlockError):
                replace_blocks(page, {"a": "new"})

    def test_file_does_not_change_if_one_block_is_missing(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "page.md")
            path.write_text(TEXT)
            with self.assertRaises(BlockError):
                write_blocks(path, {"a": "new", "c": "new"}, path)
            self.assertEqual(path.read_text(), TEXT)

    def test_page_has_exactly_the_published_blocks_of_the_comparisons(self) -> None:
        page = PAGE.read_text(encoding="utf-8")
        blocks = [table.block for comparison in COMPARISONS for table in comparison.tables]
        self.assertCountEqual(re.findall(r"<!-- begin (\S+) -->", page), PUBLISHED)
        self.assertLessEqual(set(PUBLISHED), set(blocks))
        replace_blocks(page, dict.fromkeys(PUBLISHED, ""))

    def test_all_tables_come_from_one_build_on_one_quiet_machine(self) -> None:
        page = PAGE.read_text(encoding="utf-8")
        conditions = dict(re.findall(r"(?m)^<!-- begin (\S+) -->\n`make bench .*` on (.*):$", page))
        shared = {conditions[block] for block in PUBLISHED if block not in SELF_CONTAINED}
        self.assertEqual(len(shared), 1, "run make bench ONLY=published RUNS=3")
        for block in PUBLISHED:
            self.assertRegex(conditions[block], r", build [0-9a-f]+$")

    def test_readme_repeats_the_figures_of_the_page(self) -> None:
        table = headlines(PAGE.read_text(encoding="utf-8"))
        self.assertIn(table, README.read_text(encoding="utf-8"), "run tests/bench/plots.py")

    def test_plots_show_the_tables_of_the_page(self) -> None:
        for plot in PLOTS:
            drawn = plot.draw(PAGE.read_text(encoding="utf-8"))
            self.assertEqual(plot.path().read_text(encoding="utf-8"), drawn, "run tests/bench/plots.py")


class SpreadTest(unittest.TestCase):
    def test_numbers_that_vary_get_their_median_and_range(self) -> None:
        runs = [f"| 1,000 keys in dc2 | {values} | 0 |" for values in ("900, 0.5", "12,000, -1", "1,100, 2e-05")]
        self.assertEqual(merge(runs), "| 1,000 keys in dc2 | 1,100 (900 to 12,000), 2e-05 (-1 to 0.5) | 0 |")

    def test_runs_with_different_rows_are_an_error(self) -> None:
        with self.assertRaises(MissingResultError):
            merge(["| dc1 | 1 |", "| dc2 | 1 |"])


class TableTest(unittest.TestCase):
    def test_cells_have_values_units_and_ratios(self) -> None:
        table = Table("t", ("name", "unit", "value", "ratio"), [("a", "<s:a unit>", "<s:a>", "<s:b / s:a>")])
        self.assertEqual(
            table.render(measurements({"a": 1234.5, "b": 300})).markdown,
            "| name | unit | value | ratio |\n| --- | --- | --: | --: |\n| a | ms | 1,234 | 0.24 |",
        )

    def test_row_is_repeated_for_each_match(self) -> None:
        table = Table("t", ("keys", "s"), [("<#>", "<s:#.save>")])
        rendered = table.render(measurements({"1000.save": 0.5, "1000.size": 9, "20000.save": 2}))
        self.assertEqual(rendered.markdown.splitlines()[2:], ["| 1,000 | 0.5 |", "| 20,000 | 2 |"])

    def test_wildcard_is_the_median_of_the_rounds(self) -> None:
        rendered = Table("t", ("s",), [("<s:a.*>",)]).render(measurements({"a.0": 9, "a.1": 1, "a.2": 2}))
        self.assertEqual(rendered.markdown.splitlines()[2], "| 2 |")

    def test_missing_metric_is_an_error(self) -> None:
        for cell in ("<s:b>", "<s:b.#>", "<other:a>", "<s:a / s:b>"):
            with self.subTest(cell), self.assertRaises(MissingResultError):
                Table("t", ("s",), [(cell,)]).render(measurements({"a": 1}))

    def test_printed_table_is_found_by_its_title(self) -> None:
        wanted = "| 10 proxies | a |\n| --- | --: |\n| x | 1 |\n| y | 2 |"
        output = Measurements(output=f"| other | a |\n| --- | --: |\n| proxies | 0 |\n\n{wanted}\n\nprogress\n")
        self.assertEqual(PrintedTable("t", "proxies").render(output).markdown, wanted)
        with self.assertRaises(MissingResultError):
            PrintedTable("t", "agents").render(output)
