"""What the tests of several packages share: fakes, clusters, clocks and ways to wait."""
