"""Runs the rounds of a benchmark, and reports them: statistics, tables, plots, and the comparison of revisions."""
