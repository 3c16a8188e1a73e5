# SPDX-License-Identifier: Apache-2.0
"""Tests the tables and the fit of the scalability law."""

import random

from pytest import approx

from report import Usl, describe_usl, fit_usl, main, usl_lines

model = Usl(gamma=5e5, alpha=0.02, beta=0.0005)


def measured(law, noise=0):
    """Returns the law's rates with a relative Gaussian error of standard deviation `noise`."""
    rng = random.Random(1)
    return [(n, law.rate(n) * rng.gauss(1, noise)) for n in (1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64)]


def test_exact_rates_give_the_parameters():
    fit = fit_usl(points := measured(model))
    assert fit == approx(model, rel=1e-6) and fit.worst_error(points) < 1e-9
    assert fit.peak() == approx(44.27, rel=1e-3)


def test_noisy_rates_approximate_the_parameters():
    fit = fit_usl(points := measured(model, noise=0.02))
    assert fit.gamma == approx(model.gamma, rel=0.05) and fit.worst_error(points) < 0.06
    assert fit.alpha == approx(model.alpha, rel=0.3) and fit.beta == approx(model.beta, rel=0.2)


def test_negative_contention_becomes_zero():
    fit = fit_usl(measured(Usl(1e6, -0.004, 0)))
    assert fit.alpha == 0 and fit.beta >= 0 and fit.gamma > 0.9e6


def test_negative_coherence_becomes_zero_and_leaves_no_peak():
    fit = fit_usl(measured(Usl(1e6, 0.1, -1e-6)))
    assert fit.beta == 0 and fit.alpha == approx(0.1, rel=0.05) and fit.peak() is None


def test_a_fit_needs_six_levels_of_concurrency():
    points = [(1, 1), (2, 2)] * 4
    assert not fit_usl(points) and describe_usl(points) == "not fitted: 2 points, 6 are needed"
    assert usl_lines(points) == {"measured": points}


def test_the_plot_cuts_off_linear_scaling():
    lines = usl_lines(points := measured(Usl(1, 0.05, 0.001)))
    assert lines["measured"] == points and lines["fit"][-1][0] == 64 and lines["linear"][-1][1] < 20


def test_figures_become_columns(tmp_path, capsys):
    (tmp_path / "latencies.csv").write_text("plot,line,microseconds,quantile,count\n")
    (tmp_path / "figures.csv").write_text(
        "table,row,x_label,x,figure,median,best,samples,dropped\n"
        '"a, b",ours,,0,p50 us,1.5,1.25,3,1\n"a, b",ours,,0,p99 us,2000,1000,3,1\n'
        '"a, b",other,,0,p99 us,7,7,1,0\n'
    )
    main(tmp_path)
    assert capsys.readouterr().out.splitlines()[-3:] == [
        "a, b       p50 us         p99 us  samples  dropped",
        "ours   1.5 (1.25)  2,000 (1,000)        3        1",
        "other                          7        1        0",
    ]
