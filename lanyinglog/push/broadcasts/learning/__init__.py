"""What broadcasts learn from users: the best hour, the best variant, the most receptive share, and whether it helps.

The methods only count. ``python benchmarks learning`` runs them on public data.
"""
