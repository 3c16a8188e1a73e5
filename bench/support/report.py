# SPDX-License-Identifier: Apache-2.0
"""Makes the tables, plots (.svg) and histogram files (.hgrm) of all benchmarks.

usage: report.py DIRECTORY    reports the CSV files that a C++ benchmark wrote there (see results.hpp)"""

import collections
import csv
import math
import re
import subprocess
import sys
from pathlib import Path

usl_min_points = 6


def number(value):
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def cell_text(cell):
    return number(cell) if isinstance(cell, float) else str(cell)


def print_table(header, rows):
    """Left-aligns the first column and right-aligns the others."""
    lines = [[cell_text(cell) for cell in row] for row in (header, *rows)]
    first, *widths = (max(map(len, column)) for column in zip(*lines))
    print()
    for name, *cells in lines:
        print("  ".join([name.ljust(first), *map(str.rjust, cells, widths)]).rstrip(), flush=True)


def quoted(text):
    return "'" + text.replace("'", "''") + "'"


class Report:
    """Writes the files of one benchmark to `directory`."""

    def __init__(self, directory):
        self.directory = Path(directory)
        self.directory.mkdir(parents=True, exist_ok=True)

    def path(self, subject, ending):
        return self.directory / f"{re.sub(r'[^a-z0-9]+', '-', subject.lower()).strip('-')}.{ending}"

    def save(self, subject, header, rows):
        with open(self.path(subject, "csv"), "w", newline="") as file:
            csv.writer(file).writerows([header, *rows])

    def table(self, subject, header, rows):
        print_table(header, rows)
        self.save(subject, header, rows)

    def lines(self, subject, title, x_label, y_label, lines, axes="set logscale x 2\n"):
        """Plots {name: [(x, y)]}. The y axis is logarithmic if the values span more than a factor of 100. `axes` has
        commands of gnuplot."""
        values = [y for points in lines.values() for _, y in points]
        is_wide = values and 0 < 100 * min(values) < max(values)
        self._plot(
            subject,
            title,
            x_label,
            y_label,
            lines,
            axes + "set logscale y\n" * bool(is_wide),
            "linespoints",
        )

    def percentiles(self, subject, title, curves):
        """Plots {name: [(microseconds, quantile, cumulative count)]}, and saves each curve for HdrHistogram's plotter."""
        for name, curve in curves.items():
            with open(self.path(f"{subject} {name}", "hgrm"), "w") as file:
                file.write("       Value     Percentile TotalCount 1/(1-Percentile)\n\n")
                for us, share, count in curve:
                    inverse = f" {1 / (1 - share):14.2f}" if share < 1 else ""
                    file.write(f"{us:12.3f} {share:.12f} {count:10}{inverse}\n")
        lines = {
            name: [(1 / (1 - share), us) for us, share, _ in curve if share < 1 and us > 0]
            for name, curve in curves.items()
        }
        self._plot(
            subject,
            title,
            "percentile",
            "microseconds",
            lines,
            "set logscale xy\nset xtics ('0' 1, '90' 10, '99' 100, '99.9' 1000, '99.99' 10000, '99.999' 100000)\n",
            "lines",
        )

    def _plot(self, subject, title, x_label, y_label, lines, settings, style):
        """Keeps the gnuplot script, which can be edited and drawn again without measuring."""
        if not (lines := {name: points for name, points in lines.items() if points}):
            return print(f'bench: skipping the empty plot "{title}"', file=sys.stderr)
        script = (
            "set terminal svg size 900,520 dynamic noenhanced background rgb 'white'\nset grid\nset key below\n"
            f"set title {quoted(title)}\nset xlabel {quoted(x_label)}\nset ylabel {quoted(y_label)}\n{settings}"
        )
        for index, points in enumerate(lines.values()):
            script += f"$line{index} << EOD\n" + "".join(f"{x:.6g} {y:.6g}\n" for x, y in points) + "EOD\n"
        plots = [f"$line{index} using 1:2 with {style} title {quoted(name)}" for index, name in enumerate(lines)]
        self.path(subject, "gp").write_text(script + "plot " + ", \\\n    ".join(plots) + "\n")
        self.path(subject, "svg").write_bytes(subprocess.check_output(["gnuplot", self.path(subject, "gp")]))


class Usl(collections.namedtuple("Usl", "gamma alpha beta")):
    """The Universal Scalability Law (N. Gunther, Guerrilla Capacity Planning, 2007). gamma is the throughput at
    concurrency 1, alpha the cost of contention and beta the cost of coherence."""

    def rate(self, n):
        return self.gamma * n / (1 + self.alpha * (n - 1) + self.beta * n * (n - 1))

    def peak(self):
        return math.sqrt(max(0, 1 - self.alpha) / self.beta) if self.beta > 0 else None

    def worst_error(self, points):
        return max(abs(rate - self.rate(n)) / rate for n, rate in points)


def least_squares(rows):
    """Returns the x that minimizes the squares of row . x - 1. Solves the normal equations by Gauss-Jordan elimination."""
    terms = range(len(rows[0]))
    system = [[sum(row[i] * row[j] for row in rows) for j in terms] + [sum(row[i] for row in rows)] for i in terms]
    for i in terms:
        pivot = [value / system[i][i] for value in system[i]]
        system = [pivot if j == i else [a - row[i] * b for a, b in zip(row, pivot)] for j, row in enumerate(system)]
    return [row[-1] for row in system]


def fit_usl(points):
    """Fits (concurrency, rate) points with the least relative error, or returns None. n / rate is linear in 1 / gamma,
    alpha / gamma and beta / gamma. A negative coefficient is set to 0, and the others are fitted again."""
    if len(dict(points)) < usl_min_points:
        return None
    used = [0, 1, 2]
    while True:
        rows = [[(1, n - 1, n * (n - 1))[term] * rate / n for term in used] for n, rate in points]
        solution = dict.fromkeys(range(3), 0) | dict(zip(used, least_squares(rows)))
        least = min((1, 2), key=solution.get)
        if solution[least] >= 0:
            return (
                Usl(1 / solution[0], solution[1] / solution[0], solution[2] / solution[0]) if solution[0] > 0 else None
            )
        used.remove(least)


def describe_usl(points):
    if len(dict(points)) < usl_min_points:
        return f"not fitted: {len(dict(points))} points, {usl_min_points} are needed"
    if not (fit := fit_usl(points)):
        return "not fitted: the points do not determine the parameters"
    peak = "no peak" if fit.peak() is None else f"peak at {fit.peak():.0f}"
    return f"gamma {fit.gamma:.4g}, alpha {fit.alpha:.4g}, beta {fit.beta:.3g}, {peak}; worst error {fit.worst_error(points):.1%}"


def usl_lines(points):
    """Returns the measured rates, the fitted ones, and linear scaling as far as it fits the plot."""
    if not (fit := fit_usl(points)):
        return {"measured": points}
    top = 1.2 * max(rate for _, rate in points)
    return {
        "measured": points,
        "fit": [(n, fit.rate(n)) for n, _ in points],
        "linear": [(n, fit.gamma * n) for n, _ in points if fit.gamma * n <= top],
    }


def grouped(rows, *columns):
    groups = {}
    for row in rows:
        groups.setdefault(", ".join(row[column] for column in columns), []).append(row)
    return groups


def report_table(report, title, rows):
    """Prints one column per figure, as "median (best)". Plots a table that has an x axis."""

    def cell(found):
        median, best = (number(float(found[column])) for column in ("median", "best"))
        return median if found["samples"] == "1" else f"{median} ({best})"

    x_label, figures, lines = rows[0]["x_label"], grouped(rows, "figure"), []
    for cells in grouped(rows, "row", "x").values():
        by_figure = {each["figure"]: cell(each) for each in cells}
        lines.append(
            [
                cells[0]["row"],
                *[float(cells[0]["x"])] * bool(x_label),
                *(by_figure.get(name, "") for name in figures),
                "/".join(grouped(cells, "samples")),
                max(int(each["dropped"]) for each in cells),
            ]
        )
    print_table([title, *[x_label] * bool(x_label), *figures, "samples", "dropped"], lines)
    if not x_label:
        return
    curves = {
        name: [(float(each["x"]), float(each["median"])) for each in points]
        for name, points in grouped(rows, "row", *["figure"] * (len(figures) > 1)).items()
    }
    if title.startswith("scalability"):
        (points,) = curves.values()
        print("universal scalability law:", describe_usl(points))
        curves = usl_lines(points)
    if any(len(points) > 1 for points in curves.values()):
        report.lines(title, title, x_label, ", ".join(figures), curves)


def main(directory):
    def read(name):
        with open(f"{directory}/{name}.csv", newline="") as file:
            return list(csv.DictReader(file))

    report = Report(directory)
    print("\nEach cell shows the median of the samples, and the best one in parentheses.")
    for title, rows in grouped(read("figures"), "table").items():
        report_table(report, title, rows)
    for title, rows in grouped(read("latencies"), "plot").items():
        report.percentiles(
            title,
            title,
            {
                name: [(float(each["microseconds"]), float(each["quantile"]), int(each["count"])) for each in points]
                for name, points in grouped(rows, "line").items()
            },
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
