"""Runs the same ordinary programs on two versions, and compares what they count.

In reading order: `catalog` and `programs` (what runs), `versions` and `cluster` (on what), `measurement`, `relay` and
`order` (what is counted), `verdict` (what is worse), `table` (the output) and `comparison` (the whole run).
"""
